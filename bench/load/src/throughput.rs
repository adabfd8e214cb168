//! Measures tasks per second with a greedy scheduler that keeps a fixed number in flight.

use std::time::{Duration, Instant};

use anyhow::Result;
use caprock_model::task::is_terminal;
use caprock_proto::mesos::v1::TaskState;
use caprock_proto::mesos::v1::scheduler::event;
use caprock_tls::Mode;

use crate::bench::{Bench, Kind};
use crate::figures::Figures;

/// Executors are running and caches are warm after this many tasks.
const WARM_UP_TASKS: usize = 200;

pub async fn measure(
    masters: usize,
    agents: usize,
    in_flight: usize,
    duration: Duration,
    tls: Option<Mode>,
) -> Result<Figures> {
    let cluster = Box::pin(crate::tls::cluster(masters, agents, tls)).await?;
    let bench = Bench::on(cluster, Kind::Custom).await?;
    let mut load = Load::start(bench, in_flight).await?;
    let (finished, took) = load.run_for(duration).await?;
    let mut figures = Figures::default();
    let what = format!(
        "tasks/s, custom executor, {masters} masters, {agents} agents, {in_flight} in flight"
    );
    figures.push(what, finished as f64 / took.as_secs_f64(), "/s");
    Ok(figures)
}

/// The greedy scheduler.
pub struct Load {
    pub bench: Bench,
    in_flight_max: usize,
    in_flight: usize,
    finished: usize,
}

impl Load {
    /// Starts launching, and returns when the cluster is warm.
    pub async fn start(bench: Bench, in_flight_max: usize) -> Result<Self> {
        let mut load = Self {
            bench,
            in_flight_max,
            in_flight: 0,
            finished: 0,
        };
        while load.finished < WARM_UP_TASKS {
            load.step().await?;
        }
        Ok(load)
    }

    /// Launches for at least this long. Returns how many tasks finished, and in what time.
    pub async fn run_for(&mut self, duration: Duration) -> Result<(usize, Duration)> {
        let (started, before) = (Instant::now(), self.finished);
        while started.elapsed() < duration {
            self.step().await?;
        }
        Ok((self.finished - before, started.elapsed()))
    }

    async fn step(&mut self) -> Result<()> {
        let bench = &mut self.bench;
        let event = bench.next().await?;
        if event.r#type() == event::Type::Offers {
            for offer in event.offers.unwrap_or_default().offers {
                let count = bench.room(&offer).min(self.in_flight_max - self.in_flight);
                if count == 0 {
                    bench.decline(&offer);
                    continue;
                }
                self.in_flight += count;
                let tasks = bench.tasks(&offer, count);
                bench.launch_soon(&offer, tasks);
            }
        } else if let Some(update) = event.update {
            let state = update.status.state();
            bench.acknowledge(update.status);
            if is_terminal(state) {
                anyhow::ensure!(
                    state == TaskState::TaskFinished,
                    "a task ended as {state:?}"
                );
                self.finished += 1;
                self.in_flight -= 1;
            }
        }
        Ok(())
    }
}
