//! Jobs that compete for two small agents, whose resources are reserved for one role. In each round
//! a job fills both agents, and then an urgent job of that role needs one of them.

pub mod upgrade;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use anyhow::Result;
use http::Method;
use serde_json::{Value, json};

use super::{FINISH, NAME, RETRY, Workload};
use crate::history::{Competitor, Fact, Outcome};
use crate::world::World;

const OWNER: &str = "owner";
const BORROWER: &str = "borrower";

/// The job that fills the agents in one round.
#[derive(Clone, Copy)]
enum Filler {
    /// A preemptible job with independent tasks, and its role.
    Tasks(&'static str),
    /// A preemptible gang, and its role.
    Gang(&'static str),
    /// A job that is not preemptible, so the urgent job must wait for it.
    Protected,
}

const ROUNDS: [Filler; 5] = [
    Filler::Gang(OWNER),
    Filler::Tasks(BORROWER),
    Filler::Protected,
    Filler::Gang(BORROWER),
    Filler::Tasks(OWNER),
];

/// Starts the agents. Each has capacity for one task, and the rest of the workload cannot use it.
pub async fn start_agents(world: &World) -> Result<()> {
    let resources = format!(
        "cpus({OWNER}):1.5;mem({OWNER}):256;disk({OWNER}):256;ports({OWNER}):[40000-40001]"
    );
    let mut flags = vec!["--lend-idle-resources", "--attributes=pool:shared"];
    let grace = format!("--max-eviction-grace-period={}", upgrade::GRACE);
    if world.settings.upgrade_to.is_some() {
        flags.push(&grace);
    }
    for number in 1..=world.settings.shared_agents() {
        let name = format!("agent-shared-{number}");
        world.start_agent(&name, &resources, &flags).await?;
    }
    Ok(())
}

struct Rounds {
    jobs: Workload,
    stop: Arc<AtomicBool>,
    stopped_at: Option<Instant>,
}

/// Runs rounds under the fair policy until it is stopped, and records the results.
pub async fn run(world: Arc<World>, stop: Arc<AtomicBool>) {
    let mut rounds = Rounds {
        jobs: Workload::new(world, 79),
        stop,
        stopped_at: None,
    };
    rounds.set_fair_policy().await;
    let lasting_gang = match rounds.jobs.world.settings.upgrade_to {
        Some(_) => Some(rounds.start_lasting_gang().await),
        None => None,
    };
    for (number, filler) in ROUNDS.into_iter().cycle().enumerate() {
        rounds.round(number, filler).await;
        if rounds.stop.load(Ordering::Relaxed) {
            break;
        }
    }
    if let Some(spec) = lasting_gang {
        let name = upgrade::GANG.to_owned();
        let gang = rounds.result(name, upgrade::GANG_SIZE, &spec).await;
        rounds.jobs.world.history.fact(NAME, Fact::Competitor(gang));
    }
    let queue = rounds.read_until("/job-queue", |_| true).await;
    let fact = Fact::Queue {
        order: queue["order"].as_str().unwrap_or_default().to_owned(),
        users: queue["usage"].as_object().map_or(0, serde_json::Map::len),
    };
    rounds.jobs.world.history.fact(NAME, fact);
}

impl Rounds {
    /// Sleeps before a retry. Returns false once the time after the last fault has run out.
    async fn may_retry(&mut self) -> bool {
        tokio::time::sleep(RETRY).await;
        !self.stop.load(Ordering::Relaxed)
            || self.stopped_at.get_or_insert_with(Instant::now).elapsed() < FINISH
    }

    async fn set_fair_policy(&mut self) {
        let rules = json!({"order": "fair", "backfill": true});
        loop {
            let (address, http) = (self.jobs.address(), &self.jobs.http);
            let call = http.send_once(Method::PUT, &address, "/job-queue", "fair", &rules);
            if call.await.end.outcome == Outcome::Ok || !self.may_retry().await {
                return;
            }
        }
    }

    /// Returns the first response that meets the condition, or the last one on timeout.
    async fn read_until(&mut self, path: &str, condition: fn(&Value) -> bool) -> Value {
        loop {
            let address = self.jobs.address();
            let answer = self.jobs.http.get(&address, path).await;
            let body = answer.body.unwrap_or_default();
            if (answer.end.outcome == Outcome::Ok && condition(&body)) || !self.may_retry().await {
                return body;
            }
        }
    }

    async fn round(&mut self, number: usize, filler: Filler) {
        let (name, urgent_name) = (format!("filler-{number}"), format!("urgent-{number}"));
        let settings = &self.jobs.world.settings;
        let (count, file) = (settings.shared_agents(), self.jobs.file());
        let mut spec = self.spec(&name, count, "sleep 3");
        if let Filler::Tasks(role) | Filler::Gang(role) = filler {
            // Waiting for the urgent job forces an eviction, however slow the machine is.
            let has_run = format!("grep -q '^{urgent_name} finished' {}", file.display());
            let is_held = number == 0 && settings.upgrade_to.is_some();
            let exit = match is_held {
                true => upgrade::delayed_exit(&self.jobs.world),
                false => "exit 1".to_owned(),
            };
            let wait = format!("trap '{exit}' TERM; until {has_run}; do sleep 0.5; done");
            spec = self.spec(&name, count, &wait);
            if is_held {
                spec["stop_grace"] = json!(upgrade::GRACE);
            }
            spec["role"] = json!(role);
            spec["preemptible"] = json!(true);
            spec["gang"] = json!(matches!(filler, Filler::Gang(_)));
        }
        self.submit_and_await_start(&name, count, &spec).await;
        let mut urgent = self.spec(&urgent_name, 1, "sleep 1");
        // The owner needs no priority to reclaim its reservation.
        let is_borrowed = spec["role"] == BORROWER;
        urgent["priority"] = json!(if is_borrowed { 0 } else { 10 });
        self.jobs.submit(&urgent_name, &urgent).await;

        let urgent = self.result(urgent_name, 1, &urgent).await;
        let filler = self.result(name, count, &spec).await;
        let what = match is_borrowed {
            true => "jobs evicted from borrowed resources".to_owned(),
            false => "jobs evicted for a higher priority".to_owned(),
        };
        let count = u64::from(filler.started.iter().any(|attempts| attempts.len() > 1));
        let history = &self.jobs.world.history;
        history.fact(NAME, Fact::Count { what, count });
        history.fact(NAME, Fact::Competitor(filler));
        history.fact(NAME, Fact::Competitor(urgent));
    }

    async fn submit_and_await_start(&mut self, name: &str, count: usize, spec: &Value) {
        self.jobs.submit(name, spec).await;
        while self.attempts(name, "started", count).contains(&Vec::new()) {
            if !self.may_retry().await {
                break;
            }
        }
    }

    /// Describes a job whose tasks record the start and the end of each attempt.
    fn recorded_spec(&self, name: &str, count: usize, work: &str) -> Value {
        // The executor has the ID of its task, which ends with the number of the attempt.
        let task = "$CAPROCK_JOB_INDEX ${MESOS_EXECUTOR_ID##*.}";
        let (file, started) = (self.jobs.file(), format!("started {task}"));
        let then = format!("{work}; echo {name} finished {task} >> {}", file.display());
        self.jobs.spec(name, count as u64, &started, &then)
    }

    /// Describes a job of which each task fills one of the small agents.
    fn spec(&self, name: &str, count: usize, work: &str) -> Value {
        let mut spec = self.recorded_spec(name, count, work);
        spec["cpus"] = json!(1);
        spec["role"] = json!(OWNER);
        spec["constraints"] = json!(["pool == shared"]);
        spec
    }

    /// Returns, for each task of a job, the attempts that have recorded this event.
    fn attempts(&self, name: &str, event: &str, count: usize) -> Vec<Vec<u32>> {
        let lines = self.jobs.starts();
        let of_task = |index| {
            let prefix = format!("{event} {index} ");
            let own = lines.iter().filter(|(job, _)| job == name);
            own.filter_map(|(_, rest)| rest.strip_prefix(&prefix)?.parse().ok())
                .collect()
        };
        (0..count).map(of_task).collect()
    }

    /// Waits until a job has finished, and returns what happened to it.
    async fn result(&mut self, name: String, count: usize, spec: &Value) -> Competitor {
        let path = format!("/jobs/{name}");
        let job = self.read_until(&path, |it| !it["ended_at"].is_null()).await;
        let runs = job["runs"].as_array().into_iter().flatten();
        Competitor {
            gang: spec["gang"] == true,
            preemptible: spec["preemptible"] == true,
            state: job["state"].as_str().unwrap_or("missing").to_owned(),
            reason: job["reason"].as_str().unwrap_or_default().to_owned(),
            failures: runs.filter_map(|run| run["failures"].as_u64()).sum(),
            started: self.attempts(&name, "started", count),
            finished: self.attempts(&name, "finished", count),
            name,
        }
    }
}
