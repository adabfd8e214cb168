//! The open-loop workload: calls are due at times that do not depend on earlier answers.

pub mod book;
pub mod calls;
pub mod events;
mod jobs;
pub mod operators;
mod own_registers;
pub mod placements;
pub mod pymesos;
pub mod scheduler;
pub mod sets;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::history::{Fact, History};
use crate::http::Http;
use crate::nemesis::eventually;
use crate::world::World;
pub use jobs::sharing;
use scheduler::{Command, Handle, Home};

/// How long the cluster may take to become idle after the last fault.
const SETTLE: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_millis(100);
/// The time within which all responses to a reconciliation arrive, including wrong ones.
const ANSWERS: Duration = Duration::from_secs(5);

/// The schedulers and operators of a run.
#[derive(Debug)]
pub struct Work {
    pub schedulers: Vec<Handle>,
    stop: Arc<AtomicBool>,
    background: parking_lot::Mutex<Vec<tokio::task::JoinHandle<()>>>,
    pub python: Option<pymesos::Client>,
}

impl Work {
    /// Starts schedulers and operators.
    pub async fn start(world: &Arc<World>) -> Result<()> {
        let starts = world.settings.dir.join("starts");
        std::fs::create_dir_all(&starts)?;
        let gateways = world.gateways();
        let fronts = world.fronts();
        let homes = [
            ("behind-gateway", Home::Fixed(gateways[0].clone())),
            ("behind-member", Home::Fixed(fronts[0].clone())),
            ("direct", Home::Any(fronts.clone())),
            ("failing-over", Home::Fixed(gateways[1].clone())),
            (scheduler::DEFAULTS, Home::Any(fronts.clone())),
        ];
        let mut schedulers = Vec::new();
        for (place, (name, home)) in (0u64..).zip(homes) {
            let random = StdRng::seed_from_u64(world.settings.seed ^ (place + 1));
            schedulers.push(scheduler::start(world, name, home, random));
        }
        let stop = Arc::new(AtomicBool::new(false));
        let mut background = operators::start(world, &stop);
        background.push(tokio::spawn(sets::run(
            Arc::clone(world),
            Arc::clone(&stop),
        )));
        if world.settings.jobs {
            let jobs = jobs::run(Arc::clone(world), Arc::clone(&stop));
            background.push(tokio::spawn(jobs));
            let pipelines = jobs::projects::run(Arc::clone(world), Arc::clone(&stop));
            background.push(tokio::spawn(pipelines));
        }
        if world.settings.shared_agents() > 0 {
            let rounds = sharing::run(Arc::clone(world), Arc::clone(&stop));
            background.push(tokio::spawn(rounds));
        }
        if world.settings.jobs {
            background.extend(own_registers::start(world, &stop));
        }
        let python = match &world.settings.python {
            Some(python) => Some(pymesos::Client::start(world, python, &gateways[0])?),
            None => None,
        };
        let work = Work {
            schedulers,
            stop,
            background: parking_lot::Mutex::new(background),
            python,
        };
        drop(world.work.set(work));
        Ok(())
    }

    /// Stops launching, waits until the cluster is idle, and records the final state.
    pub async fn finish(&self, world: &World) -> Result<()> {
        world.history.fact("run", Fact::FaultsOver);
        self.stop.store(true, Ordering::Relaxed);
        self.tell(&Command::Stop);
        let started = Instant::now();
        let mut detail = self.settle(world, started).await;
        let background = std::mem::take(&mut *self.background.lock());
        for task in background {
            let left = SETTLE.saturating_sub(started.elapsed());
            if tokio::time::timeout(left, task).await.is_err() {
                detail.push("an operator call did not return".to_owned());
            }
        }
        for scheduler in &self.schedulers {
            match active_tasks(world, &scheduler.name).await {
                Ok(recorded) => {
                    let believed = scheduler.believed();
                    let view = Fact::View { believed, recorded };
                    world.history.fact(&scheduler.name, view);
                }
                Err(error) => detail.push(format!("{error:#}")),
            }
        }
        let ok = detail.is_empty();
        let took = format!("{:.1} s", started.elapsed().as_secs_f64());
        let detail = if ok { took } else { detail.join("; ") };
        world.history.fact("run", Fact::Settled { ok, detail });
        Ok(())
    }

    /// Waits for the cluster to become idle, and returns descriptions of the work that did not
    /// finish.
    async fn settle(&self, world: &World, started: Instant) -> Vec<String> {
        let mut problems = Vec::new();
        if let Err(error) = world.is_whole(SETTLE).await {
            problems.push(format!("the quorum: {error:#}"));
        }
        for scheduler in &self.schedulers {
            while !scheduler.is_idle() {
                if started.elapsed() > SETTLE {
                    problems.push(format!("{}: {}", scheduler.name, scheduler.open_tasks()));
                    break;
                }
                tokio::time::sleep(POLL).await;
            }
        }
        problems
    }

    /// Makes each scheduler reconcile all its tasks, and then kill the long-lived ones.
    pub async fn last_questions(&self, history: &History) {
        let started = Instant::now();
        let mut waits = true;
        // Repeat the call, as Mesos requires, because it may be lost if the leader fails.
        while waits && started.elapsed() < SETTLE {
            self.tell(&Command::LastReconciliation);
            tokio::time::sleep(ANSWERS).await;
            waits = self.schedulers.iter().any(Handle::waits_for_answers);
        }
        self.tell(&Command::KillAll);
        let started = Instant::now();
        for scheduler in &self.schedulers {
            while scheduler.running() > 0 && started.elapsed() < Duration::from_secs(60) {
                tokio::time::sleep(POLL).await;
            }
            if scheduler.running() > 0 {
                let ok = false;
                let detail = format!("{} tasks were not killed", scheduler.running());
                history.fact(&scheduler.name, Fact::Settled { ok, detail });
            }
        }
    }

    /// Sends a command to all schedulers.
    pub fn tell(&self, command: &Command) {
        for scheduler in &self.schedulers {
            scheduler.tell(command.clone());
        }
    }
}

/// Returns the tasks of a scheduler that are not terminal in the leader's registry.
pub async fn active_tasks(world: &World, scheduler: &str) -> Result<BTreeSet<String>> {
    let (http, call) = (Http::default(), serde_json::json!({"type": "GET_TASKS"}));
    let body = eventually("GET_TASKS", async || {
        let answer = http
            .call(&world.fronts()[0], operators::PATH, None, &call)
            .await;
        answer.body.context(answer.end.error)
    });
    let (body, prefix) = (body.await?, format!("{scheduler}-"));
    let lists = ["tasks", "unreachable_tasks"].map(|list| body["get_tasks"][list].as_array());
    let active = lists.into_iter().flatten().flatten().filter_map(|task| {
        let id = task["task_id"]["value"].as_str()?;
        let is_active = !book::is_terminal(task["state"].as_str()?);
        (is_active && id.starts_with(&prefix)).then(|| id.to_owned())
    });
    Ok(active.collect())
}
