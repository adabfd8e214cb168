//! A cluster in memory: agents that run tasks, a log, and a leader that can die at any moment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_allocator::{Holder, Quota, RoleUsage};
use caprock_jobs::JobId;
use caprock_jobs::changes::{Change, JobChange};
use caprock_jobs::spec::{Span, Spec};
use caprock_jobs::timeline::{Agent, Cause};
use caprock_jobs::view::{Detail, State};
use caprock_leader::{
    AgentState, InstancePlaces, JobCall, Offered, ResourceClaim, Stock, Supply, Window,
};
use caprock_model::exit::{Consumption, ExitReport};
use caprock_model::job_task::JobTaskId;
use caprock_model::task::is_terminal;
use caprock_model::{DurationMs, Millis, Name, Quantities, Resources, Scalar};
use caprock_proto::caprock::session::{LaunchProblem, MissingFeature};
use caprock_proto::mesos::v1::offer::Operation;
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{AgentInfo, TaskInfo, TaskState, TaskStatus};

use crate::runner::{Action, Effects, Jobs, KnownTask, Refusal, Submission};

/// A task as the master has it. Its command is `ok`, `fail` or `sick` (never healthy), followed by
/// its run time in seconds.
#[derive(Clone, Debug)]
struct Task {
    info: Arc<TaskInfo>,
    agent: String,
    state: TaskState,
    message: String,
    launched_at: Millis,
    running_since: Option<Millis>,
    ends: Option<(Millis, TaskState)>,
    /// The number of the status that is not acknowledged.
    unacknowledged: Option<u64>,
    killed: bool,
    healthy: Option<bool>,
}

/// An agent. Its volumes are part of its disk.
#[derive(Clone, Debug, Default)]
pub struct Host {
    pub total: Resources,
    /// What other frameworks use.
    pub foreign: Quantities,
    pub volumes: Resources,
    pub attributes: BTreeMap<String, String>,
    pub state: AgentState,
    pub is_drain_postponed: bool,
    pub is_legacy: bool,
    pub conditions: Vec<String>,
    pub launch_problems: Vec<LaunchProblem>,
    pub missing_features: Vec<MissingFeature>,
    pub silent_since: Option<Millis>,
    pub maintenance: Option<Window>,
    pub fails_launches: bool,
}

#[derive(Clone)]
pub struct World {
    pub now: Millis,
    pub jobs: Jobs,
    pub records: BTreeMap<String, Vec<u8>>,
    /// What the event timeline would show.
    pub changes: Vec<Change>,
    /// The events about tasks that were stopped on purpose, which are not among `changes`.
    pub stops: Vec<(usize, Cause)>,
    pub agents: BTreeMap<String, Host>,
    /// The limits of the role `jobs`.
    pub limits: BTreeMap<Name, Scalar>,
    /// Unreachable agents.
    pub lost: BTreeSet<String>,
    tasks: BTreeMap<String, Task>,
    /// Agents whose unused resources are offered to a framework that keeps its offers.
    pub withheld: BTreeSet<String>,
    /// The agents on which the runner keeps amounts from frameworks.
    pub booked: Vec<String>,
    /// The supply that the runner was given last.
    supply: Supply,
    instance_places: InstancePlaces,
    serial: u64,
    /// Every task that was ever started, with its command.
    pub started: Vec<(String, String)>,
    /// The leader dies after this many launches and calls, and the rest of the step is lost.
    pub dies_after: Option<usize>,
    /// How long a task keeps running after it was killed.
    pub stop_time: DurationMs,
    /// The end of each task that has ended, and how long it has held its resources.
    pub ended: BTreeMap<String, (Millis, DurationMs)>,
}

pub fn spec(name: &str, command: &str) -> Spec {
    let mut spec = Spec::new(name, command);
    (spec.user, spec.cpus) = ("me".to_owned(), 1.0);
    // Most scenarios have time limits of seconds, which the default would outweigh.
    spec.stop_grace = Some(Span::secs(3));
    spec
}

pub fn host(cpus: u32) -> Host {
    let text = format!("cpus:{cpus};mem:1000000;disk:1000;ports:[100-109]");
    Host {
        total: Resources::parse(&text, "*").unwrap(),
        ..Host::default()
    }
}

impl World {
    /// Creates agents `a1`, `a2`, ... with these numbers of CPUs, and ten ports each.
    pub fn new(agents: &[u32]) -> Self {
        let agents = (1..)
            .zip(agents)
            .map(|(n, cpus)| (format!("a{n}"), host(*cpus)));
        let mut world = Self {
            now: Millis(1_020_000),
            jobs: Jobs::default(),
            records: BTreeMap::new(),
            changes: Vec::new(),
            stops: Vec::new(),
            agents: agents.collect(),
            limits: BTreeMap::new(),
            lost: BTreeSet::new(),
            tasks: BTreeMap::new(),
            withheld: BTreeSet::new(),
            booked: Vec::new(),
            supply: Supply::default(),
            instance_places: InstancePlaces::default(),
            serial: 0,
            started: Vec::new(),
            dies_after: None,
            stop_time: DurationMs::ZERO,
            ended: BTreeMap::new(),
        };
        world.elect();
        world
    }

    pub fn submit(&mut self, name: &str, command: &str, change: impl FnOnce(&mut Spec)) -> JobId {
        let mut spec = spec(name, command);
        change(&mut spec);
        self.submit_all(vec![spec]).unwrap()[0]
    }

    pub fn submit_all(&mut self, specs: Vec<Spec>) -> Result<Vec<JobId>, Refusal> {
        let submission = Submission {
            specs,
            ..Submission::default()
        };
        let ids = self.jobs.submit(self.now, submission);
        self.apply_effects();
        ids
    }

    pub fn act(&mut self, id: JobId, action: Action) -> Result<JobId, Refusal> {
        let affected = self.jobs.act(self.now, id, action, "");
        self.apply_effects();
        affected
    }

    pub fn agent(&mut self, id: &str) -> &mut Host {
        self.agents.get_mut(id).unwrap()
    }

    pub fn reason(&self, id: JobId) -> String {
        self.detail(id).summary.reason
    }

    /// Returns the tasks of a job that are running, pass their check, and are not being killed.
    pub fn serving(&self, name: &str) -> Vec<&TaskInfo> {
        let serves = |task: &&Task| {
            task.info.name == name
                && task.state == TaskState::TaskRunning
                && task.healthy != Some(false)
                && !task.killed
        };
        self.tasks
            .values()
            .filter(serves)
            .map(|task| &*task.info)
            .collect()
    }

    /// Returns the tasks that are not terminal, each with whether it has been killed.
    pub fn processes(&self) -> Vec<(Arc<TaskInfo>, bool)> {
        let alive = self.tasks.values().filter(|task| !is_terminal(task.state));
        alive
            .map(|task| (Arc::clone(&task.info), task.killed))
            .collect()
    }

    /// Returns the agents of these tasks, sorted.
    pub fn places(&self, name: &str) -> Vec<String> {
        let tasks = self.serving(name).into_iter();
        let mut agents: Vec<String> = tasks.map(|task| task.agent_id.value.clone()).collect();
        agents.sort();
        agents
    }

    pub fn commands(&self, name: &str) -> Vec<&str> {
        let tasks = self.serving(name).into_iter();
        tasks
            .map(|task| task.command.as_ref().unwrap().value())
            .collect()
    }

    fn describe_agents(&mut self) {
        self.supply = self.current_supply();
        self.jobs.set_supply(Arc::new(self.supply.clone()));
        let silent = self
            .agents
            .iter()
            .filter_map(|(id, it)| Some((id.into(), it.silent_since?)));
        self.jobs.set_silence(silent.collect());
    }

    fn current_supply(&self) -> Supply {
        let mut supply = Supply {
            roles: Default::default(),
            kept: Default::default(),
            total: Quantities::new(),
            free: Quantities::new(),
            ..self.supply.clone()
        };
        for id in self
            .supply
            .agents
            .keys()
            .filter(|id| !self.agents.contains_key(id.as_str()))
        {
            supply.set_stock(id, None);
        }
        let quota = Some(Quota {
            limits: self.limits.clone(),
            ..Quota::default()
        });
        supply.roles.insert_mut(
            "jobs".into(),
            RoleUsage {
                quota,
                ..RoleUsage::default()
            },
        );
        // No share of the jobs is lower than that of this role.
        let weight = f64::MAX;
        supply.roles.insert_mut(
            "other".into(),
            RoleUsage {
                weight,
                ..RoleUsage::default()
            },
        );
        for (id, host) in &self.agents {
            let stock = self.stock(id, host);
            supply.total += &stock.total.quantities();
            if stock.is_offerable {
                supply.free += &stock.vacancy.unused.charged();
            }
            supply.set_stock(&id.into(), Some(stock));
            supply.change(id, &self.used(id), Holder::Jobs, true);
            supply.keep(&id.into(), &self.instance_places, |instance| {
                self.used_by(id, |it| {
                    JobTaskId::parse(it).is_some_and(|it| (it.job, it.index) == instance)
                })
            });
            if self.withheld.contains(id) {
                let resources = supply.agents[id.as_str()]
                    .vacancy
                    .unused
                    .allocated_to("other");
                supply.change(id, &resources, Holder::Offer, true);
                let (offer, role) = (id.into(), "other".into());
                let stock = supply.agents.get_mut(id.as_str()).unwrap();
                stock.offers.push(Offered {
                    id: offer,
                    role,
                    resources,
                });
            }
        }
        supply
    }

    fn stock(&self, id: &str, host: &Host) -> Stock {
        let attributes = host
            .attributes
            .iter()
            .map(|(name, value)| format!("{name}:{value}"));
        let attributes = attributes.collect::<Vec<_>>().join(";");
        let info = AgentInfo {
            hostname: host
                .attributes
                .get("hostname")
                .map_or(id, |it| it)
                .to_owned(),
            attributes: caprock_model::attribute::parse(&attributes).unwrap(),
            ..AgentInfo::default()
        };
        let plain = |text: String| Resources::parse(&text, "*").unwrap();
        let total = &host.total - &plain(format!("disk:{}", host.volumes.disk())) + &host.volumes;
        let mut stock = Stock::idle(info, &format!("{id}:5051"), total);
        stock.vacancy.unused -= plain(format!("cpus:{}", host.foreign.get("cpus")));
        Stock {
            state: host.state,
            maintenance: host.maintenance,
            is_drain_postponed: host.is_drain_postponed,
            is_legacy: host.is_legacy,
            conditions: host.conditions.clone(),
            launch_problems: host.launch_problems.clone(),
            missing_features: host.missing_features.clone(),
            is_shared: !host.foreign.is_empty(),
            is_offerable: !self.lost.contains(id)
                && host.state == AgentState::Active
                && host.conditions.is_empty(),
            ..stock
        }
    }

    pub fn detail(&self, id: JobId) -> Detail {
        self.jobs.detail(&id.to_string()).unwrap()
    }

    pub fn state(&self, id: JobId) -> State {
        self.detail(id).summary.state
    }

    /// Returns the tasks that are running on any agent.
    pub fn lives(&self) -> Vec<&String> {
        let live = self
            .tasks
            .iter()
            .filter(|(_, task)| !is_terminal(task.state));
        live.map(|(id, _)| id).collect()
    }

    /// Returns how many tasks of a job were started.
    pub fn starts(&self, name: &str) -> usize {
        let own = |(id, _): &&(String, String)| id.split('.').next() == Some(name);
        self.started.iter().filter(own).count()
    }

    /// Fails over to a leader that starts from the log and the registry.
    pub fn elect(&mut self) {
        self.restore();
        self.describe_agents();
        self.jobs.subscribed();
        self.dies_after = None;
        self.booked.clear();
        self.reconcile();
        for task in self.tasks.values_mut() {
            // Agents resend unacknowledged updates to the new leader.
            if task.unacknowledged.is_some() {
                task.unacknowledged = Some(0);
            }
        }
    }

    /// Starts a new runner that has not subscribed, and so knows no tasks.
    pub fn restore(&mut self) {
        self.instance_places = InstancePlaces::default();
        let records = self.records.iter();
        let records = records.map(|(key, value)| (key.as_str(), value.as_slice()));
        self.jobs = Jobs::restore(self.now, records).unwrap();
    }

    pub fn reconcile(&mut self) {
        let known = |task: &Task| KnownTask {
            info: Arc::clone(&task.info),
            agent: Agent {
                id: task.agent.clone(),
                address: String::new(),
            },
            state: match self.lost.contains(&task.agent) && !is_terminal(task.state) {
                true => TaskState::TaskUnreachable,
                false if task.killed && !is_terminal(task.state) => TaskState::TaskKilling,
                false => task.state,
            },
            message: task.message.clone(),
            exit: exit_of(task.state),
            cause: Cause::reported(&status("", "", task.state, None, "")),
            ended_at: self.ended.get(&task.info.task_id.value).map(|it| it.0),
            launched_at: task.launched_at,
            running_since: task.running_since,
            has_lost_launch: false,
            healthy: task.healthy,
            reported_at: task.running_since,
        };
        let tasks = self.tasks.values().map(known).collect();
        self.jobs.reconcile(self.now, tasks);
        self.apply_effects();
    }

    /// Advances the clock in steps of one second.
    pub fn run(&mut self, seconds: usize) {
        for _ in 0..seconds {
            self.now += DurationMs::from_secs(1);
            self.describe_agents();
            for status in self.run_tasks() {
                self.jobs.update(self.now, &status);
                self.apply_effects();
            }
            self.step();
            // The runner takes another step at once if it has only added a role.
            self.step();
        }
    }

    /// Lets the tasks run while no runner receives their updates, and then elects a leader.
    pub fn run_without_leader(&mut self, seconds: usize) {
        for _ in 0..seconds {
            self.now += DurationMs::from_secs(1);
            self.run_tasks();
        }
        self.elect();
    }

    /// Returns how long all tasks together have held their resources.
    pub fn time_held(&self) -> DurationMs {
        let running = self.tasks.values().filter(|task| !is_terminal(task.state));
        let running = running.map(|task| self.now - task.launched_at);
        let all = running.chain(self.ended.values().map(|it| it.1));
        all.fold(DurationMs::ZERO, |sum, it| sum + it)
    }

    /// Lets the runner take one step.
    pub fn step(&mut self) {
        self.describe_agents();
        self.jobs.tick(self.now);
        self.apply_effects();
    }

    pub fn run_until_over(&mut self, id: JobId) {
        for _ in 0..10_000 {
            if self.state(id).is_finished() {
                return;
            }
            self.run(1);
        }
        panic!("job {id} does not end: {:?}", self.detail(id));
    }

    /// Marks an agent unreachable.
    pub fn lose(&mut self, agent: &str) {
        self.lost.insert(agent.to_owned());
        let here = self
            .tasks
            .values()
            .filter(|task| task.agent == agent && !is_terminal(task.state));
        let ids: Vec<String> = here.map(|task| task.info.task_id.value.clone()).collect();
        for id in ids {
            let status = status(&id, agent, TaskState::TaskUnreachable, None, "");
            self.jobs.update(self.now, &status);
        }
        self.apply_effects();
    }

    /// Removes an agent with its tasks, and returns it.
    pub fn remove(&mut self, agent: &str) -> Host {
        self.tasks.retain(|_, task| task.agent != agent);
        let host = self.agents.remove(agent).unwrap();
        self.describe_agents();
        self.reconcile();
        host
    }

    /// Changes a task as if another release had launched it.
    pub fn rewrite_task(&mut self, id: &str, change: impl FnOnce(&mut TaskInfo)) {
        let mut task = self.tasks.remove(id).unwrap();
        change(Arc::make_mut(&mut task.info));
        self.tasks.insert(task.info.task_id.value.clone(), task);
    }

    /// Repeats the state of a task with a message.
    pub fn report(&mut self, id: &str, message: &str) {
        let task = self.tasks.get_mut(id).unwrap();
        message.clone_into(&mut task.message);
        let status = status(id, &task.agent, task.state, None, message);
        self.jobs.update(self.now, &status);
        self.apply_effects();
    }

    /// Makes a task fail.
    pub fn crash(&mut self, task: &str) {
        self.tasks.get_mut(task).unwrap().ends = Some((self.now, TaskState::TaskFailed));
    }

    /// Makes a task succeed, even if it has been asked to stop.
    pub fn finish(&mut self, task: &str) {
        self.tasks.get_mut(task).unwrap().ends = Some((self.now, TaskState::TaskFinished));
    }

    /// Advances the tasks, and returns their updates instead of delivering them.
    pub fn run_tasks(&mut self) -> Vec<TaskStatus> {
        let mut news = Vec::new();
        for (id, task) in &mut self.tasks {
            if self.lost.contains(&task.agent) || self.agents[&task.agent].silent_since.is_some() {
                continue;
            }
            let before = task.state;
            match (task.state, task.ends) {
                (TaskState::TaskStaging, _) if self.agents[&task.agent].fails_launches => {
                    task.state = TaskState::TaskFailed;
                }
                (TaskState::TaskStaging, _) => {
                    task.state = TaskState::TaskRunning;
                    task.running_since = Some(self.now);
                }
                (_, Some((at, end))) if at <= self.now && !is_terminal(task.state) => {
                    task.state = end;
                    self.ended
                        .insert(id.clone(), (self.now, self.now - task.launched_at));
                    task.message = format!("ended with {}", end.as_str_name());
                }
                _ => {}
            }
            if task.state != before {
                self.serial += 1;
                task.unacknowledged = Some(self.serial);
            }
            if task.state != before || task.unacknowledged == Some(0) {
                self.serial += 1;
                task.unacknowledged = Some(self.serial);
                let uuid = Some(self.serial);
                let mut status = status(id, &task.agent, task.state, uuid, &task.message);
                status.healthy = task.healthy.filter(|_| !is_terminal(task.state));
                match self.agents[&task.agent].fails_launches {
                    true => status.set_reason(Reason::ContainerLaunchFailed),
                    false => exit_of(task.state).write(&mut status),
                }
                news.push(status);
            }
        }
        news
    }

    fn used(&self, agent: &str) -> Resources {
        self.used_by(agent, |_| true)
    }

    fn used_by(&self, agent: &str, has_id: impl Fn(&str) -> bool) -> Resources {
        let tasks = self.tasks.values().filter(|task| !is_terminal(task.state));
        let tasks = tasks.filter(|task| task.agent == agent && has_id(&task.info.task_id.value));
        tasks.fold(Resources::new(), |sum, it| {
            sum + &crate::task::resources_of(&it.info)
        })
    }

    pub fn apply_effects(&mut self) {
        let Effects {
            records,
            changes,
            claims,
            calls,
        } = self.jobs.take_effects();
        assert_eq!(self.jobs.check_invariants(), Ok(()));
        for JobChange { change, .. } in changes {
            match change {
                Change::Stopped { tasks, cause } => {
                    self.stops.push((tasks, cause));
                }
                other => self.changes.push(other),
            }
        }
        for record in records {
            match record.value.is_empty() {
                true => self.records.remove(&record.key),
                false => self.records.insert(record.key, record.value),
            };
        }
        for call in calls {
            if !self.survives() {
                return self.elect();
            }
            self.serve(call);
        }
        for call in claims {
            match call {
                JobCall::Claim(claim) if self.launch(claim.clone()) => {}
                JobCall::Claim(_) => return self.elect(),
                JobCall::Ping(_) | JobCall::Extend(_) => {}
                JobCall::MoveVolume(moved) => {
                    let used = self.used(moved.agent.as_str()).unallocated();
                    assert!(
                        !used
                            .iter()
                            .any(|it| it.persistence_id() == moved.from.persistence_id())
                    );
                    let volumes = &mut self.agent(moved.agent.as_str()).volumes;
                    volumes.remove(&moved.from);
                    volumes.insert(&moved.to);
                }
                JobCall::Keep(places) => self.instance_places = places,
                JobCall::Demand(it) => {
                    self.booked = it.booked.keys().map(|id| id.to_string()).collect();
                }
            }
        }
    }

    /// Counts one log entry, and returns whether the leader lives to write it.
    fn survives(&mut self) -> bool {
        let survives = self.dies_after != Some(0);
        self.dies_after = self.dies_after.map(|calls| calls.saturating_sub(1));
        survives
    }

    /// Launches a claim, agent by agent. Returns whether the leader has survived that.
    fn launch(&mut self, claim: ResourceClaim) -> bool {
        for (agent, _) in self.current_supply().judge(&claim).unwrap() {
            assert!(claim.takes_any_offer, "{claim:?}");
            self.withheld.remove(agent.as_str());
        }
        for (agent, share) in claim.shares {
            if !self.survives() {
                return false;
            }
            self.accept(agent.as_str(), share.operations);
        }
        true
    }

    fn serve(&mut self, call: Call) {
        match call.r#type() {
            call::Type::Acknowledge => {
                let acknowledge = call.acknowledge.unwrap();
                let uuid = String::from_utf8(acknowledge.uuid.to_vec()).unwrap();
                if let Some(task) = self.tasks.get_mut(&acknowledge.task_id.value)
                    && task.unacknowledged == uuid.parse().ok()
                {
                    task.unacknowledged = None;
                    if is_terminal(task.state) {
                        self.tasks.remove(&acknowledge.task_id.value);
                    }
                }
            }
            call::Type::Kill => {
                let id = call.kill.unwrap().task_id.value;
                if let Some(task) = self.tasks.get_mut(&id)
                    && !is_terminal(task.state)
                    && !task.killed
                {
                    task.ends = Some((self.now + self.stop_time, TaskState::TaskKilled));
                    task.killed = true;
                }
            }
            call::Type::UpdateFramework => {}
            other => panic!("{other:?}"),
        }
    }

    fn accept(&mut self, agent: &str, operations: Vec<Operation>) {
        for create in operations.iter().flat_map(|it| &it.create) {
            let volumes = Resources::from_protos(&create.volumes).unwrap();
            self.agent(agent).volumes += volumes.unallocated();
        }
        let launches = operations.into_iter().flat_map(|operation| {
            let grouped = operation.launch_group.unwrap_or_default().task_group.tasks;
            operation
                .launch
                .unwrap_or_default()
                .task_infos
                .into_iter()
                .chain(grouped)
        });
        for info in launches {
            let id = info.task_id.value.clone();
            let command = info
                .command
                .as_ref()
                .and_then(|command| command.value.clone())
                .unwrap();
            // The command of a script is quoted at the end of its prologue.
            let own = command.trim_end_matches('\'').rsplit('\'').next().unwrap();
            let (how, seconds) = own.split_once(' ').unwrap();
            let state = match how {
                "ok" | "sick" => TaskState::TaskFinished,
                _ => TaskState::TaskFailed,
            };
            let takes = DurationMs::from_secs(seconds.parse().unwrap());
            let task = Task {
                agent: agent.to_owned(),
                state: TaskState::TaskStaging,
                message: String::new(),
                launched_at: self.now,
                running_since: None,
                ends: Some((self.now + takes, state)),
                unacknowledged: None,
                killed: false,
                healthy: info.health_check.is_some().then_some(how != "sick"),
                info: Arc::new(info),
            };
            assert!(
                self.tasks.insert(id.clone(), task).is_none()
                    && self.started.iter().all(|(earlier, _)| *earlier != id),
                "{id} is launched twice"
            );
            self.started.push((id, command));
        }
        let total = self.stock(agent, &self.agents[agent]).vacancy.unused;
        let used = self.used(agent).unallocated();
        assert!(
            total.contains(&used),
            "{agent} is overfull: {used} of {total}"
        );
    }
}

/// Returns the report of a task, each of which uses one CPU second.
fn exit_of(state: TaskState) -> ExitReport {
    let used = Consumption {
        cpu_ms: is_terminal(state).then_some(1000),
        ..Consumption::default()
    };
    ExitReport {
        used,
        ..ExitReport::default()
    }
}

fn status(id: &str, agent: &str, state: TaskState, uuid: Option<u64>, message: &str) -> TaskStatus {
    TaskStatus {
        task_id: id.into(),
        state: state as i32,
        agent_id: Some(agent.into()),
        uuid: uuid.map(|uuid| uuid.to_string().into_bytes().into()),
        message: Some(message.to_owned()),
        ..TaskStatus::default()
    }
}
