//! Measures how soon jobs start in a cluster without frameworks: alone, after a leader was killed,
//! and in large arrays. `full` does that beside the `workload` of a busy site.

pub(crate) mod full;
mod workload;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde::Serialize;

use crate::agent::TASKS_MAX;
use crate::run::Bench;
use crate::{Fault, Options, task};

/// The number of single jobs whose median is reported.
const SAMPLES: usize = 9;
/// The number of tasks in one array.
const ARRAY: usize = 10_000;

/// The results for one cluster size.
#[derive(Debug, Clone, Serialize)]
pub struct JobFigures {
    pub agents: usize,
    /// The median time from the submission of a job to the start of its task.
    pub start_ms: f64,
    /// The median time from a kill of the leader to the start of a job that is submitted then.
    pub start_after_kill_ms: Option<f64>,
    /// The number of tasks in the arrays.
    pub tasks: usize,
    /// The rate at which they started, from the first submission.
    pub tasks_per_second: Option<f64>,
    /// Whether no task was started twice.
    pub clean: bool,
    /// Whether the masters ran the binary to compare with.
    pub baseline: bool,
}

/// Measures jobs on this many agents. The arrays have `tasks` tasks, or as many as fit.
///
/// # Errors
/// Fails if the cluster does not start or recover, or if a job is refused or does not start.
pub async fn measure(options: Options, agents: usize, tasks: usize) -> Result<JobFigures> {
    let mut options = Options {
        agents,
        tasks: 1,
        frameworks: 1,
        ..options
    };
    let tasks = tasks.min(agents * TASKS_MAX);
    ensure!(
        SAMPLES + options.kills < agents * TASKS_MAX / 3,
        "{agents} agents have no room for the jobs of {} kills",
        options.kills
    );
    let queued = tasks + SAMPLES + options.kills + 1;
    let limit = format!("--max-queued-tasks={queued}");
    options.master_flags.push(limit);
    let mut bench = Bench::without_load(options, false).await?;
    // The first job also makes the job runner subscribe.
    bench.run_job(1).await?;
    let mut starts = Vec::new();
    for _ in 0..SAMPLES {
        tokio::time::sleep(bench.options.settle / 4).await;
        let began = Instant::now();
        bench.run_job(1).await?;
        starts.push(began.elapsed().as_secs_f64() * 1e3);
    }
    let mut restarts = Vec::new();
    for _ in 0..bench.options.kills {
        restarts.push(bench.run_job_after_kill().await?);
    }
    let began = Instant::now();
    bench.run_job(tasks).await?;
    Ok(JobFigures {
        agents,
        start_ms: median(starts).context("no job was measured")?,
        start_after_kill_ms: median(restarts),
        tasks,
        tasks_per_second: (tasks > 0).then(|| tasks as f64 / began.elapsed().as_secs_f64()),
        clean: bench.world.ledger.doubled() == 0,
        baseline: false,
    })
}

fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}

impl Bench {
    /// Submits arrays with this many tasks in total, and waits until all of them run.
    async fn run_job(&self, tasks: usize) -> Result<()> {
        let (operator, ledger) = (self.cluster.operator()?, &self.world.ledger);
        let before = ledger.running();
        for first in (0..tasks).step_by(ARRAY) {
            let (number, count) = (before + first, ARRAY.min(tasks - first));
            let (command, cpus, mem) = (task::command(None), task::CPUS, task::MEM);
            let job = format!(
                r#"{{"name":"bench{number}","user":"bench","command":"{command}",
                "cpus":{cpus},"mem":{mem},"count":{count}}}"#
            );
            let submitted = operator.post_path("/jobs", job).await;
            submitted.context("cannot submit a job")?;
        }
        let started = || ledger.running().saturating_sub(before);
        // The first task is timed more finely than `wait` polls.
        let deadline = Instant::now() + self.options.timeout;
        while started() < tasks.min(1) {
            ensure!(Instant::now() < deadline, "a job has not started");
            tokio::time::sleep(Duration::from_micros(100)).await;
        }
        self.wait("tasks of jobs run", tasks, started).await
    }

    /// Returns the milliseconds from a kill of the leader to the start of a new job.
    async fn run_job_after_kill(&mut self) -> Result<f64> {
        tokio::time::sleep(self.options.settle).await;
        let leader = self.cluster.leader().await?;
        let began = Instant::now();
        self.cluster.harm(leader, Fault::Kill)?;
        self.run_job(1).await?;
        let took = began.elapsed().as_secs_f64() * 1e3;
        self.say(&format!("a job started {took:.0} ms after the kill"));
        self.cluster.heal(leader, Fault::Kill).await?;
        self.cluster.wait_until_whole().await?;
        self.wait_until_attached().await?;
        Ok(took)
    }
}
