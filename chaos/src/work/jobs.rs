//! Batch jobs and services of `caprock job`. Their tasks append a line to a file when they start,
//! so that the checker does not depend on what the masters report.

pub mod projects;
pub mod sharing;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use procfs::process::Process;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::SETTLE;
use crate::history::{Fact, Op, Outcome};
use crate::http::Http;
use crate::nemesis::complain;
use crate::world::World;

const NAME: &str = "jobs";
const PERIOD: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_millis(300);
/// How long jobs may take after the last fault. Their results must be recorded within [`SETTLE`].
const FINISH: Duration = Duration::from_secs(SETTLE.as_secs() / 3 * 2);
const SERVICES: [&str; 2] = ["service-a", "service-b"];
/// The number of batch jobs between updates or scalings of a service.
const UPDATE_EVERY: u64 = 8;
/// The number of batch jobs between two arrays of short commands.
const SHORT_EVERY: u64 = 3;
const SHORT_TASKS: u64 = 60;

/// A batch job that was accepted.
struct Batch {
    name: String,
    count: u64,
    after: Option<String>,
    /// The last state that the masters reported. They keep only recent jobs.
    state: String,
}

struct Workload {
    world: Arc<World>,
    http: Http,
    random: StdRng,
    batches: BTreeMap<u64, Batch>,
    /// The version and the count that each service was last submitted with.
    services: BTreeMap<&'static str, (u64, u64)>,
    /// The number of running tasks of each service, as the masters report it.
    reported: BTreeMap<String, u64>,
}

/// Submits jobs until it is stopped, waits for them, and records the results.
pub async fn run(world: Arc<World>, stop: Arc<AtomicBool>) {
    let mut workload = Workload::new(world, 78);
    for service in SERVICES {
        workload.submit_service(service, 0).await;
    }
    let mut number = 0;
    while !stop.load(Ordering::Relaxed) {
        number += 1;
        workload.submit_batch(number).await;
        if number % UPDATE_EVERY == 0 {
            let service = SERVICES[workload.random.random_range(0..SERVICES.len())];
            workload.submit_service(service, number).await;
        }
        workload.poll().await;
        tokio::time::sleep(PERIOD).await;
    }
    let deadline = Instant::now() + FINISH;
    while !workload.is_idle() && Instant::now() < deadline {
        tokio::time::sleep(RETRY).await;
        workload.poll().await;
    }
    for fact in workload.batch_facts().chain(workload.service_facts()) {
        workload.world.history.fact(NAME, fact);
    }
}

impl Workload {
    fn new(world: Arc<World>, salt: u64) -> Self {
        Self {
            random: StdRng::seed_from_u64(world.settings.seed ^ salt),
            world,
            http: Http::default(),
            batches: BTreeMap::new(),
            services: BTreeMap::new(),
            reported: BTreeMap::new(),
        }
    }

    fn file(&self) -> PathBuf {
        self.world.settings.dir.join("job-starts.txt")
    }

    fn address(&mut self) -> String {
        let mut addresses = self.world.fronts();
        addresses.extend(self.world.gateways());
        let address = addresses.choose(&mut self.random);
        address.cloned().unwrap_or_default()
    }

    fn spec(&self, name: &str, count: u64, record: &str, then: &str) -> Value {
        let command = format!("echo {name} {record} >> {}; {then}", self.file().display());
        json!({
            "name": name, "user": "root", "command": command,
            "count": count, "cpus": 0.01, "mem": 32,
        })
    }

    async fn submit_batch(&mut self, number: u64) {
        let (name, is_short) = (format!("job-{number}"), number.is_multiple_of(SHORT_EVERY));
        let (count, command) = if is_short {
            (SHORT_TASKS, "sleep 0.02")
        } else {
            (self.random.random_range(1..=3), "sleep 1")
        };
        let mut spec = self.spec(&name, count, "$CAPROCK_JOB_INDEX", command);
        if is_short {
            // Only an array with more indexes than slots is launched in lists.
            spec["max_running"] = json!(2);
        }
        let previous = self.batches.values().next_back();
        let after = previous.map(|batch| batch.name.clone());
        let after = after.filter(|_| self.random.random_bool(0.3));
        if let Some(after) = &after {
            spec["after"] = json!([after]);
        }
        if let Some(id) = self.submit(&name, &spec).await {
            let batch = Batch {
                name,
                count,
                after,
                state: "missing".to_owned(),
            };
            self.batches.insert(id, batch);
        }
    }

    async fn submit_service(&mut self, name: &'static str, number: u64) {
        let count = self.random.random_range(1..=3);
        // A new version causes a rolling update. Otherwise only the count changes.
        let current = self.services.get(name).map(|(version, _)| *version);
        let version = current.filter(|_| self.random.random_bool(0.5));
        let version = version.unwrap_or(number);
        let mut spec = self.spec(name, count, &format!("{version} $$"), "exec sleep 1000000");
        spec["service"] = json!({"parallel": 3});
        let key = format!("{name}-{number}");
        if self.submit(&key, &spec).await.is_some() {
            self.services.insert(name, (version, count));
        }
    }

    /// Submits under one idempotency key until the outcome is known. Returns the ID of the job.
    async fn submit(&mut self, key: &str, spec: &Value) -> Option<u64> {
        loop {
            let (address, job) = (self.address(), key.to_owned());
            let history = &self.world.history;
            let call = history.invoke(NAME, Op::Submit { job });
            let answer = self.http.call_once(&address, "/jobs", key, spec).await;
            history.complete(NAME, call, &answer.end, None);
            // A new leader responds with 409 until it knows that all members support jobs.
            if answer.end.outcome == Outcome::Unknown || answer.end.status == Some(409) {
                tokio::time::sleep(RETRY).await;
                continue;
            }
            let id = answer.body.and_then(|body| body["ids"][0].as_u64());
            if id.is_none() {
                let error = answer.end.error;
                complain(&self.world, &format!("{key} was rejected: {error}"));
            }
            return id;
        }
    }

    async fn poll(&mut self) {
        let address = self.address();
        let jobs = self.http.get(&address, "/jobs?all").await.body;
        for job in jobs.iter().filter_map(Value::as_array).flatten() {
            let text = |field: &str| job[field].as_str().unwrap_or_default().to_owned();
            if let Some(batch) = job["id"].as_u64().and_then(|id| self.batches.get_mut(&id)) {
                batch.state = text("state");
            } else if job["kind"] == "service" {
                let running = job["tasks"]["running"].as_u64().unwrap_or_default();
                self.reported.insert(text("name"), running);
            }
        }
    }

    fn is_idle(&self) -> bool {
        let has_converged = |fact| {
            matches!(fact, Fact::Service { wanted, reported, current, outdated: 0, .. }
                if reported == wanted && current == wanted)
        };
        self.batches.values().all(|it| it.state == "succeeded")
            && self.service_facts().all(has_converged)
    }

    /// Returns the lines that tasks wrote, in order, each split into the job's name and the
    /// remainder.
    fn starts(&self) -> Vec<(String, String)> {
        // The file does not exist if no task has started, which the checker reports.
        let text = std::fs::read_to_string(self.file()).unwrap_or_default();
        let lines = text.lines().filter_map(|line| line.split_once(' '));
        lines.map(|(a, b)| (a.to_owned(), b.to_owned())).collect()
    }

    fn batch_facts(&self) -> impl Iterator<Item = Fact> {
        let lines = self.starts();
        let mut counts = BTreeMap::new();
        for line in &lines {
            *counts.entry(line.clone()).or_insert(0) += 1;
        }
        self.batches.values().map(move |batch| {
            let count = |index: u64| {
                let line = (batch.name.clone(), index.to_string());
                counts.get(&line).copied().unwrap_or(0)
            };
            let mut from_first = lines.iter().skip_while(|(name, _)| *name != batch.name);
            Fact::Job {
                name: batch.name.clone(),
                state: batch.state.clone(),
                starts: (0..batch.count).map(count).collect(),
                started_early: from_first.any(|(name, _)| batch.after.as_ref() == Some(name)),
            }
        })
    }

    fn service_facts(&self) -> impl Iterator<Item = Fact> {
        let lines = self.starts();
        self.services.iter().map(move |(name, (version, count))| {
            let instances = lines.iter().filter(|(job, _)| job == name);
            let instances = instances.filter_map(|(_, rest)| rest.split_once(' '));
            let (current, outdated): (Vec<_>, Vec<_>) = instances
                .filter(|(_, pid)| is_instance(pid, name))
                .partition(|(started, _)| *started == version.to_string());
            Fact::Service {
                name: (*name).to_owned(),
                wanted: *count,
                reported: self.reported.get(*name).copied().unwrap_or_default(),
                current: current.len() as u64,
                outdated: outdated.len() as u64,
            }
        })
    }
}

/// Returns whether the process is alive and belongs to the service. Process IDs are reused in a
/// long run.
fn is_instance(pid: &str, service: &str) -> bool {
    let process = pid.parse().ok().and_then(|pid| Process::new(pid).ok());
    let environment = process.and_then(|process| process.environ().ok());
    let name = environment.and_then(|mut all| all.remove(OsStr::new("CAPROCK_JOB_NAME")));
    name.is_some_and(|name| name == service)
}
