//! Plans one ACCEPT: the effects of its operations and the resources that remain.

use std::collections::{BTreeMap, BTreeSet};

use caprock_model::job_task::list;
use caprock_model::sizes::SHORT_TEXT_BYTES;
use caprock_model::{
    ExecutorId, Invalid, Millis, ResourceError, Resources, Role, TaskId, validate,
};
use caprock_proto::mesos::v1::offer::Operation;
use caprock_proto::mesos::v1::{
    ExecutorInfo, Resource, TaskInfo, TaskStatus, resource::AllocationInfo,
};
use caprock_registry::{Agent, Framework, Rejection};
use prost::Message;

use super::launch::Launching;
use super::operations::Failure;
use super::space::Space;
use crate::tasks::executors::Exits;

/// The state of the executor that a launch names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExecutorState {
    /// The executor must be started.
    New,
    /// An earlier launch, which is not in the registry yet, starts the executor.
    Coming,
    Running,
}

/// The resources that a launch needs, and whether the offers contain them.
#[derive(Debug)]
pub(super) struct Required {
    pub resources: Resources,
    pub fits: bool,
}

/// Proposed changes that are not in the registry yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct InFlight<'a> {
    pub launching: &'a Launching,
    pub exits: &'a Exits,
    /// Shared volumes used by the agent's pending launches.
    pub volumes: &'a Resources,
}

/// The reason why a task is not launched.
#[derive(Debug)]
pub(super) struct NotLaunched {
    pub text: String,
    /// The task is valid, but resources offered by a previous leader have since been used.
    pub lapsed: bool,
}

impl From<Invalid> for NotLaunched {
    fn from(Invalid(text): Invalid) -> Self {
        let lapsed = false;
        Self { text, lapsed }
    }
}

/// Launches that go into the log as one entry.
#[derive(Debug, Default)]
pub(crate) struct Part {
    /// The index of the call's operation with which this part begins.
    pub run: usize,
    pub tasks: Vec<TaskInfo>,
    /// Whether the tasks form one group.
    pub group: bool,
    pub new_executors: Vec<ExecutorInfo>,
    /// Executors that pending launches will start.
    pub coming_executors: BTreeSet<ExecutorId>,
    pub consumed: Resources,
}

/// Returns the shared volumes that the launches use, with one copy per use.
pub(super) fn volumes_of(parts: &[Part]) -> Resources {
    let shared = parts.iter().map(|part| part.consumed.shared());
    shared.fold(Resources::new(), |sum, next| sum + &next)
}

/// The state of one ACCEPT between its operations.
#[derive(Debug)]
pub(super) struct AcceptPlan<'a> {
    pub now: Millis,
    pub framework: &'a Framework,
    pub agent: &'a Agent,
    pending: InFlight<'a>,
    role: &'a Role,
    /// The resources available to later operations, in allocated form.
    pub remaining: Resources,
    /// Whether the offers contained more when they were made.
    pub lapsed: bool,
    /// The index of the current operation, or of the first in a run of consecutive launches.
    pub run: usize,
    pub parts: Vec<Part>,
    /// Conversions, each with the number of parts before it.
    pub operations: Vec<(usize, Operation)>,
    /// The agent's total resources after the conversions, in unallocated form.
    pub total: Resources,
    pub rejected: Vec<TaskStatus>,
    pub failed: Vec<Failure>,
    pub space: Space,
    /// Tasks and executors of earlier operations.
    task_ids: BTreeSet<TaskId>,
    executors: BTreeMap<ExecutorId, ExecutorInfo>,
    /// The lists for which an earlier task has taken resources.
    lists: BTreeSet<TaskId>,
}

impl<'a> AcceptPlan<'a> {
    pub fn new(
        now: Millis,
        framework: &'a Framework,
        agent: &'a Agent,
        pending: InFlight<'a>,
        role: &'a Role,
        remaining: Resources,
    ) -> Self {
        Self {
            now,
            framework,
            agent,
            pending,
            role,
            remaining,
            lapsed: false,
            run: 0,
            parts: Vec::new(),
            operations: Vec::new(),
            total: agent.total.clone(),
            rejected: Vec::new(),
            failed: Vec::new(),
            space: Space::default(),
            task_ids: BTreeSet::new(),
            executors: BTreeMap::new(),
            lists: BTreeSet::new(),
        }
    }

    /// Returns the role of the offers.
    pub fn role(&self) -> &Role {
        self.role
    }

    /// Converts resources to the internal format, which uses `reservations[]` and defaults to the
    /// offer's role.
    pub fn normalize(&self, resources: &mut Vec<Resource>) -> Result<(), ResourceError> {
        for resource in resources.iter_mut() {
            if resource.allocation_info.is_none() {
                let role = Some(self.role.to_string());
                resource.allocation_info = Some(AllocationInfo { role });
            }
        }
        let parsed = Resources::from_protos(resources)?;
        *resources = parsed.to_protos();
        Ok(())
    }

    /// Checks that a task's ID is not used in the log, in a pending launch or earlier in this call.
    pub fn check_id(&self, task: &TaskInfo) -> Result<(), Invalid> {
        validate::id(&task.task_id.value)?;
        let id = TaskId::from(&task.task_id);
        let taken = self.framework.tasks.contains_key(&id)
            || self.task_ids.contains(&id)
            || self
                .pending
                .launching
                .agent_of(&self.framework.id, &id)
                .is_some();
        if taken {
            return Err(Invalid(Rejection::DuplicateTask(id).to_string()));
        }
        if self.framework.unreachable_tasks.contains_key(&id) {
            return Err(Invalid(Rejection::UnreachableTask(id).to_string()));
        }
        Ok(())
    }

    pub fn check_limits(&self, task: &TaskInfo) -> Result<(), Invalid> {
        if task.limits.is_empty() || self.agent.capabilities.task_resource_limits {
            return Ok(());
        }
        Err("Agent is not capable of handling task resource limits".into())
    }

    /// Returns the executor's state. If it is running or starting, its info must match.
    pub fn executor_state(&self, executor: &ExecutorInfo) -> Result<ExecutorState, Invalid> {
        let id = ExecutorId::from(&executor.executor_id);
        let key = (self.agent.id.clone(), self.framework.id.clone(), id);
        let id = &key.2;
        let running = self
            .agent
            .executor(&self.framework.id, id)
            .map(|known| &*known.info);
        let running = running.filter(|_| !self.pending.exits.has_ended(&key));
        let own = || {
            self.executors
                .get(id)
                .map(|known| (known, ExecutorState::Coming))
        };
        let coming = || {
            self.pending
                .launching
                .executor(&key)
                .map(|known| (known, ExecutorState::Coming))
        };
        let found = running
            .map(|known| (known, ExecutorState::Running))
            .or_else(own)
            .or_else(coming);
        let Some((known, executor_state)) = found else {
            return Ok(ExecutorState::New);
        };
        if validate::executors_equal(known, executor) {
            return Ok(executor_state);
        }
        // The text is built for each task, so it must not repeat a large executor.
        if known.encoded_len() > SHORT_TEXT_BYTES {
            return Err(Invalid(Rejection::ExecutorMismatch(id.clone()).to_string()));
        }
        Err(Invalid(format!(
            "ExecutorInfo is not compatible with existing ExecutorInfo with same ExecutorID.\n\
             ------------------------------------------------------------\n\
             Existing ExecutorInfo:\n{known:?}\n\
             ------------------------------------------------------------\n\
             ExecutorInfo:\n{executor:?}\n\
             ------------------------------------------------------------\n"
        )))
    }

    fn list_of(&self, task: &TaskInfo) -> Option<TaskId> {
        let first = list::named_by(task.labels.as_ref());
        (first.filter(|_| self.framework.is_job_runner)).map(TaskId::from)
    }

    /// Returns the resources that a task needs in addition to those of its list.
    pub fn own_resources(&self, task: &TaskInfo) -> Result<Resources, ResourceError> {
        match self.list_of(task) {
            Some(first) if self.lists.contains(&first) => Ok(Resources::new()),
            _ => Resources::from_protos(&task.resources),
        }
    }

    /// Returns the resources that a launch needs: those of its tasks and of any new executor.
    pub fn required(
        &self,
        tasks: Resources,
        executor: Option<(&ExecutorInfo, ExecutorState)>,
    ) -> Result<Required, ResourceError> {
        let mut resources = tasks;
        if let Some((info, ExecutorState::New)) = executor {
            resources += &Resources::from_protos(&info.resources)?;
        }
        let fits = self.remaining.suffice_for(&resources);
        Ok(Required { resources, fits })
    }

    /// Returns the agent's used resources in unallocated form, including pending launches and those
    /// in this call.
    pub fn used(&self) -> Resources {
        let coming = self.pending.volumes + &volumes_of(&self.parts);
        &self.agent.used.unallocated() + &coming.unallocated()
    }

    /// Adds a valid task, or the tasks of a valid group, to the last part.
    pub fn take(
        &mut self,
        tasks: Vec<TaskInfo>,
        executor: Option<(ExecutorInfo, ExecutorState)>,
        consumed: &Resources,
    ) {
        self.remaining = self.remaining.left_by(consumed);
        let list = tasks.first().and_then(|task| self.list_of(task));
        self.lists.extend(list);
        self.task_ids
            .extend(tasks.iter().map(|task| TaskId::from(&task.task_id)));
        let Some(part) = self.parts.last_mut() else {
            return;
        };
        part.tasks.extend(tasks);
        part.consumed += consumed;
        let Some((info, executor_state)) = executor else {
            return;
        };
        let id = ExecutorId::from(&info.executor_id);
        match executor_state {
            ExecutorState::Running => {}
            ExecutorState::Coming => {
                if !part.new_executors.iter().any(|own| id == own.executor_id) {
                    part.coming_executors.insert(id);
                }
            }
            ExecutorState::New => {
                self.executors.insert(id, info.clone());
                part.new_executors.push(info);
            }
        }
    }
}
