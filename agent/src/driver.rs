//! The event loop that owns the agent's state machine. Each turn takes the pending inputs, steps
//! the state machine for each, writes all checkpoints with one sync, and only then performs the
//! effects, except those of [`take_early`]. Work that may block on the disk runs on a dedicated
//! thread. The rest runs on the runtime with the connections, so the inputs from one read form one
//! turn, and a turn's messages leave in one write.

mod journal;
mod watchdog;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use caprock_agent_core::conditions::{Finding, Kind, Reading};
use caprock_agent_core::effect::{refuse_unrecorded, take_early};
use caprock_agent_core::recovery::Recovered;
use caprock_agent_core::{Agent, Effect, Effects, Input, Moment, Signal};
use caprock_model::Millis;
use caprock_process::{pauses, supervise};
use caprock_proto::caprock::session::from_agent;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use self::journal::Journal;
use self::watchdog::Watchdog;
use crate::checkpoint_store::CheckpointStore;
use crate::checks::Checks;
use crate::connections::Connections;
use crate::containerizer::Containerizer;
use crate::inbox::{Inbox, Message};
use crate::links::Links;
use crate::timers::Timers;

/// The maximum number of steps per turn, which bounds how long an effect waits for other steps.
const BATCH_MAX: usize = 256;

/// The timeout for the final messages to the masters when the agent exits.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The state machine and the components that perform its effects.
#[derive(Debug)]
pub struct Driver {
    pub agent: Agent,
    pub store: CheckpointStore,
    pub containerizer: Containerizer,
    pub inbox: Inbox,
    pub messages: mpsc::Receiver<Message>,
    /// Masters to connect to.
    pub masters: mpsc::UnboundedSender<Vec<String>>,
}

/// The reason why the loop stopped.
#[derive(Debug, PartialEq, Eq)]
pub enum Ended {
    /// The agent received SIGTERM. Its containers keep running.
    Stopped,
    /// The state machine asked to exit, possibly with an error message.
    Exit(Option<String>),
}

struct Loop {
    agent: Agent,
    journal: Journal,
    watchdog: Watchdog,
    containerizer: Containerizer,
    messages: mpsc::Receiver<Message>,
    masters: mpsc::UnboundedSender<Vec<String>>,
    connections: Connections,
    links: Links,
    checks: Checks,
    timers: Timers,
    now: Millis,
    /// The effects to perform at the end of the turn, once the preceding steps are durable.
    effects: Effects,
    /// The inputs that the last commit has left for the next turn.
    answers: Vec<Input>,
}

impl Driver {
    /// Starts the loop on its thread. `restored` is its first step.
    pub fn spawn(self, restored: Recovered) -> std::io::Result<std::thread::JoinHandle<Ended>> {
        let handle = Handle::current();
        let checks = Checks::new(self.containerizer.clone(), self.inbox.clone());
        let connections = Connections::new(self.inbox);
        let watchdog = Watchdog::default();
        handle.spawn(supervise::essential("watchdog", watchdog.clone().run()));
        let turns = Loop {
            agent: self.agent,
            journal: Journal::new(self.store),
            watchdog,
            containerizer: self.containerizer,
            messages: self.messages,
            masters: self.masters,
            connections,
            links: Links::default(),
            checks,
            timers: Timers::default(),
            now: pauses::running(),
            effects: Effects::new(),
            answers: Vec::new(),
        };
        std::thread::Builder::new()
            .name("agent-driver".into())
            .spawn(move || handle.block_on(Box::new(turns).run(restored)))
    }
}

impl Loop {
    async fn run(mut self: Box<Self>, restored: Recovered) -> Ended {
        self.read_clock();
        self.step(Input::Start(restored));
        self.agent.flush(&mut self.effects);
        loop {
            self.watchdog.begin();
            let ended = self.commit();
            if self.watchdog.end() {
                let work_dir = self.containerizer.settings().work_dir.to_string_lossy();
                let stall = bad(Kind::DiskUnresponsive, &work_dir, watchdog::STALLED);
                self.answers.push(Input::Measured(vec![stall]));
            }
            if let Some(ended) = ended {
                self.send();
                self.flush_and_close_links().await;
                return ended;
            }
            self = match tokio::spawn(self.turn()).await {
                Ok(Some(turned)) => turned,
                Ok(None) => return Ended::Stopped,
                Err(error) => return Ended::Exit(Some(format!("the driver failed: {error}"))),
            };
        }
    }

    /// Runs from one commit to the next. Returns `None` if the agent must stop.
    async fn turn(mut self: Box<Self>) -> Option<Box<Self>> {
        self.send();
        let mut batch = Vec::new();
        if self.answers.is_empty() {
            self.receive(&mut batch).await;
        }
        self.read_clock();
        for answer in std::mem::take(&mut self.answers) {
            self.step(answer);
        }
        let mut readers = Vec::new();
        for message in batch {
            match message {
                Message::Stop => return None,
                Message::View(reader) => readers.push(reader),
                other => self.take(other),
            }
        }
        self.fire_timers();
        self.agent.flush(&mut self.effects);
        if !readers.is_empty() {
            let view = Arc::new(self.agent.view());
            for reader in readers {
                // The reader may have gone away.
                let _ = reader.send(Arc::clone(&view));
            }
        }
        Some(self)
    }

    /// Sends the messages that `commit` left unsent.
    fn send(&mut self) {
        for effect in std::mem::take(&mut self.effects) {
            self.carry_out(effect);
        }
    }

    /// Waits for messages or for the next timer.
    async fn receive(&mut self, batch: &mut Vec<Message>) {
        let wait_ms = self
            .timers
            .next()
            .map(|at| (at - pauses::running()).0.max(0));
        let received = self.messages.recv_many(batch, BATCH_MAX);
        match wait_ms.and_then(|ms| u64::try_from(ms).ok()) {
            None => drop(received.await),
            // Timing out is the normal case, and waking late is harmless.
            Some(ms) => drop(tokio::time::timeout(Duration::from_millis(ms), received).await),
        }
    }

    /// Reads the running time for the next steps.
    fn read_clock(&mut self) {
        let reading = pauses::read();
        self.agent.set_paused(reading.paused);
        self.now = reading.running();
    }

    fn take(&mut self, message: Message) {
        match message {
            Message::Input(mut input) => {
                match (input.as_mut(), self.journal.failure()) {
                    (Input::ConnectionClosed(connection), _) => {
                        self.connections.forget(*connection);
                    }
                    // The directory may accept a small file, and the store still fail.
                    (Input::Measured(readings), Some(cause)) => {
                        readings.retain(|it| it.kind != Kind::WorkDirReadOnly);
                        readings.push(bad(Kind::WorkDirReadOnly, "", cause));
                    }
                    _ => {}
                }
                self.step(*input);
            }
            Message::LinkUp { link, outbox } => {
                self.watchdog.link_up(link, &outbox);
                self.links.up(link, outbox);
                self.step(Input::LinkUp(link));
            }
            Message::LinkDown(link) => {
                self.links.down(link);
                self.step(Input::LinkDown(link));
            }
            Message::Call(pending) => {
                let input = self.connections.admit(*pending);
                self.step(input);
            }
            Message::Read(read) => read.0(&self.agent),
            Message::View(_) | Message::Stop => {}
        }
    }

    fn fire_timers(&mut self) {
        while let Some(key) = self.timers.pop_due(self.now) {
            self.step(Input::Timer(key));
        }
    }

    fn step(&mut self, input: Input) {
        let moment = Moment {
            now: self.now,
            entropy: rand::random(),
        };
        self.agent.take(moment, input);
    }

    /// Writes the checkpoints, then performs all effects except sending messages.
    fn commit(&mut self) -> Option<Ended> {
        let mut effects = std::mem::take(&mut self.effects);
        let is_synced = matches!(effects.first(), Some(Effect::Checkpoint(writes))
            if writes.iter().any(|write| write.outlasts_power));
        let mut early = match is_synced {
            true => take_early(&mut effects),
            false => Effects::new(),
        };
        let mut writes = Vec::new();
        let mut rest = Vec::with_capacity(effects.len());
        for effect in effects {
            match effect {
                Effect::Checkpoint(changes) => writes.extend(changes),
                other => rest.push(other),
            }
        }
        let send_early = || {
            for effect in early.drain(..) {
                if let Effect::ToMaster { link, message } = effect {
                    self.links.send(link, message);
                }
            }
        };
        let has_failed = self.journal.failure().is_some();
        if let Err(error) = self.journal.write(writes, send_early) {
            return Some(Ended::Exit(Some(error.to_string())));
        }
        if let Some(cause) = self.journal.failure() {
            rest.splice(..0, early);
            if !has_failed {
                let reading = bad(Kind::WorkDirReadOnly, "", cause);
                self.answers.push(Input::Measured(vec![reading]));
            }
            self.answers.extend(refuse_unrecorded(&mut rest, cause));
        } else {
            self.effects.extend(early);
        }
        // Only the last resource update for each container is applied.
        let mut latest = BTreeMap::new();
        for (place, effect) in rest.iter().enumerate() {
            if let Effect::UpdateContainer { container, .. } = effect {
                latest.insert(container.clone(), place);
            }
        }
        let mut ended = None;
        for (place, effect) in rest.into_iter().enumerate() {
            match effect {
                Effect::UpdateContainer { container, .. } if latest[&container] != place => {}
                Effect::ToMaster { .. }
                | Effect::Reply { .. }
                | Effect::Event { .. }
                | Effect::Close(_) => self.effects.push(effect),
                Effect::Exit { error } => ended = Some(Ended::Exit(error)),
                effect => self.carry_out(effect),
            }
        }
        ended
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::ToMaster { link, message } => {
                if let from_agent::Message::Health(health) = &*message {
                    self.watchdog.note_health(health);
                }
                self.links.send(link, message);
            }
            // This fails only when the process is exiting.
            Effect::FollowMasters(masters) => drop(self.masters.send(masters)),
            Effect::Reply { request, reply } => self.connections.reply(request, reply),
            Effect::Event { connection, event } => {
                let is_sent = self.connections.event(connection, &event);
                if is_sent && let Some(kill) = &event.kill {
                    self.answers
                        .push(Input::KillSent(connection, (&kill.task_id).into()));
                }
            }
            Effect::Close(connection) => self.connections.forget(connection),
            Effect::Launch(spec) => self.containerizer.launch(*spec),
            Effect::Signal { container, signal } => {
                let signal = match signal {
                    Signal::Warn => return self.containerizer.warn(&container),
                    Signal::Terminate => rustix::process::Signal::TERM,
                    Signal::Kill => rustix::process::Signal::KILL,
                };
                self.containerizer.signal(&container, signal);
            }
            Effect::GiveGrace(container) => self.containerizer.give_grace(&container),
            Effect::StartChecks {
                container,
                check,
                health,
                style,
            } => {
                let (check, health) = (check.map(|it| *it), health.map(|it| *it));
                self.checks.start(container, check, health, style);
            }
            Effect::StopChecks(container) => self.checks.stop(&container),
            Effect::SaveResults(spec) => self.containerizer.save_results(*spec),
            Effect::StopSaving(container) => self.containerizer.stop_saving(&container),
            Effect::CollectSandbox(container) => self.containerizer.collect(&container),
            Effect::Wake { at, key } => self.timers.set(key, at),
            Effect::Log(line) => caprock_process::log_line!(*line),
            Effect::LinkVolumes { container, volumes } => {
                self.containerizer.link_volumes(&container, &volumes);
            }
            Effect::UpdateContainer {
                container,
                resources,
            } => self.containerizer.update(&container, resources),
            Effect::TendVolume(work) => self.containerizer.tend_volume(work),
            Effect::ProbeLaunch(subject) => self.containerizer.probe_launch(subject),
            Effect::FreeDiskSpace { stopped, logs } => {
                self.containerizer.free_disk_space(stopped, logs);
            }
            Effect::DeleteYoungSandboxes => self.containerizer.delete_young_sandboxes(),
            Effect::Checkpoint(_) | Effect::Exit { .. } => {}
        }
    }

    /// Closes the links and waits for their final messages to reach the masters.
    async fn flush_and_close_links(&mut self) {
        let mut open = self.links.close_all();
        let drained = async {
            while open > 0 {
                match self.messages.recv().await {
                    Some(Message::LinkDown(_)) => open -= 1,
                    Some(_) => {}
                    None => return,
                }
            }
        };
        // A master that does not respond in time misses the final message.
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, drained).await;
    }
}

fn bad(kind: Kind, subject: &str, cause: &str) -> Reading {
    Reading {
        kind,
        subject: subject.to_owned(),
        finding: Finding::Bad(cause.to_owned()),
    }
}
