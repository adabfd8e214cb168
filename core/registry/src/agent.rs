//! The record of an agent: its description, its resources and its tasks.

use std::sync::Arc;

use caprock_model::{
    AgentCapabilities, AgentId, ExecutorId, FrameworkId, Millis, Resources, TaskId,
};
use caprock_proto::Protobuf;
use caprock_proto::caprock::registry::{AgentDescription, AgentReachability, AgentRecord};
use caprock_proto::mesos::v1::{AgentInfo, Resource};

use crate::lists::{List, ListKey};
use crate::outcome::Rejection;
use crate::{Drain, Executor, FreedPorts, Map, Operation, OperationUuid, Set};

/// An agent that was admitted and not removed.
#[derive(Clone, Debug)]
pub struct Agent {
    pub id: AgentId,
    /// The agent's info with its ID, but without its resources; see [`Agent::whole_info`].
    pub info: Arc<AgentInfo>,
    /// The complete info as encoded protobuf. Each decoded resource would take over 1 kB.
    packed_info: Arc<[u8]>,
    /// The `host:port` address of its HTTP endpoint.
    pub address: Arc<str>,
    pub version: Arc<str>,
    pub registration_id: Arc<str>,
    pub capabilities: AgentCapabilities,
    pub reachability: Reachability,
    /// Its total resources after operations, in unallocated form.
    pub total: Resources,
    /// The resources used by its non-terminal tasks and its executors, in allocated form.
    pub used: Resources,
    /// The used resources by framework. Frameworks that use nothing are omitted.
    pub used_by: Map<FrameworkId, Resources>,
    pub freed_ports: FreedPorts,
    /// Its tasks that are not completed: active ones while it is reachable, and unreachable ones
    /// otherwise.
    pub tasks: Set<(FrameworkId, TaskId)>,
    /// Its custom and default executors; none while it is unreachable.
    pub executors: Map<(FrameworkId, ExecutorId), Arc<Executor>>,
    /// Its unacknowledged operations, in log order.
    pub operations: Map<OperationUuid, Arc<Operation>>,
    /// Whether an operator has stopped offers for this agent.
    pub deactivated: bool,
    pub drain: Option<Drain>,
    pub registered_at: Millis,
    pub reregistered_at: Option<Millis>,
    /// Whether two consumers claim the same port or set item, which only an agent's report can
    /// cause. Subtraction is then not the inverse of addition.
    pub(crate) overlapping: bool,
    /// The lists with tasks that have not ended.
    pub(crate) lists: Map<ListKey, List>,
}

/// Whether the agent is believed to be running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reachability {
    Reachable,
    Unreachable { at: Millis },
}

impl Agent {
    /// Creates an agent from a registration or a stored record.
    pub(crate) fn new(description: &AgentDescription, now: Millis) -> Result<Self, Rejection> {
        let mut agent = Self {
            id: AgentId::from(description.agent_id.as_str()),
            info: Arc::default(),
            packed_info: Arc::default(),
            address: Arc::default(),
            version: Arc::default(),
            registration_id: Arc::default(),
            capabilities: AgentCapabilities::default(),
            reachability: Reachability::Reachable,
            total: Resources::default(),
            used: Resources::default(),
            used_by: Map::new_sync(),
            freed_ports: FreedPorts::default(),
            tasks: Set::new_sync(),
            executors: Map::new_sync(),
            operations: Map::new_sync(),
            deactivated: false,
            drain: None,
            registered_at: now,
            reregistered_at: None,
            overlapping: false,
            lists: Map::new_sync(),
        };
        agent.describe(description)?;
        Ok(agent)
    }

    /// Replaces the agent's description. Nothing is changed on error.
    pub(crate) fn describe(&mut self, description: &AgentDescription) -> Result<(), Rejection> {
        let malformed = |text: String| Rejection::Malformed(text);
        if description.agent_id.is_empty() {
            return Err(malformed("Agent without an id".to_owned()));
        }
        let Some(mut info) = description.info.clone() else {
            return Err(malformed("Agent without AgentInfo".to_owned()));
        };
        let total = Resources::from_protos(&info.resources)
            .map_err(|error| malformed(format!("Agent's resources: {error}")))?;
        info.id = Some(self.id.to_proto());
        let (before, converted) = (self.described_total(), self.total.clone());
        self.total = total.unallocated();
        self.rebase_total(&before, &converted);
        self.packed_info = info.to_protobuf().into();
        info.resources = Vec::new();
        self.info = Arc::new(info);
        self.address = description.address.as_str().into();
        self.version = description.version.as_str().into();
        self.registration_id = description.registration_id.as_str().into();
        self.capabilities = AgentCapabilities::from(&description.capabilities[..]);
        Ok(())
    }

    /// Decodes the info as the agent reported it, with its ID and its resources.
    pub fn whole_info(&self) -> AgentInfo {
        AgentInfo::from_protobuf(&*self.packed_info).expect("`describe` has encoded it")
    }

    /// Returns whether the agent is believed to be running.
    pub fn is_reachable(&self) -> bool {
        self.reachability == Reachability::Reachable
    }

    /// Returns whether the agent is reachable and not deactivated.
    pub fn may_be_offered(&self) -> bool {
        self.is_reachable() && !self.deactivated
    }

    /// Returns when the agent became unreachable.
    pub fn unreachable_since(&self) -> Option<Millis> {
        match self.reachability {
            Reachability::Reachable => None,
            Reachability::Unreachable { at } => Some(at),
        }
    }

    /// Returns the unused resources and the shared volumes, in unallocated form. The result is
    /// empty while the agent is unreachable.
    pub fn available(&self) -> Resources {
        match self.reachability {
            Reachability::Reachable => self.total.left_by(&self.used.unallocated()),
            Reachability::Unreachable { .. } => Resources::default(),
        }
    }

    /// Returns an executor on this agent.
    pub fn executor(
        &self,
        framework_id: &FrameworkId,
        executor_id: &ExecutorId,
    ) -> Option<&Arc<Executor>> {
        self.executors
            .get(&(framework_id.clone(), executor_id.clone()))
    }

    /// Iterates over the IDs of one framework's tasks on this agent, in order.
    pub fn tasks_of(&self, framework_id: &FrameworkId) -> impl Iterator<Item = &TaskId> {
        let first = (framework_id.clone(), TaskId::default());
        let wanted = framework_id.clone();
        self.tasks
            .range(first..)
            .take_while(move |(id, _)| *id == wanted)
            .map(|(_, task)| task)
    }

    /// Returns the resources in the agent's description, in unallocated form.
    fn described_total(&self) -> Resources {
        Resources::from_protos(&self.whole_info().resources)
            .unwrap_or_default()
            .unallocated()
    }

    /// Returns the total resources if operations have made them differ from the description.
    fn converted_total(&self) -> Vec<Resource> {
        match self.described_total() == self.total {
            true => Vec::new(),
            false => self.total.to_protos(),
        }
    }

    /// Restores total resources that differ from the description.
    pub(crate) fn restore_total(&mut self, total: &[Resource]) -> Result<(), Rejection> {
        if total.is_empty() {
            return Ok(());
        }
        let total = Resources::from_protos(total)
            .map_err(|error| Rejection::Malformed(format!("Agent's resources: {error}")))?;
        self.total = total.unallocated();
        Ok(())
    }

    pub(crate) fn to_record(&self) -> AgentRecord {
        let reachability = match self.reachability {
            Reachability::Reachable => AgentReachability::Reachable,
            Reachability::Unreachable { .. } => AgentReachability::Unreachable,
        };
        AgentRecord {
            description: Some(AgentDescription {
                agent_id: self.id.to_string(),
                info: Some(self.whole_info()),
                version: self.version.to_string(),
                address: self.address.to_string(),
                registration_id: self.registration_id.to_string(),
                capabilities: self.capabilities.to_protos(),
            }),
            reachability: reachability.into(),
            registered_ms: self.registered_at.0,
            reregistered_ms: self.reregistered_at.map(|at| at.0),
            unreachable_ms: self.unreachable_since().map(|at| at.0),
            total: self.converted_total(),
            deactivated: self.deactivated,
            drain: self.drain.map(Drain::to_record),
        }
    }

    pub(crate) fn from_record(record: &AgentRecord) -> Result<Self, Rejection> {
        let Some(description) = &record.description else {
            return Err(Rejection::Malformed(
                "Agent without a description".to_owned(),
            ));
        };
        let mut agent = Self::new(description, Millis(record.registered_ms))?;
        agent.reregistered_at = record.reregistered_ms.map(Millis);
        agent.restore_total(&record.total)?;
        agent.deactivated = record.deactivated;
        agent.drain = record.drain.as_ref().map(Drain::from_record);
        agent.reachability = match AgentReachability::try_from(record.reachability) {
            Ok(AgentReachability::Reachable) => Reachability::Reachable,
            Ok(AgentReachability::Unreachable) => Reachability::Unreachable {
                at: Millis(record.unreachable_ms()),
            },
            Ok(AgentReachability::Gone) | Err(_) => {
                let text = format!("Agent {} with an unknown reachability", agent.id);
                return Err(Rejection::Malformed(text));
            }
        };
        Ok(agent)
    }
}
