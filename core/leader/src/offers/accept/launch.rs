//! The LAUNCH operation. Tasks are validated individually, and valid ones are committed and then
//! sent to the agent.

use std::collections::{BTreeMap, BTreeSet};

use caprock_model::sizes::{self, SHORT_TEXT_BYTES};
use caprock_model::task::state_for;
use caprock_model::{
    AgentId, ExecutorId, FrameworkId, Invalid, Millis, ResourceError, Resources, TaskId, validate,
};
use caprock_proto::caprock::registry::{Launch, entry::Command};
use caprock_proto::mesos::v1::offer::Operation;
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{ExecutorInfo, TaskInfo, TaskState, TaskStatus, health_check};
use caprock_registry::{Outcome, Registry, Rejection};

use super::plan::{AcceptPlan, ExecutorState, NotLaunched, Part};
use super::repeat::{CallKey, dropped};
use crate::call::Admitted;
use crate::context::StepContext;
use crate::faults::{self, Fault};
use crate::input::{ProposalId, RequestId};
use crate::metrics;
use crate::offers::handler::OfferHandler;
use crate::orders;
use crate::proposals::{Doubt, Pending, Verdict};
use crate::tasks::executors::Key;
use crate::tasks::status::MasterStatus;

/// A launch that is waiting to be committed.
#[derive(Debug)]
pub(crate) struct PendingLaunch {
    request: RequestId,
    pub key: Option<CallKey>,
    framework: FrameworkId,
    agent: AgentId,
    tasks: Vec<TaskId>,
    group: bool,
    new_executors: BTreeSet<ExecutorId>,
    /// Executors that earlier pending launches will start.
    coming_executors: BTreeSet<ExecutorId>,
}

impl PendingLaunch {
    /// Returns the executors that this launch starts.
    pub fn new_executors(&self) -> &BTreeSet<ExecutorId> {
        &self.new_executors
    }

    /// Makes this launch start the executors that it needs and that an earlier, failed launch would
    /// have started.
    pub fn inherit(&mut self, executors: &BTreeSet<ExecutorId>) {
        for id in executors {
            if self.coming_executors.remove(id) {
                self.new_executors.insert(id.clone());
            }
        }
    }
}

/// The tasks and executors of all uncommitted launches.
#[derive(Debug, Default)]
pub(crate) struct Launching {
    tasks: BTreeMap<(FrameworkId, TaskId), (ProposalId, AgentId)>,
    executors: BTreeMap<Key, (ProposalId, ExecutorInfo)>,
}

impl Launching {
    /// Returns the agent on which a task is about to be launched.
    pub fn agent_of(&self, framework: &FrameworkId, task: &TaskId) -> Option<&AgentId> {
        let key = (framework.clone(), task.clone());
        self.tasks.get(&key).map(|(_, agent)| agent)
    }

    /// Returns whether this framework has a pending launch.
    pub fn has_any_of(&self, framework: &FrameworkId) -> bool {
        let mut from_first = self.tasks.range((framework.clone(), TaskId::from(""))..);
        from_first
            .next()
            .is_some_and(|((owner, _), _)| owner == framework)
    }

    /// Returns an executor that is about to be started.
    pub fn executor(&self, key: &Key) -> Option<&ExecutorInfo> {
        self.executors.get(key).map(|(_, info)| info)
    }

    /// Returns whether a launch is already in the registry although its result has not arrived.
    pub fn is_applied(&self, proposal: ProposalId, registry: &Registry) -> bool {
        let mut tasks = self
            .tasks
            .iter()
            .filter(|(_, (owner, _))| *owner == proposal);
        tasks.any(|((framework, task), _)| registry.task(framework, task).is_some())
    }

    fn started_by(&self, proposal: ProposalId) -> Vec<(Key, ExecutorInfo)> {
        let own = self
            .executors
            .iter()
            .filter(|(_, (owner, _))| *owner == proposal);
        own.map(|(key, (_, info))| (key.clone(), info.clone()))
            .collect()
    }

    fn add(&mut self, proposal: ProposalId, launch: &PendingLaunch, executors: Vec<ExecutorInfo>) {
        for task in &launch.tasks {
            let key = (launch.framework.clone(), task.clone());
            self.tasks.insert(key, (proposal, launch.agent.clone()));
        }
        for info in executors {
            let id = ExecutorId::from(&info.executor_id);
            let key = (launch.agent.clone(), launch.framework.clone(), id);
            self.executors.insert(key, (proposal, info));
        }
    }

    fn remove(&mut self, proposal: ProposalId, launch: &PendingLaunch) {
        for task in &launch.tasks {
            self.tasks.remove(&(launch.framework.clone(), task.clone()));
        }
        for id in &launch.new_executors {
            let key = (launch.agent.clone(), launch.framework.clone(), id.clone());
            if self
                .executors
                .get(&key)
                .is_some_and(|(owner, _)| *owner == proposal)
            {
                self.executors.remove(&key);
            }
        }
    }
}

impl AcceptPlan<'_> {
    pub fn launch(&mut self, operation: Operation) {
        let with_id = operation.id.is_some();
        let mut tasks = operation.launch.unwrap_or_default().task_infos;
        // Tasks are measured as they were sent, before the master fills in their roles.
        tasks.retain(|task| self.admits_task(task));
        let normalized = tasks
            .iter_mut()
            .try_for_each(|task| self.normalize_task(task));
        let error = match normalized {
            Err(ResourceError(text)) => Some(text),
            Ok(()) if with_id => {
                Some("The `id` field cannot be set on LAUNCH operations".to_owned())
            }
            Ok(()) => None,
        };
        if let Some(text) = error {
            return self.reject(&tasks, Reason::TaskInvalid, &Invalid(text).into());
        }
        if self.parts.last().is_none_or(|part| part.run != self.run) {
            self.parts.push(Part {
                run: self.run,
                ..Part::default()
            });
        }
        for task in tasks {
            if let Err((task, refusal)) = self.launch_one(task) {
                self.reject(&[*task], Reason::TaskInvalid, &refusal);
            }
        }
        if self.parts.last().is_some_and(|part| part.tasks.is_empty()) {
            self.parts.pop();
        }
    }

    fn normalize_task(&self, task: &mut TaskInfo) -> Result<(), ResourceError> {
        self.normalize(&mut task.resources)?;
        if let Some(executor) = &mut task.executor {
            executor
                .framework_id
                .get_or_insert_with(|| self.framework.id.to_proto());
            self.normalize(&mut executor.resources)?;
        }
        infer_health_check(task);
        Ok(())
    }

    fn launch_one(&mut self, task: TaskInfo) -> Result<(), (Box<TaskInfo>, NotLaunched)> {
        match self.judge(&task) {
            Ok((executor_state, consumed)) => {
                let executor = task.executor.clone().zip(executor_state);
                self.take(vec![task], executor, &consumed);
                Ok(())
            }
            Err(refusal) => Err((Box::new(task), refusal)),
        }
    }

    /// Validates a task, and returns its executor's state and the total resources that it needs.
    fn judge(&self, task: &TaskInfo) -> Result<(Option<ExecutorState>, Resources), NotLaunched> {
        self.check_id(task)?;
        self.check_limits(task)?;
        validate::task(task, &self.agent.id)?;
        let mut executor = None;
        if let Some(info) = &task.executor {
            validate::executor_framework_id(info, &self.framework.id)?;
            executor = Some((info, self.executor_state(info)?));
        }
        let required = (self.own_resources(task))
            .and_then(|resources| self.required(resources, executor))
            .map_err(|error| Invalid(format!("Task uses invalid resources: {error}")))?;
        if !required.fits {
            let available = self.remaining.to_string();
            let required = required.resources.to_string();
            let rejection = Rejection::NotEnoughResources {
                required,
                available,
            };
            return Err(NotLaunched {
                text: rejection.to_string(),
                lapsed: self.lapsed,
            });
        }
        Ok((
            executor.map(|(_, executor_state)| executor_state),
            required.resources,
        ))
    }

    pub fn reject(&mut self, tasks: &[TaskInfo], reason: Reason, refusal: &NotLaunched) {
        let NotLaunched { text, lapsed } = refusal;
        let rejections = tasks.iter().map(|task| match lapsed {
            true => dropped(self.now, self.framework, task, text),
            false => rejection(self.now, task, TaskState::TaskError, reason, text),
        });
        self.rejected.extend(rejections);
    }
}

/// Fills in the type of a health check if it was omitted (Mesos: Master::accept).
pub(super) fn infer_health_check(task: &mut TaskInfo) {
    if let Some(check) = &mut task.health_check
        && check.r#type.is_none()
    {
        if check.command.is_some() {
            check.r#type = Some(health_check::Type::Command as i32);
        } else if check.http.is_some() {
            check.r#type = Some(health_check::Type::Http as i32);
        }
    }
}

/// Builds the status of a task that was not launched.
pub(super) fn rejection(
    now: Millis,
    task: &TaskInfo,
    state: TaskState,
    reason: Reason,
    message: &str,
) -> TaskStatus {
    let agent = AgentId::from(&task.agent_id);
    MasterStatus {
        task: &TaskId::from(&task.task_id),
        agent: Some(&agent),
        executor: None,
        state,
        reason,
        message: sizes::truncated(message, SHORT_TEXT_BYTES).into_owned(),
    }
    .at(now)
}

impl OfferHandler<'_> {
    pub(super) fn propose_launch(
        &mut self,
        cx: &mut StepContext<'_>,
        admitted: &Admitted<'_>,
        framework: &FrameworkId,
        agent: &AgentId,
        part: Part,
    ) {
        let proposal = self.proposals.next_id();
        let receipt = admitted.key.as_ref().map(|key| key.part(part.run));
        let consumed = part.consumed.clone();
        let (pending, command) = self.begin_launch(proposal, admitted, (framework, agent), part);
        self.agents
            .peer_or_new(agent)
            .holds
            .insert(proposal, consumed);
        self.proposals.propose_once(
            cx,
            admitted.principal.clone(),
            receipt,
            Command::Launch(command),
            Pending::Launch(Box::new(pending)),
        );
    }

    /// Records that this proposal contains a launch.
    pub(super) fn begin_launch(
        &mut self,
        proposal: ProposalId,
        admitted: &Admitted<'_>,
        whose: (&FrameworkId, &AgentId),
        part: Part,
    ) -> (PendingLaunch, Launch) {
        let (framework, agent) = whose;
        let executors = part.tasks.iter().flat_map(|task| &task.executor);
        let mut of_executors = executors.flat_map(|executor| &executor.resources);
        let borrows = self.agents.lending(agent).is_some()
            && (!part.consumed.revocable().is_empty()
                || of_executors.any(|it| it.revocable.is_some()));
        let Part {
            tasks,
            group,
            new_executors,
            coming_executors,
            ..
        } = part;
        let ids = new_executors
            .iter()
            .map(|executor| ExecutorId::from(&executor.executor_id));
        let pending = PendingLaunch {
            request: admitted.request,
            key: admitted.key.clone(),
            framework: framework.clone(),
            agent: agent.clone(),
            tasks: tasks
                .iter()
                .map(|task| TaskId::from(&task.task_id))
                .collect(),
            group,
            new_executors: ids.collect(),
            coming_executors,
        };
        let command = Launch {
            framework_id: framework.to_string(),
            agent_id: agent.to_string(),
            tasks,
            group,
            new_executors: new_executors.clone(),
            borrows,
        };
        self.launching.add(proposal, &pending, new_executors);
        (pending, command)
    }

    pub(crate) fn launch_applied(
        &mut self,
        cx: &mut StepContext<'_>,
        proposal: ProposalId,
        launch: PendingLaunch,
        verdict: Verdict,
    ) {
        let request = launch.request;
        match verdict {
            Verdict::Applied(outcome) => {
                let (rejected, new_executors) = match outcome {
                    // The registry decides which executors must be started, because another launch
                    // may have failed or an executor may have exited since the proposal.
                    Outcome::Launched {
                        rejected,
                        new_executors,
                    } => (rejected, new_executors.into_iter().collect()),
                    // The launch was already applied under this key, and its rejections were
                    // reported then.
                    _ => (Vec::new(), launch.new_executors.clone()),
                };
                if rejected.len() == launch.tasks.len() {
                    self.release_launch(cx, proposal, &launch);
                } else {
                    self.release(cx, proposal, &launch);
                }
                let refused: BTreeSet<&TaskId> = rejected.iter().map(|(task, _)| task).collect();
                self.launched(cx, &launch, &refused, &new_executors);
                let mut statuses = Vec::new();
                for (task, rejection) in &rejected {
                    statuses.extend(self.explain(cx, &launch, task, rejection));
                }
                self.part_done(cx, request, |pending_accept| {
                    pending_accept.applied = true;
                    pending_accept.rejected.extend(statuses);
                });
            }
            Verdict::Rejected(rejection) => {
                self.release_launch(cx, proposal, &launch);
                let mut statuses = Vec::new();
                for task in &launch.tasks {
                    statuses.extend(self.explain(cx, &launch, task, &rejection));
                }
                self.part_done(cx, request, |pending_accept| {
                    pending_accept.applied = true;
                    pending_accept.rejected.extend(statuses);
                });
            }
            Verdict::NotCommitted => {
                self.release_launch(cx, proposal, &launch);
                let statuses: Vec<TaskStatus> = launch
                    .tasks
                    .iter()
                    .filter_map(|task| self.explain_not_committed(cx, &launch, task))
                    .collect();
                let lied = faults::is(Fault::LoseLaunches);
                self.part_done(cx, request, |pending_accept| match lied {
                    true => pending_accept.applied = true,
                    false => pending_accept.not_committed.extend(statuses),
                });
            }
            Verdict::Unknown => {
                // The resources stay held until the outcome is known.
                self.proposals
                    .doubt(proposal, Doubt::Launch(Box::new(launch)));
                self.part_done(cx, request, |pending_accept| pending_accept.doubtful = true);
            }
        }
    }

    /// Resolves a launch whose result was lost. Returns whether its tasks are in the registry.
    pub(crate) fn resolve_launch(
        &mut self,
        cx: &mut StepContext<'_>,
        proposal: ProposalId,
        launch: &PendingLaunch,
    ) -> bool {
        let registry = cx.registry;
        let applied = |task: &TaskId| registry.task(&launch.framework, task).is_some();
        let is_applied = launch.tasks.iter().any(applied);
        if is_applied {
            self.release(cx, proposal, launch);
            self.launched(cx, launch, &BTreeSet::new(), &launch.new_executors);
        } else {
            self.release_launch(cx, proposal, launch);
        }
        is_applied
    }

    /// Passes the executors of a failed launch to the next pending launch that uses them.
    fn hand_over(&mut self, launch: &PendingLaunch, infos: Vec<(Key, ExecutorInfo)>) {
        for (key, info) in infos {
            let mut later = self.proposals.launches_mut().filter(|(_, later)| {
                later.agent == launch.agent
                    && later.framework == launch.framework
                    && later.coming_executors.contains(&key.2)
            });
            if let Some((proposal, heir)) = later.next() {
                heir.coming_executors.remove(&key.2);
                heir.new_executors.insert(key.2.clone());
                drop(later);
                // Move the executor's resources from the failed launch to this one.
                if let Some(peer) = self.agents.peer_mut(&launch.agent)
                    && let Ok(resources) = Resources::from_protos(&info.resources)
                {
                    *peer.holds.entry(proposal).or_default() += &resources;
                }
                self.launching.executors.insert(key, (proposal, info));
            }
        }
    }

    /// Releases a launch that had no effect.
    fn release_launch(
        &mut self,
        cx: &mut StepContext<'_>,
        proposal: ProposalId,
        launch: &PendingLaunch,
    ) {
        let mut infos = self.launching.started_by(proposal);
        infos.retain(|(key, _)| launch.new_executors.contains(&key.2));
        self.release(cx, proposal, launch);
        self.hand_over(launch, infos);
    }

    fn release(&mut self, cx: &mut StepContext<'_>, proposal: ProposalId, launch: &PendingLaunch) {
        self.launching.remove(proposal, launch);
        if let Some(peer) = self.agents.peer_mut(&launch.agent) {
            peer.holds.remove(&proposal);
        }
        self.allocation.mark_returned(cx, &launch.agent);
    }

    fn launched(
        &mut self,
        cx: &mut StepContext<'_>,
        launch: &PendingLaunch,
        refused: &BTreeSet<&TaskId>,
        new_executors: &BTreeSet<ExecutorId>,
    ) {
        let registry = cx.registry;
        let tasks: Vec<_> = launch
            .tasks
            .iter()
            .filter(|task| !refused.contains(task))
            .filter_map(|task| registry.task(&launch.framework, task))
            .filter(|task| task.agent_id == launch.agent && task.statuses.is_empty())
            .cloned()
            .collect();
        cx.metrics.add(metrics::TASKS_LAUNCHED, tasks.len() as f64);
        orders::launch(cx, self.agents, &launch.agent, &tasks, new_executors);
        // An executor that exited in the meantime is restarted, using resources that may have been
        // offered since.
        if let Some(agent) = registry.agent(&launch.agent) {
            self.make_room(cx, Some(&launch.framework), agent);
        }
    }

    /// Returns the status for a task that the registry rejected, or `None` if its framework was
    /// removed.
    fn explain(
        &self,
        cx: &StepContext<'_>,
        launch: &PendingLaunch,
        task: &TaskId,
        rejection: &Rejection,
    ) -> Option<TaskStatus> {
        let framework = cx.registry.framework(&launch.framework)?;
        let invalid = if launch.group {
            Reason::TaskGroupInvalid
        } else {
            Reason::TaskInvalid
        };
        let (state, reason, message) = match rejection {
            Rejection::UnknownFramework(_) | Rejection::FrameworkRemoved(_) => return None,
            Rejection::UnknownAgent(_)
            | Rejection::AgentUnreachable(_)
            | Rejection::AgentRemoved(_)
            | Rejection::AgentGone(_) => (
                TaskState::TaskDropped,
                Reason::AgentRemoved,
                "Agent removed".to_owned(),
            ),
            Rejection::NotEnoughResources { .. } | Rejection::NotEnoughForGroup { .. } => {
                let text = format!("Task launched with invalid offers: {rejection}");
                (TaskState::TaskDropped, Reason::InvalidOffers, text)
            }
            other => (TaskState::TaskError, invalid, other.to_string()),
        };
        let status = MasterStatus {
            task,
            agent: Some(&launch.agent),
            executor: None,
            state: state_for(framework.capabilities, state),
            reason,
            message,
        };
        Some(status.at(cx.timestamp()))
    }

    fn explain_not_committed(
        &self,
        cx: &StepContext<'_>,
        launch: &PendingLaunch,
        task: &TaskId,
    ) -> Option<TaskStatus> {
        let framework = cx.registry.framework(&launch.framework)?;
        let status = MasterStatus {
            task,
            agent: Some(&launch.agent),
            executor: None,
            state: state_for(framework.capabilities, TaskState::TaskDropped),
            reason: Reason::InvalidOffers,
            message: "The registry could not commit the launch".to_owned(),
        };
        Some(status.at(cx.timestamp()))
    }
}
