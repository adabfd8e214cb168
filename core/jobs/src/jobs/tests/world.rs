//! A cluster in memory: agents that run tasks, a log, and a leader that can die at any moment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_model::task::is_terminal;
use caprock_model::{DurationMs, Millis, Quantities, Ranges, Resources};
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_proto::mesos::v1::{Offer, TaskInfo, TaskState, TaskStatus};

use crate::cluster::{Host, HostState, Quota};
use crate::job::Agent;
use crate::jobs::{Action, Effects, Jobs, KnownTask, Refusal, Submission};
use crate::view::{Detail, State};
use crate::{JobId, Spec};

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

pub struct World {
    pub now: Millis,
    pub jobs: Jobs,
    pub records: BTreeMap<String, Vec<u8>>,
    /// What the event timeline would show.
    pub changes: Vec<crate::changes::Change>,
    pub agents: BTreeMap<String, Host>,
    pub quota: Quota,
    /// Offers arrive one agent per second instead of together.
    pub staggered: bool,
    /// Unreachable agents.
    pub lost: BTreeSet<String>,
    tasks: BTreeMap<String, Task>,
    /// The unanswered offers, each with its agent.
    pub offers: BTreeMap<String, (String, Resources)>,
    /// Agents whose unused resources are offered to another framework.
    pub withheld: BTreeSet<String>,
    /// The agents that the runner has earmarked.
    pub earmarked: Vec<String>,
    suppressed: bool,
    serial: u64,
    /// Every task that was ever started, with its command.
    pub started: Vec<(String, String)>,
    /// The leader dies after this many calls, and the rest of the step is lost.
    pub dies_after: Option<usize>,
    /// How long a task keeps running after it was killed.
    pub stop_time: DurationMs,
}

pub fn spec(name: &str, command: &str) -> Spec {
    let mut spec = Spec::new(name, command);
    (spec.user, spec.cpus) = ("me".to_owned(), 1.0);
    spec
}

pub fn host(cpus: u32) -> Host {
    Host {
        total: Quantities::parse(&format!("cpus:{cpus};mem:1000000;disk:1000;ports:10")).unwrap(),
        ports: Ranges::new([(100, 109)]),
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
            agents: agents.collect(),
            quota: Quota {
                role: "jobs".to_owned(),
                ..Quota::default()
            },
            staggered: false,
            lost: BTreeSet::new(),
            tasks: BTreeMap::new(),
            offers: BTreeMap::new(),
            withheld: BTreeSet::new(),
            earmarked: Vec::new(),
            suppressed: false,
            serial: 0,
            started: Vec::new(),
            dies_after: None,
            stop_time: DurationMs::ZERO,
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
        let hosts = self.agents.clone().into_iter();
        self.jobs
            .update_hosts(hosts.map(|(id, host)| (id, Some(host))));
        self.jobs.set_quotas([self.quota.clone()]);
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
        (self.suppressed, self.dies_after) = (false, None);
        self.offers.clear();
        self.earmarked.clear();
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
            launched_at: task.launched_at,
            running_since: task.running_since,
            healthy: task.healthy,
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
            self.run_tasks();
            self.jobs.tick(self.now);
            self.apply_effects();
            self.offer();
        }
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
        self.jobs.update_hosts([(agent.to_owned(), None)]);
        let host = self.agents.remove(agent).unwrap();
        self.reconcile();
        host
    }

    /// Makes a task fail.
    pub fn crash(&mut self, task: &str) {
        self.tasks.get_mut(task).unwrap().ends = Some((self.now, TaskState::TaskFailed));
    }

    /// Makes a task succeed, even if it has been asked to stop.
    pub fn finish(&mut self, task: &str) {
        self.tasks.get_mut(task).unwrap().ends = Some((self.now, TaskState::TaskFinished));
    }

    fn run_tasks(&mut self) {
        let mut news = Vec::new();
        for (id, task) in &mut self.tasks {
            if self.lost.contains(&task.agent) || self.agents[&task.agent].silent_since.is_some() {
                continue;
            }
            let before = task.state;
            match (task.state, task.ends) {
                (TaskState::TaskStaging, _) => {
                    task.state = TaskState::TaskRunning;
                    task.running_since = Some(self.now);
                }
                (_, Some((at, end))) if at <= self.now && !is_terminal(task.state) => {
                    task.state = end;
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
                news.push(status);
            }
        }
        for status in news {
            self.jobs.update(self.now, &status);
            self.apply_effects();
        }
    }

    fn used(&self, agent: Option<&str>) -> Resources {
        let tasks = self.tasks.values().filter(|task| !is_terminal(task.state));
        let tasks = tasks.filter(|task| agent.is_none_or(|agent| task.agent == agent));
        let used = tasks.flat_map(|task| {
            let of_executor = task.info.executor.iter().flat_map(|it| &it.resources);
            task.info.resources.iter().chain(of_executor).cloned()
        });
        Resources::from_protos(&used.collect::<Vec<_>>()).unwrap()
    }

    /// Returns the resources of an agent that the runner may use.
    fn share(&self, agent: &str) -> Resources {
        let host = &self.agents[agent];
        let ours = host.total.clone() - &host.foreign;
        let [cpus, mem, disk] = ["cpus", "mem", "disk"].map(|name| ours.get(name));
        let text = format!("cpus:{cpus};mem:{mem};disk:{disk};ports:[100-109]");
        Resources::parse(&text, "*").unwrap() + &host.volumes
    }

    /// Returns an agent's free resources, reduced to what the quota allows as in the allocator.
    fn free(&self, agent: &str) -> Resources {
        let free = &self.share(agent) - &self.used(Some(agent));
        let Some(limit) = self.quota.limits.values().next() else {
            return free;
        };
        let excess = free
            .cpus()
            .minus_clamped(limit.minus_clamped(self.used(None).cpus()));
        &free - &Resources::parse(&format!("cpus:{excess}"), "*").unwrap()
    }

    fn offer(&mut self) {
        if self.suppressed {
            return;
        }
        let is_offered = |(id, host): &(&String, &Host)| {
            !self.lost.contains(*id)
                && !self.withheld.contains(*id)
                && host.state == HostState::Active
                && host.conditions.is_empty()
        };
        let agents = self.agents.iter().filter(is_offered);
        let mut agents: Vec<String> = agents.map(|(id, _)| id.clone()).collect();
        if self.staggered {
            agents = vec![agents.swap_remove((self.now.0 / 1000) as usize % agents.len())];
        }
        let mut offers = Vec::new();
        for agent in agents {
            let held = self.offers.values().filter(|(other, _)| *other == agent);
            let free = held.fold(self.free(&agent), |free, (_, held)| &free - held);
            self.serial += 1;
            let id = format!("o{}", self.serial);
            self.offers
                .insert(id.clone(), (agent.clone(), free.clone()));
            offers.push(Offer {
                id: id.into(),
                hostname: agent.clone(),
                agent_id: agent.into(),
                resources: free.to_protos(),
                ..Offer::default()
            });
        }
        self.jobs.offers(self.now, offers);
        self.apply_effects();
    }

    pub fn apply_effects(&mut self) {
        let Effects { records, calls } = self.jobs.take_effects();
        let stored = &|key: &str| self.records.get(key).map(Vec::as_slice);
        let changes = crate::changes::Write {
            records: &records,
            stored,
        }
        .changes();
        self.changes.extend(changes.into_iter().map(|it| it.2));
        for record in records {
            match record.value.is_empty() {
                true => self.records.remove(&record.key),
                false => self.records.insert(record.key, record.value),
            };
        }
        for call in calls {
            if self.dies_after == Some(0) {
                return self.elect();
            }
            self.dies_after = self.dies_after.map(|calls| calls - 1);
            self.serve(call);
        }
    }

    fn serve(&mut self, call: Call) {
        match call.r#type() {
            call::Type::Accept => self.accept(call.accept.unwrap()),
            call::Type::Decline => {
                for offer in call.decline.unwrap().offer_ids {
                    assert!(self.offers.remove(&offer.value).is_some(), "answered twice");
                }
            }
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
            call::Type::Request => {
                let requests = call.request.unwrap().requests.into_iter();
                self.earmarked = requests.map(|it| it.agent_id.unwrap().value).collect();
            }
            call::Type::Suppress => self.suppressed = true,
            call::Type::Revive | call::Type::UpdateFramework => self.suppressed = false,
            other => panic!("{other:?}"),
        }
    }

    fn accept(&mut self, accept: call::Accept) {
        let mut agent = String::new();
        for id in &accept.offer_ids {
            (agent, _) = self.offers.remove(&id.value).expect("an open offer");
        }
        for create in accept.operations.iter().flat_map(|it| &it.create) {
            let volumes = Resources::from_protos(&create.volumes).unwrap();
            let host = self.agent(&agent);
            host.total -= &volumes.counts();
            host.volumes += &volumes;
        }
        let launches = accept.operations.into_iter().flat_map(|operation| {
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
            let (how, seconds) = command.split_once(' ').unwrap();
            let state = match how {
                "ok" | "sick" => TaskState::TaskFinished,
                _ => TaskState::TaskFailed,
            };
            let takes = DurationMs::from_secs(seconds.parse().unwrap());
            let task = Task {
                agent: agent.clone(),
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
        let (total, used) = (self.share(&agent), self.used(Some(&agent)));
        assert!(
            total.contains(&used),
            "{agent} is overfull: {used} of {total}"
        );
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
