//! The workload of a [`WireScheduler`]. It records every call and event, and sends its calls in the
//! background, on pooled connections.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use caprock_local_cluster::wire::WireScheduler;
use parking_lot::{Mutex, MutexGuard};
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::Value;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, timeout_at};

use super::book::Book;
use super::calls::{self, Tasks};
use crate::history::{Ended, History, Op, Outcome, TaskKind, What};
use crate::http::Http;
use crate::world::World;

pub const PATH: &str = "/api/v1/scheduler";
/// The name of the scheduler that sets no failover timeout, and waits for [`MESOS_SILENCE`].
pub const DEFAULTS: &str = "defaults";
const TICK: Duration = Duration::from_millis(500);
const RETRY: Duration = Duration::from_millis(100);
/// The idle timeout of a stream that Mesos advises: five heartbeats of 15 seconds.
const MESOS_SILENCE: Duration = Duration::from_secs(75);
/// The idle timeout of the other schedulers.
const SILENCE: Duration = Duration::from_secs(40);
/// The number of long-lived tasks at the start, and the interval at which one is added.
const LONG_AT_START: u64 = 3;
const LONG_EVERY: Duration = Duration::from_secs(240);

/// The addresses at which a scheduler subscribes.
#[derive(Debug, Clone)]
pub enum Home {
    /// Always this address, like a client that was given only one.
    Fixed(String),
    /// Each address in turn, until one accepts.
    Any(Vec<String>),
}

/// A command from the test driver.
#[derive(Debug, Clone)]
pub enum Command {
    /// Stop launching tasks.
    Stop,
    /// Crash, and restart as a new process after this time.
    Crash(Duration),
    /// Reconcile all tasks.
    LastReconciliation,
    /// Kill all tasks.
    KillAll,
}

/// A running scheduler.
#[derive(Debug)]
pub struct Handle {
    pub name: String,
    pub has_defaults: bool,
    address: watch::Receiver<Option<String>>,
    commands: mpsc::UnboundedSender<Command>,
    shared: Arc<Shared>,
}

#[derive(Debug)]
pub(super) struct Shared {
    pub name: String,
    pub history: History,
    pub tasks: Tasks,
    book: Mutex<Book>,
    stopped: AtomicBool,
}

impl Shared {
    pub fn book(&self) -> MutexGuard<'_, Book> {
        self.book.lock()
    }
}

impl Handle {
    pub fn tell(&self, command: Command) {
        // The receiver lives as long as the run.
        drop(self.commands.send(command));
    }

    /// Returns the address that serves its stream, if it has one.
    pub fn address(&self) -> Option<String> {
        self.address.borrow().clone()
    }

    /// Returns whether nothing is waiting, and only long-lived tasks are running.
    pub fn is_idle(&self) -> bool {
        let book = self.shared.book();
        book.waiting.is_empty() && book.unsettled().is_empty()
    }

    /// Describes the open tasks for a message.
    pub fn open_tasks(&self) -> String {
        let book = self.shared.book();
        let unsettled = book.unsettled();
        let some: Vec<&String> = unsettled.iter().take(5).collect();
        let waiting = book.waiting.len();
        format!(
            "{} tasks open ({some:?}), {waiting} not launched",
            unsettled.len()
        )
    }

    /// Returns whether some task has had no status since the last reconciliation.
    pub fn waits_for_answers(&self) -> bool {
        self.shared.book().waits_for_answers()
    }

    /// Returns the number of tasks that are not terminal.
    pub fn running(&self) -> usize {
        self.shared.book().tasks.len()
    }

    /// Returns the IDs of the tasks that it believes to be active.
    pub fn believed(&self) -> BTreeSet<String> {
        self.shared.book().tasks.keys().cloned().collect()
    }

    /// Returns the number of terminal tasks.
    pub fn ended(&self) -> u64 {
        self.shared.book().terminal
    }

    /// Returns the number of launches that were dropped because too many were waiting.
    pub fn shed(&self) -> u64 {
        self.shared.book().shed
    }
}

/// Starts a scheduler.
pub fn start(world: &World, name: &str, home: Home, random: StdRng) -> Handle {
    let (commands, inbox) = mpsc::unbounded_channel();
    let program = std::env::current_exe().unwrap_or_else(|_| "caprock-chaos".into());
    let tasks = Tasks {
        name: name.to_owned(),
        program: program.display().to_string(),
        starts: world.settings.dir.join("starts").display().to_string(),
    };
    let shared = Arc::new(Shared {
        name: name.to_owned(),
        history: world.history.clone(),
        tasks,
        book: Mutex::default(),
        stopped: AtomicBool::new(false),
    });
    tokio::spawn(ask_for_launches(
        Arc::clone(&shared),
        world.settings.rate,
        random,
    ));
    let has_defaults = name == DEFAULTS;
    let (sender, address) = watch::channel(None);
    let scheduler = Scheduler {
        silence: if has_defaults { MESOS_SILENCE } else { SILENCE },
        address: sender,
        shared: Arc::clone(&shared),
        home,
        framework: None,
        http: Http::default(),
        streams: 0,
        commands: inbox,
        attempt: 0,
        kill_all: false,
    };
    tokio::spawn(scheduler.run());
    Handle {
        name: name.to_owned(),
        has_defaults,
        address,
        commands,
        shared,
    }
}

/// Requests launches at their scheduled times, whether or not the cluster keeps up.
async fn ask_for_launches(shared: Arc<Shared>, rate: f64, mut random: StdRng) {
    let period = Duration::from_secs_f64(1.0 / rate.max(0.001));
    let mut ticks = tokio::time::interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let started = Instant::now();
    let mut long = 0;
    for number in 0..u64::MAX {
        ticks.tick().await;
        if shared.stopped.load(Ordering::Relaxed) {
            return;
        }
        let due = LONG_AT_START + started.elapsed().as_secs() / LONG_EVERY.as_secs();
        let kind = if long < due {
            long += 1;
            TaskKind::Long
        } else {
            match random.random_range(0..100) {
                0..4 => TaskKind::Victim,
                4..8 => TaskKind::Command,
                _ => TaskKind::Short,
            }
        };
        let task = format!("{}-{number}", shared.name);
        if shared.book().want(task.clone(), kind) {
            shared
                .history
                .note(&shared.name, What::Wanted { task, kind });
        }
    }
}

pub(super) struct Scheduler {
    pub shared: Arc<Shared>,
    home: Home,
    silence: Duration,
    address: watch::Sender<Option<String>>,
    pub framework: Option<String>,
    http: Http,
    streams: u64,
    commands: mpsc::UnboundedReceiver<Command>,
    attempt: usize,
    kill_all: bool,
}

/// A subscription, and the number of its stream in the history.
pub(super) struct Connected {
    pub number: u64,
    wire: WireScheduler,
}

impl Scheduler {
    async fn run(mut self) {
        loop {
            let mut connected = match self.subscribe().await {
                Ok(connected) => connected,
                Err(_) => {
                    tokio::time::sleep(RETRY).await;
                    continue;
                }
            };
            self.address
                .send_replace(Some(connected.wire.address().to_owned()));
            let (reason, away) = self.serve(&mut connected).await;
            self.address.send_replace(None);
            let stream = connected.number;
            let what = What::Closed { stream, reason };
            self.shared.history.note(&self.shared.name, what);
            drop(connected);
            if let Some(away) = away {
                // A new process would have new connections.
                self.http = Http::default();
                tokio::time::sleep(away).await;
            }
        }
    }

    async fn subscribe(&mut self) -> Result<Connected> {
        let address = match &self.home {
            Home::Fixed(address) => address.clone(),
            Home::Any(addresses) => addresses[self.attempt % addresses.len()].clone(),
        };
        self.attempt += 1;
        let (history, name) = (self.shared.history.clone(), self.shared.name.clone());
        let subscribe = calls::subscribe(&name, self.framework.as_deref());
        let again = self.framework.is_some();
        let call = history.invoke(&name, Op::Subscribe { again });
        let stream = self.http.scheduler(&address, PATH, &subscribe).await;
        let end = Ended {
            outcome: if stream.is_ok() {
                Outcome::Ok
            } else {
                Outcome::Unknown
            },
            status: stream.is_ok().then_some(200),
            error: stream
                .as_ref()
                .err()
                .map(|e| format!("{address}: {e:#}"))
                .unwrap_or_default(),
        };
        history.complete(&name, call, &end, None);
        let wire = stream.context("SUBSCRIBE")?;
        self.streams += 1;
        let number = self.streams;
        let opened = What::Opened {
            stream: number,
            address,
        };
        history.note(&name, opened);
        Ok(Connected { number, wire })
    }

    /// Handles a stream until it ends. Returns the reason, and how long to stay disconnected.
    async fn serve(&mut self, connected: &mut Connected) -> (String, Option<Duration>) {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last = Instant::now();
        loop {
            tokio::select! {
                event = timeout_at(last + self.silence, connected.wire.next_json()) => {
                    last = Instant::now();
                    match event {
                        Ok(Ok(Some(event))) => self.take(connected, &event),
                        Ok(Ok(None)) => return ("ended".to_owned(), None),
                        Ok(Err(error)) => return (format!("broke: {error:#}"), None),
                        Err(_) => return ("silent for too long".to_owned(), None),
                    }
                }
                _ = ticks.tick() => self.tick(connected),
                command = self.commands.recv() => match command {
                    Some(Command::Crash(away)) => return ("killed".to_owned(), Some(away)),
                    Some(command) => self.obey(connected, &command),
                    None => return ("the run is over".to_owned(), None),
                },
            }
        }
    }

    fn obey(&mut self, connected: &Connected, command: &Command) {
        match command {
            Command::Stop => self.shared.stopped.store(true, Ordering::Relaxed),
            Command::KillAll => self.kill_all = true,
            Command::LastReconciliation => {
                let tasks = self.shared.book().ask_for_all();
                let fact = crate::history::Fact::Believed { tasks };
                self.shared.history.fact(&self.shared.name, fact);
                self.reconcile(connected, Vec::new());
            }
            Command::Crash(_) => {}
        }
    }

    fn tick(&mut self, connected: &Connected) {
        let Some(framework) = self.framework.clone() else {
            return;
        };
        let kills = self.shared.book().due_kills(self.kill_all);
        for (task, agent) in kills {
            let kill = serde_json::json!({
                "task_id": {"value": task},
                "agent_id": {"value": agent},
            });
            let call = calls::call(&framework, "KILL", "kill", kill);
            self.send(connected, Op::Kill { task }, call, |_| {});
        }
        // Behind a gateway or a member, the scheduler relies on its stream unless an ACCEPT went
        // unanswered.
        let only_doubtful = matches!(self.home, Home::Fixed(_));
        let questions = self.shared.book().due_questions(only_doubtful);
        if !questions.is_empty() {
            self.reconcile(connected, questions);
        }
    }

    /// Reconciles these tasks, or all if none is given.
    pub fn reconcile(&self, connected: &Connected, tasks: Vec<String>) {
        let Some(framework) = &self.framework else {
            return;
        };
        let asked: Vec<Value> = tasks
            .iter()
            .map(|task| serde_json::json!({"task_id": {"value": task}}))
            .collect();
        let reconcile = serde_json::json!({"tasks": asked});
        let call = calls::call(framework, "RECONCILE", "reconcile", reconcile);
        self.send(connected, Op::Reconcile { tasks }, call, |_| {});
    }

    /// Sends a call in the background and records it.
    pub fn send(
        &self,
        connected: &Connected,
        op: Op,
        call: Value,
        then: impl FnOnce(&Ended) + Send + 'static,
    ) {
        let (history, name) = (self.shared.history.clone(), self.shared.name.clone());
        let (http, address) = (self.http.clone(), connected.wire.address().to_owned());
        let stream = connected.wire.stream_id.clone();
        tokio::spawn(async move {
            let number = history.invoke(&name, op);
            let answer = http.call(&address, PATH, Some(&stream), &call).await;
            history.complete(&name, number, &answer.end, None);
            then(&answer.end);
        });
    }
}
