//! `caprock-load`: a front end of `caprock bench` for developers. It measures the binary that
//! `CAPROCK` names, or else the one beside it.
//!
//! It adds [`overload`] and [`containers`], which need the harness of the end-to-end tests and so
//! are not in the `caprock` binary.

mod containers;
mod overload;

use anyhow::Result;
use caprock_bench::cli::{FormatFlag, Measurement, TlsFlag};
use caprock_bench::figures::Figures;
use caprock_bench::{Options, Runner, block_on};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

/// Run the measurements of `caprock bench`, and those that need the test harness
#[derive(Debug, Parser)]
#[command(name = "caprock-load", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    format: FormatFlag,
}

#[derive(Debug, Subcommand)]
enum Command {
    #[command(flatten)]
    Bench(Measurement),
    /// Compare container startup from a cached image with `crun run` and `podman run`; needs root
    /// and the packages crun, podman, runc, skopeo, umoci and busybox-static
    Containers {
        #[command(flatten)]
        tls: TlsFlag,
        /// Number of containers to start with each method
        #[arg(long, default_value_t = 100)]
        rounds: usize,
    },
    /// Measure launch latency while other clients misbehave, with each master in a memory cgroup;
    /// needs root
    Overload(overload::Flags),
    /// Run the executor of the benchmarks with real agents (internal)
    #[command(hide = true)]
    Executor,
}

fn main() -> Result<()> {
    // As in `caprock`, an empty variable counts as unset.
    let has_mode = std::env::var_os("CAPROCK_TLS").is_some_and(|mode| !mode.is_empty());
    let command = Cli::command().mut_subcommands(|command| {
        command.mut_args(|flag| match has_mode && flag.get_id() == "tls" {
            true => flag.env("CAPROCK_TLS"),
            false => flag,
        })
    });
    let cli = Cli::from_arg_matches(&command.get_matches())?;
    if let Command::Executor = cli.command {
        return block_on(Box::pin(caprock_bench::real::executor::run()));
    }
    let runner = Runner::new(&caprock_tests::process::binary(), cli.format.output)?;
    print!(
        "{}",
        runner.figures(|base| Box::pin(measure(cli.command, base)))?
    );
    Ok(())
}

async fn measure(command: Command, base: Options) -> Result<Figures> {
    let base = Options {
        executor: &["caprock-load", "executor"],
        ..base
    };
    match command {
        Command::Bench(measurement) => Box::pin(measurement.run(base)).await,
        Command::Containers { tls, rounds } => {
            Box::pin(containers::measure(&tls.to_options(base), rounds)).await
        }
        Command::Overload(flags) => Box::pin(overload::measure(flags, base)).await,
        Command::Executor => unreachable!("main runs the executor"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_measurement_accepts_its_flags() {
        Cli::command().debug_assert();
        for line in [
            "-o json throughput --masters 1 --agents 2 --in-flight 8 --seconds 1 --tls require",
            "observers --masters 1 --agents 2 --rounds 1 --seconds 1 -o json",
            "latency --masters 1 --agents 2 --tasks 1",
            "commands --masters 1 --agents 2 --tasks 1",
            "reoffer --masters 1 --agents 2 --tasks 1",
            "memory --masters 1 --agents 2 --tasks 1",
            "elections --masters 5 --seconds 1 --busy 1 --busy-command yes --round-trip-ms 1 \
             --jitter-ms 1 --master-flag --hold=1s --data-dir data",
            "placement --jobs 1 --agents 100",
            "queue --jobs 8 --tasks 1",
            "containers --rounds 1",
            "overload --seconds 1 --megabytes 1 --only ReviveFlood,UnreadState --shared-agents",
            "all",
        ] {
            let words = ["caprock-load"].into_iter().chain(line.split(' '));
            Cli::try_parse_from(words).expect(line);
        }
    }
}
