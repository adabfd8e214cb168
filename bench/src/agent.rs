//! A simulated agent, with the real state machine and real sessions to every master, but without
//! processes for its tasks. Each is one Tokio task. It never restarts during a run, so its
//! checkpoints are discarded.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use caprock_agent::inbox::{Inbox, Message};
use caprock_agent::links::Links;
use caprock_agent::master_link;
use caprock_agent::timers::Timers;
use caprock_agent_core::{
    Agent, Config, Effect, Effects, Input, LaunchSpec, LinkId, Moment, Recovered, Signal,
};
use caprock_model::{ContainerId, Millis, Resources};
use caprock_proto::caprock::session::{FromMaster, from_master};
use caprock_proto::mesos::v1::AgentInfo;
use caprock_tls::{Role, Tls};
use rand::RngExt;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::port::Port;
use crate::task;
use crate::world::{World, count};

/// The resources of one agent.
pub const RESOURCES: &str = "cpus:8;mem:8192;disk:65536;ports:[31000-32000]";
/// The number of long-running tasks that fit on an agent alongside the launch load.
pub const TASKS_MAX: usize = 60;

const BATCH_MAX: usize = 64;
/// The raw wait(2) statuses for exit code 0, SIGTERM and SIGKILL.
const EXITED: i32 = 0;
const TERMINATED: i32 = 15;
const KILLED: i32 = 9;

struct Simulated {
    number: usize,
    core: Agent,
    links: Links,
    timers: Timers,
    messages: mpsc::Receiver<Message>,
    world: Arc<World>,
    now: Millis,
    /// The inputs that earlier effects produced and that have not been processed yet.
    pending: VecDeque<Input>,
    effects: Effects,
    /// The task of each simulated running container.
    containers: BTreeMap<ContainerId, String>,
    /// The times at which containers exit by themselves.
    ends: BTreeSet<(Millis, ContainerId)>,
    /// The links on which a message has arrived.
    sessions: BTreeSet<LinkId>,
    attached: Option<LinkId>,
    /// Whether the state machine has asked to exit.
    over: bool,
}

/// Starts agents whose sessions share one connection with each master, and run on the runtime that
/// is given for it. They live until the runtimes end.
pub fn spawn(
    numbers: &[usize],
    masters: &[(Arc<Port>, Handle)],
    tls: &Tls,
    world: &Arc<World>,
) -> anyhow::Result<()> {
    let start = |number: &usize| start(*number, Arc::clone(world));
    let inboxes: Vec<Inbox> = numbers.iter().map(start).collect();
    for (link, (port, runtime)) in (0..).map(LinkId).zip(masters) {
        let _entered = runtime.enter();
        let connector = tls.link(Role::Master);
        if let [alone] = &inboxes[..] {
            tokio::spawn(master_link::run(
                link,
                port.address.clone(),
                connector,
                alone.clone(),
            ));
            continue;
        }
        let channel = connector.lazy_channel(&master_link::endpoint(&port.address)?);
        for inbox in &inboxes {
            let (port, channel, inbox) = (Arc::clone(port), channel.clone(), inbox.clone());
            tokio::spawn(async move {
                let connect = || async {
                    port.open().await;
                    Ok(channel.clone())
                };
                master_link::run_over(link, &port.address, connect, inbox).await;
            });
        }
    }
    Ok(())
}

fn start(number: usize, world: Arc<World>) -> Inbox {
    let (inbox, messages) = Inbox::new();
    let agent = Simulated {
        number,
        core: Agent::new(config(number)),
        links: Links::default(),
        timers: Timers::default(),
        messages,
        world,
        now: clock(),
        pending: VecDeque::new(),
        effects: Effects::new(),
        containers: BTreeMap::new(),
        ends: BTreeSet::new(),
        sessions: BTreeSet::new(),
        attached: None,
        over: false,
    };
    tokio::spawn(agent.run());
    inbox
}

fn config(number: usize) -> Config {
    let resources = Resources::parse(RESOURCES, "*").expect("the text above is right");
    // Nothing connects to this address, but it must still be unique.
    let [_, _, high, low] = u32::try_from(number + 1).unwrap_or(u32::MAX).to_be_bytes();
    let ip = format!("127.77.{high}.{low}");
    let info = AgentInfo {
        hostname: ip.clone(),
        port: Some(5051),
        resources: resources.to_protos(),
        ..AgentInfo::default()
    };
    Config {
        ip: ip.clone(),
        ..Config::new(info, format!("{ip}:5051"), "1.11.0")
    }
}

fn clock() -> Millis {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    Millis(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}

impl Simulated {
    async fn run(mut self) {
        self.step(Input::Start(Recovered::default()));
        let mut batch = Vec::with_capacity(BATCH_MAX);
        while !self.over {
            self.receive(&mut batch).await;
            for message in batch.drain(..) {
                self.take(message);
            }
            while let Some(key) = self.timers.pop_due(self.now) {
                self.step(Input::Timer(key));
            }
            self.end_tasks();
        }
        self.world
            .note(format!("agent {} received a shutdown order", self.number));
    }

    async fn receive(&mut self, batch: &mut Vec<Message>) {
        let end = self.ends.first().map(|(at, _)| *at);
        let next = end.into_iter().chain(self.timers.next()).min();
        let wait_ms = next.map(|at| (at - clock()).0.max(0));
        let received = self.messages.recv_many(batch, BATCH_MAX);
        match wait_ms.and_then(|ms| u64::try_from(ms).ok()) {
            None => drop(received.await),
            // The wait usually ends with the timeout, which is not an error.
            Some(ms) => drop(tokio::time::timeout(Duration::from_millis(ms), received).await),
        }
        self.now = self.now.max(clock());
    }

    fn take(&mut self, message: Message) {
        match message {
            Message::Input(input) => {
                if let Input::Master { link, message } = input.as_ref() {
                    self.handle_message(*link, message);
                }
                self.step(*input);
            }
            Message::LinkUp { link, outbox } => {
                self.links.up(link, outbox);
                self.step(Input::LinkUp(link));
            }
            Message::LinkDown(link) => {
                if self.sessions.remove(&link) {
                    self.world.watch.session_down();
                    count(&self.world.counts.sessions_broken);
                }
                self.detach_from(link);
                self.links.down(link);
                self.step(Input::LinkDown(link));
            }
            // A simulated agent has no executors, readers or operator.
            Message::Call(_) | Message::View(_) | Message::Read(_) | Message::Stop => {}
        }
    }

    /// Reports a master's message to the stopwatch.
    fn handle_message(&mut self, link: LinkId, message: &FromMaster) {
        if self.sessions.insert(link) {
            self.world.watch.session_up();
        }
        match &message.message {
            Some(from_master::Message::Standing(standing)) if standing.is_leader => {
                self.world.watch.leads(message.term);
            }
            Some(from_master::Message::Standing(_)) => self.detach_from(link),
            Some(from_master::Message::Attached(_)) => {
                self.attached = Some(link);
                self.world.watch.attached(self.number, message.term);
            }
            Some(from_master::Message::Refused(refused)) => {
                let reason = &refused.reason;
                self.world
                    .note(format!("agent {} was refused: {reason}", self.number));
            }
            _ => {}
        }
    }

    fn detach_from(&mut self, link: LinkId) {
        if self.attached == Some(link) {
            self.attached = None;
            self.world.watch.detached(self.number);
        }
    }

    fn step(&mut self, input: Input) {
        self.pending.push_back(input);
        while let Some(input) = self.pending.pop_front() {
            let moment = Moment {
                now: self.now,
                entropy: rand::rng().random(),
            };
            let mut effects = std::mem::take(&mut self.effects);
            self.core.step(moment, input, &mut effects);
            for effect in effects.drain(..) {
                self.carry_out(effect);
            }
            self.effects = effects;
        }
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::ToMaster { link, message } => self.links.send(link, message),
            Effect::Wake { at, key } => self.timers.set(key, at),
            Effect::Launch(spec) => self.start(*spec),
            Effect::Signal { container, signal } => {
                let word = match signal {
                    Signal::Warn => return,
                    Signal::Terminate => TERMINATED,
                    Signal::Kill => KILLED,
                };
                self.end(container, word);
            }
            Effect::TendVolume(work) => {
                let done = Input::VolumeTended(work, caprock_agent_core::VolumeOutcome::Done);
                self.pending.push_back(done);
            }
            Effect::Exit { .. } => self.over = true,
            // There are no disks, executors or checks here, and logs from a thousand agents would
            // be too much.
            _ => {}
        }
    }

    fn start(&mut self, spec: LaunchSpec) {
        let container = spec.container;
        let task = spec.task_id.unwrap_or_default();
        if !self.world.ledger.start(&task) {
            self.world.note(format!(
                "{task} was started twice: on agent {}",
                self.number
            ));
        }
        if let Some(span) = task::run_time(&spec.command) {
            self.ends.insert((self.now + span, container.clone()));
        }
        self.containers.insert(container.clone(), task);
        self.pending.push_back(Input::ContainerStarted {
            container,
            pid: 1,
            networks: Vec::new(),
        });
    }

    fn end_tasks(&mut self) {
        while self.ends.first().is_some_and(|(at, _)| *at <= self.now) {
            if let Some((_, container)) = self.ends.pop_first() {
                self.end(container, EXITED);
                self.drain_pending();
            }
        }
    }

    fn end(&mut self, container: ContainerId, word: i32) {
        // A task that was killed early has already exited.
        let Some(task) = self.containers.remove(&container) else {
            return;
        };
        self.world.ledger.end(&task);
        self.pending.push_back(Input::ContainerExited {
            container,
            wait_status: Some(word),
            limitation: None,
            used: Default::default(),
            prologue_failed: false,
        });
    }

    fn drain_pending(&mut self) {
        if let Some(input) = self.pending.pop_front() {
            self.step(input);
        }
    }
}
