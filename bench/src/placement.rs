//! The job runner's CPU time for placing a long queue on a large cluster.
//!
//! Every agent runs a task with a time limit and has one CPU left, and the waiting jobs have four
//! sizes and four limits. While no job is small enough for that CPU, the cluster is *full*. One
//! small job that no agent suits makes it *fragmented*, so that each round has to look at all
//! agents and to book room for the large jobs.

use std::time::Duration;

use anyhow::{Result, ensure};
use caprock_job_runner::bare::BareQueue;
use caprock_job_runner::{Jobs, Submission};
use caprock_jobs::spec::Span;
use caprock_jobs::{QueueLimits, Spec};
use caprock_model::{DurationMs, Millis, Resources};

use crate::figures::Figures;
use crate::queue::cpu_time;

/// The number of exits, and of idle seconds, over which each time is averaged.
const REPEATS: u32 = 50;
const CPUS: [f64; 4] = [2.0, 4.0, 7.0, 8.0];
const LIMITS: [i64; 4] = [600, 3_600, 14_400, 86_400];

struct Cluster {
    queue: BareQueue,
    now: Millis,
}

impl Cluster {
    fn submit(&mut self, specs: impl Iterator<Item = Spec>) -> Result<()> {
        let submission = Submission {
            specs: specs.collect(),
            ..Submission::default()
        };
        self.queue.jobs.submit(self.now, submission)?;
        Ok(())
    }

    /// Runs rounds until one starts nothing, and returns the tasks that they have started.
    fn place(&mut self) -> Result<Vec<String>> {
        let mut all = Vec::new();
        loop {
            // As in a leader, this makes a round due although nothing has changed.
            self.queue.jobs.set_silence(Default::default());
            match self.queue.place(self.now)? {
                started if started.is_empty() => return Ok(all),
                started => all.extend(started),
            }
        }
    }

    /// Returns the mean CPU time of a second in which one of these tasks exits, or none does.
    fn second(&mut self, exits: &mut impl Iterator<Item = String>) -> Result<Duration> {
        let (time, result) = cpu_time(|| {
            (0..REPEATS).try_for_each(|_| {
                self.now += DurationMs::from_secs(1);
                let exit = exits.next();
                if let Some(task) = &exit {
                    self.queue.finish(self.now, task);
                }
                let started = self.place()?;
                ensure!(
                    exit.is_some() || started.is_empty(),
                    "no job may start without an exit"
                );
                Ok(())
            })
        });
        result.map(|()| time / REPEATS)
    }
}

fn job(name: &str, cpus: f64, limit: i64) -> Spec {
    Spec {
        user: "nobody".to_owned(),
        cpus,
        time_limit: Some(Span::secs(limit)),
        ..Spec::new(name, "true")
    }
}

pub fn measure(jobs: usize, agents: usize) -> Result<Figures> {
    let (mut runner, now, mut figures) = (Jobs::default(), Millis(1_000_000), Figures::default());
    runner.set_queue_limits(QueueLimits {
        jobs: 2 * (jobs + agents),
        tasks: 2 * (jobs + agents),
    });
    let queue = BareQueue::new(
        runner,
        now,
        agents,
        &Resources::parse("cpus:8;mem:8192", "*")?,
    );
    let mut cluster = Cluster { queue, now };
    let mut push = |what: &str, time: Duration| {
        let name = format!("{what}, {jobs} jobs on {agents} agents, CPU");
        figures.push(name, time.as_secs_f64() * 1000.0, "ms");
    };
    cluster.submit((7_200..).take(agents).map(|limit| job("fill", 7.0, limit)))?;
    let (time, running) = cpu_time(|| cluster.place());
    let mut running = running?.into_iter();
    ensure!(running.len() == agents, "the agents must fill");
    push("fill the cluster", time);

    let waiting = |at: usize| job(&format!("job-{at}"), CPUS[at % 4], LIMITS[at / 4 % 4]);
    cluster.submit((0..jobs).map(waiting))?;
    for state in ["full", "fragmented"] {
        cluster.place()?;
        push(
            &format!("{state}: idle second"),
            cluster.second(&mut std::iter::empty())?,
        );
        push(
            &format!("{state}: second with an exit"),
            cluster.second(&mut running)?,
        );
        let mut small = job("small", 0.5, LIMITS[0]);
        small.constraints.push("rack == none".to_owned());
        cluster.submit([small].into_iter())?;
    }
    Ok(figures)
}
