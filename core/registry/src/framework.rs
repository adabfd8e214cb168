//! The record of a framework: its roles, offer settings and tasks.

use std::collections::BTreeSet;
use std::sync::Arc;

use caprock_model::{
    AgentId, Capabilities, ExecutorId, FrameworkId, Millis, Quantities, Role, TaskId, job_runner,
    roles_of,
};
use caprock_proto::Protobuf;
use caprock_proto::caprock::registry::FrameworkRecord;
use caprock_proto::mesos::v1::FrameworkInfo;
use caprock_proto::mesos::v1::scheduler::OfferConstraints;

use crate::outcome::Rejection;
use crate::{Attempts, History, Map, Set, Task, TaskSummary};

/// Number of scheduler instances that are remembered for each framework.
pub(crate) const SCHEDULERS_MAX: usize = 16;

/// The label with the time at which a framework got its name. Only the leader sets it.
pub const NAMED_AT_LABEL: &str = "caprock_named_at";

/// A framework, subscribed, disconnected or completed.
#[derive(Clone, Debug)]
pub struct Framework {
    pub id: FrameworkId,
    /// The framework's info, including its ID.
    pub info: Arc<FrameworkInfo>,
    pub roles: BTreeSet<Role>,
    pub capabilities: Capabilities,
    /// Whether it is the job runner, whose tasks belong to the owners of their jobs.
    pub is_job_runner: bool,
    /// The idempotency key of the call that created the framework, by which retries find it. It is
    /// empty if the call had none.
    pub first_key: Arc<str>,
    /// The scheduler instances that subscribed most recently, the current one last.
    pub scheduler_ids: Arc<[String]>,
    pub attempts: Attempts,
    /// The roles for which offers are suppressed.
    pub suppressed: BTreeSet<Role>,
    pub constraints: Option<Arc<OfferConstraints>>,
    /// False while the framework is disconnected or known only from agent reports.
    pub subscribed: bool,
    /// When the framework is removed unless it resubscribes. It is `None` while the framework is
    /// subscribed or known only from agent reports.
    pub deadline: Option<Millis>,
    /// Whether its scheduler ended the last stream itself, and has not subscribed since.
    pub has_left: bool,
    pub registered_at: Millis,
    pub reregistered_at: Option<Millis>,
    /// When it was removed.
    pub unregistered_at: Option<Millis>,
    /// Active tasks and unacknowledged terminal tasks.
    pub tasks: Map<TaskId, Arc<Task>>,
    /// The summary of `tasks`.
    pub summary: TaskSummary,
    /// A bounded set of tasks on unreachable agents.
    pub unreachable_tasks: Map<TaskId, Arc<Task>>,
    /// A bounded history of terminal tasks that were acknowledged or needed no acknowledgement.
    pub completed_tasks: History<Arc<Task>>,
    /// The size of `completed_tasks`.
    pub(crate) completed_bytes: usize,
    /// See [`Framework::vacated_bytes`]. It is not stored, and may differ between members.
    pub(crate) vacated: usize,
    /// Its custom and default executors.
    pub executors: Set<(AgentId, ExecutorId)>,
    /// The resources used by its non-terminal tasks and its executors, by allocation role. Roles
    /// that use nothing are omitted.
    pub used: Map<Role, Quantities>,
    /// The part of `used` that counts against quota, which excludes reserved and revocable
    /// resources.
    pub charged: Map<Role, Quantities>,
    /// The unreachable tasks in eviction order, by the time their agents became unreachable.
    pub(crate) unreachable_order: Set<(Millis, TaskId)>,
}

/// The settings that a scheduler sends for its framework.
#[derive(Debug)]
pub(crate) struct Subscription<'a> {
    pub info: &'a Option<FrameworkInfo>,
    pub suppressed_roles: &'a [String],
    pub offer_constraints: &'a Option<OfferConstraints>,
}

impl Subscription<'_> {
    /// Returns the framework ID, which the info must contain.
    pub fn id(&self) -> Result<FrameworkId, Rejection> {
        let id = self.info.as_ref().and_then(|info| info.id.as_ref());
        match id {
            Some(id) if !id.value.is_empty() => Ok(FrameworkId::from(id)),
            _ => Err(Rejection::Malformed(
                "FrameworkInfo without an id".to_owned(),
            )),
        }
    }
}

impl crate::Registry {
    /// Returns whether a framework exists and is the job runner.
    pub fn is_job_runner(&self, id: &FrameworkId) -> bool {
        self.framework(id).is_some_and(|it| it.is_job_runner)
    }
}

impl Framework {
    /// Creates a framework from its info alone.
    pub(crate) fn new(id: FrameworkId, info: FrameworkInfo, now: Millis) -> Self {
        Self {
            id,
            roles: roles_of(&info),
            capabilities: Capabilities::from(&info),
            is_job_runner: job_runner::describes(&info),
            info: Arc::new(info),
            first_key: Arc::from(""),
            scheduler_ids: Arc::default(),
            attempts: Attempts::default(),
            suppressed: BTreeSet::new(),
            constraints: None,
            subscribed: false,
            deadline: None,
            has_left: false,
            registered_at: now,
            reregistered_at: None,
            unregistered_at: None,
            tasks: Map::new_sync(),
            summary: TaskSummary::default(),
            unreachable_tasks: Map::new_sync(),
            completed_tasks: History::default(),
            completed_bytes: 0,
            vacated: 0,
            executors: Set::new_sync(),
            used: Map::new_sync(),
            charged: Map::new_sync(),
            unreachable_order: Set::new_sync(),
        }
    }

    /// Replaces the info and what is derived from it.
    pub(crate) fn describe(&mut self, info: FrameworkInfo) {
        self.roles = roles_of(&info);
        self.capabilities = Capabilities::from(&info);
        self.is_job_runner = job_runner::describes(&info);
        self.info = Arc::new(info);
    }

    /// Applies the scheduler's settings, except `user` and `checkpoint`, which cannot change
    /// (Mesos: Framework::update in src/master/framework.cpp).
    pub(crate) fn update(&mut self, subscription: &Subscription<'_>) {
        if let Some(given) = subscription.info {
            let mut info = given.clone();
            info.user.clone_from(&self.info.user);
            info.checkpoint = self.info.checkpoint;
            self.describe(info);
        }
        self.suppressed = subscription
            .suppressed_roles
            .iter()
            .map(Role::from)
            .collect();
        self.constraints = subscription.offer_constraints.clone().map(Arc::new);
    }

    /// Returns whether another scheduler has subscribed after this one. An unknown scheduler is not
    /// superseded: it may have subscribed after the snapshot that the registry was restored from.
    pub(crate) fn is_superseded(&self, scheduler_id: &str) -> bool {
        let mut previous = self.scheduler_ids.iter().rev().skip(1);
        previous.any(|id| id == scheduler_id)
    }

    /// Records the current scheduler. An empty ID means that it is unknown.
    pub(crate) fn set_scheduler(&mut self, scheduler_id: &str) {
        let mut ids = Vec::new();
        if !scheduler_id.is_empty() {
            let others = self.scheduler_ids.iter().filter(|id| *id != scheduler_id);
            ids.extend(others.cloned());
            ids.push(scheduler_id.to_owned());
        }
        self.scheduler_ids = ids[ids.len().saturating_sub(SCHEDULERS_MAX)..].into();
    }

    /// Returns an active or unacknowledged terminal task.
    pub fn task(&self, id: &TaskId) -> Option<&Arc<Task>> {
        self.tasks.get(id)
    }

    /// Returns the size of its info and offer constraints.
    pub fn info_bytes(&self) -> usize {
        let constraints = self.constraints.as_ref();
        self.info.protobuf_len() + constraints.map_or(0, |it| it.protobuf_len())
    }

    /// Returns when the framework got its name. This only orders the claims of frameworks to a name
    /// in service discovery, and may be earlier than the actual change.
    pub fn named_at(&self) -> Millis {
        let mut labels = self.info.labels.iter().flat_map(|it| &it.labels);
        let label = labels.find(|label| label.key == NAMED_AT_LABEL);
        let stored = label.and_then(|label| label.value().parse().ok());
        stored
            .map_or(self.registered_at, Millis)
            .max(self.registered_at)
    }

    /// Returns whether the framework was removed.
    pub fn is_completed(&self) -> bool {
        self.unregistered_at.is_some()
    }

    pub(crate) fn to_record(&self) -> FrameworkRecord {
        FrameworkRecord {
            info: Some(FrameworkInfo::clone(&self.info)),
            suppressed_roles: self.suppressed.iter().map(Role::to_string).collect(),
            offer_constraints: self.constraints.as_deref().cloned(),
            subscribed: self.subscribed,
            deadline_ms: self.deadline.map(|deadline| deadline.0),
            registered_ms: self.registered_at.0,
            reregistered_ms: self.reregistered_at.map(|at| at.0),
            unregistered_ms: self.unregistered_at.map(|at| at.0),
            first_key: self.first_key.to_string(),
            scheduler_ids: self.scheduler_ids.to_vec(),
            attempts: self.attempts.0.to_vec(),
            has_left: self.has_left,
        }
    }

    pub(crate) fn from_record(record: &FrameworkRecord) -> Result<Self, Rejection> {
        let subscription = Subscription {
            info: &record.info,
            suppressed_roles: &record.suppressed_roles,
            offer_constraints: &record.offer_constraints,
        };
        let id = subscription.id()?;
        let info = record.info.clone().unwrap_or_default();
        let mut framework = Self::new(id, info, Millis(record.registered_ms));
        framework.update(&subscription);
        framework.subscribed = record.subscribed;
        framework.deadline = record.deadline_ms.map(Millis);
        framework.reregistered_at = record.reregistered_ms.map(Millis);
        framework.unregistered_at = record.unregistered_ms.map(Millis);
        framework.first_key = Arc::from(record.first_key.as_str());
        framework.scheduler_ids = record.scheduler_ids.as_slice().into();
        framework.attempts = Attempts(record.attempts.as_slice().into());
        framework.has_left = record.has_left;
        Ok(framework)
    }
}
