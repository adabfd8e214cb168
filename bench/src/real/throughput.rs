//! Measures tasks per second with a greedy scheduler that keeps a fixed number in flight.

use std::time::{Duration, Instant};

use anyhow::Result;
use caprock_model::task::is_terminal;
use caprock_proto::mesos::v1::TaskState;

use super::{Kind, Testbed};
use crate::Options;
use crate::figures::Figures;

/// Executors are running and caches are warm after this many tasks.
const WARM_UP_TASKS: usize = 200;

pub async fn measure(options: &Options, in_flight: usize, duration: Duration) -> Result<Figures> {
    let (masters, agents) = (options.masters, options.agents);
    let testbed = Testbed::start(options, Kind::Custom).await?;
    let mut load = Load::start(testbed, in_flight).await?;
    let (finished, took) = load.run_for(duration).await?;
    let mut figures = Figures::default();
    let what = format!(
        "tasks/s, custom executor, {masters} masters, {agents} agents, {in_flight} in flight"
    );
    figures.push(what, finished as f64 / took.as_secs_f64(), "/s");
    Ok(figures)
}

/// The load generator, which launches on every offer while it may.
pub struct Load {
    pub testbed: Testbed,
    in_flight_max: usize,
    in_flight: usize,
    finished: usize,
    /// The number of tasks that may still be launched.
    left: usize,
}

impl Load {
    /// Creates a generator that launches at most `tasks` tasks.
    pub fn new(testbed: Testbed, in_flight_max: usize, tasks: usize) -> Self {
        Self {
            testbed,
            in_flight_max,
            in_flight: 0,
            finished: 0,
            left: tasks,
        }
    }

    /// Starts launching without a limit, and returns when the cluster is warm.
    pub async fn start(testbed: Testbed, in_flight_max: usize) -> Result<Self> {
        let mut load = Self::new(testbed, in_flight_max, usize::MAX);
        load.run_until(WARM_UP_TASKS).await?;
        Ok(load)
    }

    /// Launches until this many tasks have finished.
    pub async fn run_until(&mut self, finished: usize) -> Result<()> {
        while self.finished < finished {
            self.step().await?;
        }
        Ok(())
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
        let state = self.testbed.next().await?.map(|status| status.state());
        if let Some(state) = state.filter(|state| is_terminal(*state)) {
            anyhow::ensure!(
                state == TaskState::TaskFinished,
                "a task ended as {state:?}"
            );
            self.finished += 1;
            self.in_flight -= 1;
        }
        while let wanted @ 1.. = self.left.min(self.in_flight_max - self.in_flight)
            && let Some(offer) = self.testbed.usable_offer()
        {
            let count = self.testbed.room(&offer).min(wanted);
            self.in_flight += count;
            self.left -= count;
            self.testbed.launch(&offer, count);
        }
        self.testbed.decline_all();
        Ok(())
    }
}
