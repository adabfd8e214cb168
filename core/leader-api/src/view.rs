//! A read-only view of the leader's in-memory state. It is cheap to clone, and the shell publishes
//! it with the registry after each batch of steps.

use std::sync::Arc;

use caprock_model::lending::Lending;
use caprock_model::{AgentId, DurationMs, FrameworkId, Millis, OfferId, Resources, Role};
use caprock_proto::caprock::session::{Condition, Health};
use caprock_proto::mesos::v1::allocator::InverseOfferStatus;
use caprock_proto::mesos::v1::offer::operation;
use caprock_proto::mesos::v1::task_status::{Reason, Source};
use caprock_proto::mesos::v1::{InverseOffer, MasterInfo, Offer, OperationState, TaskState};
use caprock_registry::Agent;
use rpds::RedBlackTreeMapSync;

use crate::Supply;
use crate::sessions::{AgentSessionId, Term};

/// The state that only the leader has.
#[derive(Debug, Clone, Default)]
pub struct LeaderView {
    pub term: Term,
    /// Identifies the leadership within this process, which the term does not. It is 0 in the empty
    /// view of a follower.
    pub serial: u64,
    pub elected_at: Millis,
    /// The sum of the leader's pauses. `announced_by`, `silent_agents` and the deadlines of
    /// frameworks are running times, which are behind the timestamps by this much.
    pub paused: DurationMs,
    /// When the last agent gets its turn to attach after the election. An agent that has not
    /// attached in this term counts as absent only from then on.
    pub announced_by: Millis,
    pub master: Arc<MasterInfo>,
    /// Outstanding offers.
    pub offers: RedBlackTreeMapSync<OfferId, Arc<OfferView>>,
    /// The resources that jobs can claim.
    pub supply: Arc<Supply>,
    /// Frameworks with an open stream.
    pub connected_frameworks: RedBlackTreeMapSync<FrameworkId, ()>,
    /// The agents that are attached, or that were in sync with the log at the election and wait for
    /// their turn to attach.
    pub connected_agents: RedBlackTreeMapSync<AgentId, ()>,
    /// The agents that wait for their turn to attach, with their streams. They are not absent,
    /// however long they wait. One whose stream predates the election stays here until it has had
    /// the time to answer, so that an election alone never looks like a loss of contact.
    pub waiting_agents: RedBlackTreeMapSync<AgentId, AgentSessionId>,
    /// Agents that have missed a ping, with the time of the first one that they missed.
    pub silent_agents: RedBlackTreeMapSync<AgentId, Millis>,
    /// Agents that owe an answer to [`JobCall::Ping`](crate::JobCall::Ping), with the running time
    /// of the first such ping.
    pub unanswered: RedBlackTreeMapSync<AgentId, Millis>,
    /// The problems and the revocable resources that attached agents have reported.
    pub agent_health: RedBlackTreeMapSync<AgentId, Arc<Health>>,
    /// When each agent last attached in this term, even if its session has since closed.
    pub attached_at: RedBlackTreeMapSync<AgentId, Millis>,
    /// Outstanding inverse offers.
    pub inverse_offers: RedBlackTreeMapSync<OfferId, Arc<InverseOffer>>,
    /// Each framework's latest answer to an inverse offer for each agent.
    pub inverse_answers: RedBlackTreeMapSync<(AgentId, FrameworkId), Arc<InverseOfferStatus>>,
    /// The number of missing agents, while it is so high that none is marked unreachable.
    pub mass_loss: Option<usize>,
    /// Agents of the log that have not attached since the election.
    pub unconfirmed_agents: usize,
    /// Counters and gauges by metric name, such as `master/messages_kill_task`.
    pub metrics: Metrics,
    /// Counts of terminal tasks whose status included a reason.
    pub task_ends: TaskEnds,
    pub framework_task_ends: FrameworkTaskEnds,
    pub operation_ends: OperationEnds,
    /// The number of active offer filters for each role.
    pub refusals: Refusals,
    /// The idempotency keys of the entries up to this log index have expired.
    pub keys_expired_to: u64,
}

impl LeaderView {
    /// Returns the sources of an attached agent's revocable resources, if it has any.
    pub fn lending(&self, agent: &AgentId) -> Option<Lending> {
        self.agent_health
            .get(agent)?
            .lending
            .as_ref()
            .map(Lending::from)
    }

    /// Returns an agent's total resources, including the revocable ones that it lends now.
    pub fn total_of(&self, agent: &Agent) -> Resources {
        match self.lending(&agent.id) {
            Some(lending) => lending.revocable(&agent.available()) + &agent.total,
            None => agent.total.clone(),
        }
    }

    /// Returns why an attached agent cannot start tasks. It is not offered unless this is empty.
    pub fn conditions(&self, agent: &AgentId) -> &[Condition] {
        self.agent_health
            .get(agent)
            .map_or(&[], |it| &it.conditions)
    }
}

/// An outstanding offer as operators see it.
#[derive(Debug, Clone, Default)]
pub struct OfferView {
    /// The offer without its resources, each of which would take over 1 kB as a message.
    pub outline: Offer,
    /// The resources, in allocated form.
    pub resources: Resources,
    pub made_at: Millis,
}

impl OfferView {
    /// Returns the offer in the format of the operator API.
    pub fn to_proto(&self) -> Offer {
        Offer {
            resources: self.resources.to_protos(),
            ..self.outline.clone()
        }
    }
}

/// Values of the leader's counters.
pub type Metrics = RedBlackTreeMapSync<&'static str, f64>;

/// Counts of terminal tasks by state, source and reason.
pub type TaskEnds = RedBlackTreeMapSync<TaskEnd, u64>;

/// Counts of terminal tasks by framework and state.
pub type FrameworkTaskEnds = RedBlackTreeMapSync<(FrameworkId, TaskState), u64>;

/// Counts of terminal operations by type and state.
pub type OperationEnds = RedBlackTreeMapSync<(operation::Type, OperationState), u64>;

/// Counts of offer filters by role. Roles without filters are omitted.
pub type Refusals = RedBlackTreeMapSync<Role, usize>;

/// The terminal state of a task, with the source and reason of its status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskEnd {
    pub state: TaskState,
    pub source: Source,
    pub reason: Reason,
}
