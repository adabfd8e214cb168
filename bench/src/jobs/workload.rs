//! Fills a cluster with the teams, services, history and queue of a busy site.

use std::time::Duration;

use anyhow::{Context, Result};
use caprock_jobs::JobId;
use caprock_jobs::api::Submitted;
use caprock_jobs::view::Queue;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::cli::ScaleFlags;
use crate::run::Bench;
use crate::task;

/// The number of jobs in one request.
const BATCH: usize = 500;
/// The number of equal jobs that a team submits together.
const SWEEP: usize = 10;
/// These sizes leave 0.8 CPUs and 192 MB of a full agent for services, and for the timed jobs.
const CPUS: [f64; 5] = [0.9, 0.9, 1.8, 3.6, 7.2];
const MEM: [u32; 6] = [500, 1000, 2000, 3000, 4000, 6000];
const TIME_LIMITS: [&str; 6] = ["3h", "4h", "8h", "12h", "24h", "48h"];
/// The maximum number of such jobs on one agent.
pub const JOBS_PER_AGENT: usize = 8;
/// The queue has settled when no task has started for this long.
const QUIET: Duration = Duration::from_secs(4);

/// A sequence of batch jobs that is the same in every run.
pub struct Workload {
    random: StdRng,
    teams: usize,
}

impl Workload {
    pub fn new(teams: usize) -> Self {
        let random = StdRng::seed_from_u64(1);
        Self { random, teams }
    }

    /// Returns a job of some team. Every third one is constrained to a tenth of the agents, or to
    /// the rest.
    pub fn job(&mut self) -> Value {
        let mut below = |end: usize| self.random.random_range(0..end);
        let operator = ["==", "!="].get(below(6));
        let constraint = operator.map(|it| format!("hostname {it} *{}", below(10)));
        json!({
            "name": format!("study-{}", below(300)),
            "team": team(below(self.teams)),
            "command": task::command(None),
            "cpus": CPUS[below(CPUS.len())],
            "mem": MEM[below(MEM.len())],
            "time_limit": TIME_LIMITS[below(TIME_LIMITS.len())],
            "constraints": Vec::from_iter(constraint),
        })
    }

    fn sweeps(&mut self, count: usize) -> Vec<Value> {
        let sweeps = std::iter::repeat_with(|| vec![self.job(); SWEEP]);
        sweeps.flatten().take(count).collect()
    }
}

fn team(number: usize) -> String {
    format!("lab{number}")
}

/// Returns a job that is small enough to start on a full agent.
pub fn small_job(name: &str) -> Value {
    let command = task::command(None);
    json!({"name": name, "team": team(0), "command": command, "cpus": task::CPUS, "mem": task::MEM})
}

impl Bench {
    /// Submits jobs, and returns the ID of the last one.
    pub(super) async fn submit(&self, jobs: &[Value]) -> Result<JobId> {
        let (operator, mut last) = (self.cluster.operator()?, None);
        for batch in jobs.chunks(BATCH) {
            let answer = operator.post_path("/jobs", json!(batch).to_string()).await;
            let answer: Submitted = serde_json::from_slice(&answer.context("cannot submit jobs")?)?;
            last = answer.ids.last().copied();
        }
        last.context("no job was submitted")
    }

    /// Cancels a job with one task.
    pub(super) async fn cancel(&self, id: JobId) -> Result<()> {
        let (path, body) = (format!("/jobs/{id}/cancel"), json!({"indexes": "0"}));
        self.cluster
            .operator()?
            .post_path(&path, body.to_string())
            .await?;
        Ok(())
    }

    pub(super) async fn add_teams(&self, count: usize) -> Result<()> {
        let operator = self.cluster.operator()?;
        for name in (0..count).map(team) {
            let body = json!({"name": name, "roles": [name], "users": [name]});
            let created = operator.post_path("/teams", body.to_string()).await;
            created.context("cannot create a team")?;
        }
        Ok(())
    }

    pub(super) async fn add_services(&self, flags: &ScaleFlags) -> Result<()> {
        let ledger = &self.world.ledger;
        let goal = ledger.running() + 2 * flags.services;
        for number in 0..flags.services {
            let mut job = small_job(&format!("app{number}"));
            job["team"] = team(number % flags.teams).into();
            (job["count"], job["ports"]) = (2.into(), 1.into());
            job["service"] = json!({"routes": [format!("app{number}.example.com")]});
            self.submit(&[job]).await?;
        }
        self.wait("tasks run", goal, || ledger.running()).await
    }

    /// Makes finished jobs quickly: they wait for a job that is then cancelled.
    pub(super) async fn add_history(&self, workload: &mut Workload, count: usize) -> Result<()> {
        for batch in workload.sweeps(count).chunks_mut(BATCH) {
            let mut gate = small_job("gate");
            gate["cpus"] = 1000.into();
            let gate = self.submit(&[gate]).await?;
            for job in &mut *batch {
                job["after"] = json!([gate.to_string()]);
            }
            self.submit(batch).await?;
            self.cancel(gate).await?;
        }
        Ok(())
    }

    /// Submits jobs until no more of them start, and at least this many wait.
    pub(super) async fn fill_queue(&self, workload: &mut Workload, count: usize) -> Result<()> {
        let (operator, mut before) = (self.cluster.operator()?, None);
        loop {
            let queue: Queue = serde_json::from_slice(&operator.get_path("/job-queue").await?)?;
            let started = self.world.ledger.running();
            self.say(&format!("{started} tasks run, and {} wait", queue.waiting));
            if queue.waiting < count {
                let missing = (count - queue.waiting).max(count / 100);
                self.submit(&workload.sweeps(missing)).await?;
                before = None;
            } else if before.replace(started) == Some(started) {
                return Ok(());
            }
            tokio::time::sleep(if before.is_some() { QUIET } else { QUIET / 4 }).await;
        }
    }
}
