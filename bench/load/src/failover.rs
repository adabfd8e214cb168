//! The commands `failover` and `transfer`, which are aliases of `caprock bench failover`.

use anyhow::{Result, ensure};
use caprock_bench::cli::ClusterFlags;
use caprock_bench::figures::Figures;
use caprock_bench::{Fault, Options};
use clap::{Args, ValueEnum};

#[derive(Debug, Args)]
pub struct Kills {
    #[command(flatten)]
    cluster: ClusterFlags,
    /// Number of times to kill the leader
    #[arg(long, default_value_t = 20)]
    kills: usize,
}

#[derive(Debug, Args)]
pub struct Transfers {
    #[command(flatten)]
    cluster: ClusterFlags,
    /// Number of times to stop the leader
    #[arg(long, default_value_t = 20)]
    transfers: usize,
    /// Type of process that the frameworks connect to
    #[arg(long, value_enum, default_value = "gateway")]
    behind: Behind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Behind {
    Gateway,
    Follower,
}

impl Kills {
    pub fn options(&self, base: Options) -> Options {
        Options {
            kills: self.kills,
            faults: vec![Fault::Kill],
            ..self.cluster.to_options(base)
        }
    }
}

impl Transfers {
    pub fn options(&self, base: Options) -> Options {
        Options {
            kills: self.transfers,
            faults: vec![Fault::Stop],
            behind_follower: self.behind == Behind::Follower,
            ..self.cluster.to_options(base)
        }
    }
}

/// Runs the benchmark, and fails if it lost a task or a stream.
pub async fn measure(options: Options) -> Result<Figures> {
    let report = Box::pin(caprock_bench::run(options)).await?;
    let mut figures = Figures::default();
    for phase in report.phases.iter().filter(|phase| phase.rounds > 0) {
        let times = [
            ("p50", phase.p50_ms),
            ("p99", phase.p99_ms),
            ("max", phase.max_ms),
        ];
        for (quantile, ms) in times {
            figures.push(format!("fault to {}, {quantile}", phase.name), ms, "ms");
        }
    }
    let counts = report.counts;
    ensure!(
        report.is_clean(),
        "the faults harmed the cluster: {counts:?}\n{figures}"
    );
    Ok(figures)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::{Cli, Command};

    fn options(line: &str) -> (usize, usize, Vec<Fault>, bool) {
        let base = Options::new("caprock".into());
        let it = match Cli::try_parse_from(line.split(' ')).unwrap().command {
            Command::Failover(flags) => flags.options(base),
            Command::Transfer(flags) => flags.options(base),
            other => panic!("{other:?}"),
        };
        it.validate().unwrap();
        (it.masters, it.kills, it.faults, it.behind_follower)
    }

    #[test]
    fn released_commands_select_their_faults() {
        let kill = options("caprock-load failover --masters 5 --kills 2 --json");
        assert_eq!(kill, (5, 2, vec![Fault::Kill], false));
        let stop = options("caprock-load transfer");
        assert_eq!(stop, (3, 20, vec![Fault::Stop], false));
        let follower = options("caprock-load transfer --transfers 4 --behind follower");
        assert_eq!(follower, (3, 4, vec![Fault::Stop], true));
    }
}
