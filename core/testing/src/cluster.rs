//! The job runner, a leader and agents, connected by a network without delays or faults.
//!
//! The command of a task is its run time in seconds. Tasks ignore their stop signal, so each one
//! uses its whole grace period.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Deref;
use std::sync::Arc;

use caprock_agent_core::{self as agent, Signal};
use caprock_job_runner::quarantine;
use caprock_job_runner::session::{self, Intervals, Session};
use caprock_job_runner::{Jobs, Submission};
use caprock_jobs::view::quarantine::{Item, Restart};
use caprock_jobs::{JobId, Spec};
use caprock_leader::{
    AgentSessionId, Caller, Config, Effect, Input, LeaderView, Reply, RequestId, SessionId,
};
use caprock_model::lending::Lending;
use caprock_model::{ContainerId, DurationMs, Millis, Quantities, Resources};
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{AcknowledgeTask, JobRecord, WriteJobs};
use caprock_proto::caprock::session::{from_agent, from_master};
use caprock_proto::mesos::v1::quota::QuotaConfig;
use caprock_proto::mesos::v1::scheduler::Event;
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{TaskStatus, master, value};
use caprock_registry::{REVISION, Registry};

use crate::agent::{LINK, standing};
use crate::leader::{caller, first_entry};
use crate::{AgentRig, LeaderRig};

/// No ping is due within a run, so that the clock can skip the quiet periods.
const NEVER: DurationMs = DurationMs::from_secs(365 * 24 * 3600);

/// The process of a task.
#[derive(Debug, Clone)]
pub struct Process {
    pub task: String,
    pub agent: usize,
    pub cpus: f64,
    pub is_revocable: bool,
    pub started_at: Millis,
    pub ends_at: Millis,
    /// Whether it was asked to stop.
    pub is_stopped: bool,
}

/// A whole cluster with one clock.
#[derive(Debug)]
pub struct ClusterRig {
    pub leader: LeaderRig,
    pub agents: Vec<AgentRig>,
    pub runner: Session,
    /// Every process that has started, in that order.
    pub processes: Vec<Process>,
    /// The events for all frameworks except the job runner.
    pub events: Vec<Arc<Event>>,
    /// When a process last started, was signalled or exited.
    pub changed_at: Millis,
    /// The agents that do not receive pings.
    pub deaf: BTreeSet<usize>,
    /// The agents that do not connect to a new leader until [`ClusterRig::rejoin`].
    pub late: BTreeSet<usize>,
    epoch: u64,
    term: u64,
    stream: Option<SessionId>,
    records: BTreeMap<String, Vec<u8>>,
    /// The position in `processes` of each running one.
    running: BTreeMap<ContainerId, usize>,
    exits: BTreeSet<(Millis, ContainerId)>,
    timers: BTreeSet<(Millis, usize)>,
}

impl session::Cluster for LeaderRig {
    fn registry(&self) -> impl Deref<Target = Registry> {
        &self.registry
    }

    fn view(&self) -> impl Deref<Target = LeaderView> {
        Box::new(self.leader.view())
    }

    fn common_revision(&self) -> u32 {
        REVISION
    }

    fn is_restored(&self) -> bool {
        self.registry.quarantine().is_some()
    }
}

fn config() -> Config {
    Config {
        agent_ping_timeout: NEVER,
        ..Config::default()
    }
}

fn runner(now: Millis, records: &BTreeMap<String, Vec<u8>>) -> Session {
    let records = records.iter().filter(|(_, value)| !value.is_empty());
    let mut jobs = Jobs::restore(now, records.map(|(key, it)| (key.as_str(), &it[..]))).unwrap();
    jobs.configure("user", None);
    Session::new(now, jobs, Intervals::default())
}

impl ClusterRig {
    /// Creates a cluster with one agent for each list of resources.
    pub fn new(agents: &[&str], lending: &Lending) -> Self {
        let leader = LeaderRig::with(config());
        let agents = (1..).zip(agents).map(|(number, resources)| {
            let mut config = crate::agent::config();
            config.info.hostname = format!("host{number}");
            config.address = format!("host{number}:5051");
            config.info.resources = Resources::parse(resources, "*").unwrap().to_protos();
            (config.lending, config.master_silence) = (lending.clone(), NEVER);
            AgentRig::seeded(config, number)
        });
        let mut rig = Self {
            runner: runner(leader.now, &BTreeMap::new()),
            changed_at: leader.now,
            leader,
            agents: agents.collect(),
            processes: Vec::new(),
            events: Vec::new(),
            deaf: BTreeSet::new(),
            late: BTreeSet::new(),
            epoch: 1,
            term: 1,
            stream: None,
            records: BTreeMap::new(),
            running: BTreeMap::new(),
            exits: BTreeSet::new(),
            timers: BTreeSet::new(),
        };
        rig.connect();
        rig
    }

    pub fn now(&self) -> Millis {
        self.leader.now
    }

    /// Replaces the leader and its job runner.
    pub fn fail_over(&mut self) {
        self.leader.elect();
        (self.term, self.stream) = (self.term + 1, None);
        self.runner = runner(self.now(), &self.records);
        self.runner.jobs.begin_epoch(self.epoch);
        self.connect();
    }

    fn connect(&mut self) {
        for agent in 0..self.agents.len() {
            self.on_agent(agent, |it| it.step(agent::Input::LinkDown(LINK)));
            if !self.late.contains(&agent) {
                self.rejoin(agent);
            }
        }
        self.run(0.1);
    }

    /// Connects an agent to the leader.
    pub fn rejoin(&mut self, agent: usize) {
        let term = self.term;
        self.late.remove(&agent);
        self.on_agent(agent, |it| it.step(agent::Input::LinkUp(LINK)));
        self.on_agent(agent, |it| it.master(LINK, term, standing(true)));
    }

    /// Returns the replicated state, with the records of the job runner.
    pub fn snapshot(&self) -> Registry {
        let mut registry = self.leader.registry.clone();
        let record = |(key, value): (&String, &Vec<u8>)| JobRecord {
            key: key.clone(),
            value: value.clone().into(),
        };
        let records = self.records.iter().map(record).collect();
        let entry = caprock_registry::entry(
            self.now(),
            Command::WriteJobs(WriteJobs {
                records,
                ..WriteJobs::default()
            }),
        );
        registry.apply(registry.applied(), &entry).unwrap();
        registry
    }

    /// Replaces the leader by one that starts from a snapshot.
    pub fn restore(&mut self, snapshot: &Registry, restart: Restart) {
        let (mut registry, lost_to) = (snapshot.clone(), self.leader.registry.applied());
        quarantine::begin(&mut registry, restart);
        let mut registry = Registry::restore(registry.chunks()).unwrap();
        registry.apply(lost_to + 1, &first_entry()).unwrap();
        let records = registry.job_records();
        self.records = records.map(|(key, it)| (key.into(), it.to_vec())).collect();
        self.leader.restart(registry, config());
        self.epoch += 1;
        self.fail_over();
    }

    /// Returns what waits for an operator.
    pub fn quarantined(&self) -> Vec<Item> {
        quarantine::list(&self.snapshot())
    }

    /// Makes a request to the job runner.
    pub fn request<T>(&mut self, request: impl FnOnce(&mut Jobs, Millis) -> T) -> T {
        let mut results = (self.runner).step(self.leader.now, &self.leader, [request], []);
        self.apply_runner_effects();
        self.deliver();
        results.remove(0)
    }

    /// Sets the guarantee of a role, such as `cpus:2`.
    pub fn guarantee(&mut self, role: &str, amounts: &str) {
        self.set_quota(role, amounts, "");
    }

    pub fn set_quota(&mut self, role: &str, guarantees: &str, limits: &str) {
        let [guarantees, limits] = [guarantees, limits].map(|text| {
            let amounts = Quantities::parse(text).unwrap();
            amounts
                .iter()
                .map(|(name, it)| (name.to_string(), value::Scalar { value: it.to_f64() }))
                .collect()
        });
        let config = QuotaConfig {
            role: role.to_owned(),
            guarantees,
            limits,
        };
        let call = master::Call {
            r#type: Some(master::call::Type::UpdateQuota as i32),
            update_quota: Some(master::call::UpdateQuota {
                force: None,
                mask: None,
                quota_configs: vec![config],
            }),
            ..master::Call::default()
        };
        assert_eq!(self.leader.operate(None, call), Reply::Ok);
        self.deliver();
    }

    pub fn submit(&mut self, spec: Spec) -> JobId {
        let submission = Submission {
            specs: vec![spec],
            ..Submission::default()
        };
        self.request(|jobs, now| jobs.submit(now, submission).unwrap()[0])
    }

    /// Returns the keys of the job runner's stored records.
    pub fn record_keys(&self) -> impl Iterator<Item = &str> {
        let stored = self.records.iter().filter(|(_, value)| !value.is_empty());
        stored.map(|(key, _)| key.as_str())
    }

    /// Returns the processes that are running.
    pub fn running(&self) -> impl Iterator<Item = &Process> {
        self.running.values().map(|at| &self.processes[*at])
    }

    /// Gives the health checks of all running processes this result.
    pub fn check_health(&mut self, is_healthy: bool) {
        for (container, at) in self.running.clone() {
            let status = TaskStatus {
                reason: Some(Reason::TaskHealthCheckStatusUpdated.into()),
                healthy: Some(is_healthy),
                ..TaskStatus::default()
            };
            let result = agent::Input::CheckResult { container, status };
            self.on_agent(self.processes[at].agent, |it| it.step(result));
        }
    }

    /// Returns when the next process exits by itself.
    pub fn next_exit(&self) -> Option<Millis> {
        self.exits.first().map(|(at, _)| *at)
    }

    pub fn run(&mut self, seconds: f64) {
        self.run_until(self.now() + DurationMs((seconds * 1000.0) as i64));
    }

    /// Advances the clock, and fires every timer on time.
    pub fn run_until(&mut self, end: Millis) {
        self.deliver();
        while self.now() < end {
            let times = [
                self.leader.wakes.first().map(|(at, _)| *at),
                self.timers.first().map(|(at, _)| *at),
                self.next_exit(),
                Some(self.runner.next_step(self.now(), &self.leader)),
            ];
            let next = times.into_iter().flatten().fold(end, Millis::min);
            self.skip_to(next.max(self.now() + DurationMs(1)));
        }
    }

    /// Sets the clock, and fires each overdue timer once.
    pub fn skip_to(&mut self, now: Millis) {
        self.leader.now = now;
        while self.next_exit().is_some_and(|at| at <= now) {
            let (_, container) = self.exits.pop_first().unwrap();
            let process = &self.processes[self.running.remove(&container).unwrap()];
            let (agent, ran_for) = (process.agent, now.since(process.started_at));
            self.changed_at = now;
            self.on_agent(agent, |it| it.exited_after(&container, 0, Some(ran_for)));
        }
        while self.timers.first().is_some_and(|(at, _)| *at <= now) {
            let (_, agent) = self.timers.pop_first().unwrap();
            self.on_agent(agent, |it| it.advance(0));
        }
        self.leader.pass(0);
        self.deliver();
        if self.runner.next_step(now, &self.leader) <= now {
            self.step_runner(Vec::new());
            self.deliver();
        }
    }

    /// Passes the leader's messages on until none is left.
    fn deliver(&mut self) {
        while !self.leader.effects.is_empty() {
            let (mut events, mut is_woken) = (Vec::new(), false);
            for effect in self.leader.take() {
                match effect {
                    Effect::ToAgent { session, message } => {
                        self.deliver_to_agent(session, *message);
                    }
                    Effect::Event { session, event } if Some(session) == self.stream => {
                        events.push(event);
                    }
                    Effect::Event { event, .. } => self.events.push(event),
                    Effect::WakeJobRunner => is_woken = true,
                    _ => {}
                }
            }
            if is_woken || !events.is_empty() {
                self.step_runner(events);
            }
        }
    }

    fn step_runner(&mut self, events: Vec<Arc<Event>>) {
        let now = self.now();
        if let Some(subscribe) = self.runner.subscription_due(now, &self.leader) {
            let runner = Caller {
                is_job_runner: true,
                ..Caller::default()
            };
            self.stream = Some(self.leader.subscribe_by(runner, subscribe).session);
            self.runner.subscribed(now, &self.leader);
        }
        self.runner
            .step(now, &self.leader, None::<fn(&mut Jobs, Millis)>, events);
        self.apply_runner_effects();
        if self.runner.reconcile_if_due(now, &self.leader) {
            self.apply_runner_effects();
        }
    }

    fn apply_runner_effects(&mut self) {
        let effects = self.runner.take_effects();
        if !effects.records.is_empty() {
            self.complete_tasks(effects.acknowledged());
        }
        self.records
            .extend(effects.records.into_iter().map(|it| (it.key, it.value)));
        let stream = self.stream;
        let runner = || Caller {
            is_job_runner: true,
            ..caller(stream.unwrap())
        };
        for call in effects.calls {
            let request = self.leader.send_call(runner(), call);
            let reply = self.leader.reply_to(request);
            assert!(matches!(reply, Reply::Accepted | Reply::Ok), "{reply:?}");
        }
        for call in effects.claims {
            let (request, tasks) = (RequestId(self.leader.fresh()), session::task_ids(&call));
            self.leader.step(Input::Jobs {
                request,
                caller: runner(),
                framework: self.runner.jobs.framework_id().into(),
                call,
            });
            let reply = self.await_reply(request);
            assert!(
                matches!(reply, Reply::Accepted | Reply::Conflict(_)),
                "{reply:?}"
            );
            self.runner.answered(self.leader.now, &tasks, &reply);
        }
        if self.leader.is_checked {
            assert_eq!(self.runner.jobs.check_invariants(), Ok(()));
        }
    }

    /// Applies the acknowledgements of a write. Its records stay in this rig until a snapshot.
    fn complete_tasks(&mut self, acknowledged: Vec<AcknowledgeTask>) {
        if acknowledged.is_empty() {
            return;
        }
        let write = WriteJobs {
            acknowledged,
            ..WriteJobs::default()
        };
        let entry = caprock_registry::entry(self.now(), Command::WriteJobs(write));
        let registry = &mut self.leader.registry;
        registry.apply(registry.applied() + 1, &entry).unwrap();
    }

    /// Delivers the pings for which the leader holds a claim. If an agent is deaf, the leader's
    /// clock advances to its timeout.
    fn await_reply(&mut self, wanted: RequestId) -> Reply {
        let is_answered = |rig: &Self| {
            let mut effects = rig.leader.effects.iter();
            effects.any(|it| matches!(it, Effect::Reply { request, .. } if *request == wanted))
        };
        if !is_answered(self) {
            for effect in self.leader.take() {
                match effect {
                    Effect::ToAgent { session, message }
                        if matches!(*message, from_master::Message::Ping(_)) =>
                    {
                        self.deliver_to_agent(session, *message);
                    }
                    other => self.leader.effects.push(other),
                }
            }
        }
        let deadline = self.now() + DurationMs::from_secs(1);
        while !is_answered(self) && self.now() < deadline {
            self.leader.pass(10);
        }
        self.leader.reply_to(wanted)
    }

    fn deliver_to_agent(&mut self, session: AgentSessionId, message: from_master::Message) {
        let (agent, term) = (session.0 as usize, self.term);
        if !(self.deaf.contains(&agent) && matches!(message, from_master::Message::Ping(_))) {
            self.on_agent(agent, |it| it.master(LINK, term, message));
        }
    }

    /// Steps an agent, and carries out its effects.
    fn on_agent(&mut self, agent: usize, step: impl FnOnce(&mut AgentRig) -> agent::Effects) {
        let (now, session) = (self.now(), AgentSessionId(agent as u64));
        self.agents[agent].now = now;
        let mut effects = VecDeque::from(step(&mut self.agents[agent]));
        while let Some(effect) = effects.pop_front() {
            match effect {
                agent::Effect::ToMaster { message, .. } => self.leader.step(match *message {
                    from_agent::Message::Hello(hello) => Input::AgentConnected { session, hello },
                    message => Input::AgentMessage { session, message },
                }),
                agent::Effect::Launch(spec) => {
                    self.start(agent, &spec);
                    effects.extend(self.agents[agent].started(&spec.container));
                }
                agent::Effect::Signal { container, signal } => self.signal(container, signal),
                agent::Effect::TendVolume(work) => {
                    let done = agent::Input::VolumeTended(work, agent::VolumeOutcome::Done);
                    effects.extend(self.agents[agent].step(done));
                }
                agent::Effect::Wake { at, .. } => self.timers.extend([(at, agent)]),
                _ => {}
            }
        }
    }

    fn start(&mut self, agent: usize, spec: &agent::LaunchSpec) {
        let seconds: f64 = spec.command.value().parse().unwrap();
        let ends_at = self.now() + DurationMs((seconds * 1000.0) as i64);
        self.changed_at = self.now();
        self.running
            .insert(spec.container.clone(), self.processes.len());
        self.exits.insert((ends_at, spec.container.clone()));
        self.processes.push(Process {
            task: spec.task_id.clone().unwrap_or_default(),
            agent,
            cpus: spec.resources.requests["cpus"],
            is_revocable: spec.resources.is_revocable,
            started_at: self.now(),
            ends_at,
            is_stopped: false,
        });
    }

    fn signal(&mut self, container: ContainerId, signal: Signal) {
        let Some(at) = self.running.get(&container) else {
            return;
        };
        let process = &mut self.processes[*at];
        (process.is_stopped, self.changed_at) = (true, self.leader.now);
        if signal == Signal::Kill {
            self.exits.remove(&(process.ends_at, container.clone()));
            process.ends_at = self.leader.now;
            self.exits.insert((process.ends_at, container));
        }
    }
}
