//! The leader's soft state as readers see it: immutable, cheap to clone, published by
//! the shell beside the registry after each batch of steps.

use std::sync::Arc;

use caprock_model::{AgentId, FrameworkId, Millis, OfferId, Role};
use caprock_proto::mesos::v1::allocator::InverseOfferStatus;
use caprock_proto::mesos::v1::offer::operation;
use caprock_proto::mesos::v1::task_status::{Reason, Source};
use caprock_proto::mesos::v1::{InverseOffer, MasterInfo, Offer, OperationState, TaskState};
use rpds::RedBlackTreeMapSync;

use crate::input::Term;

/// What only the leader knows.
#[derive(Debug, Clone, Default)]
pub struct LeaderView {
    pub term: Term,
    pub elected_at: Millis,
    pub master: Arc<MasterInfo>,
    /// Outstanding offers in the format of the operator API.
    pub offers: RedBlackTreeMapSync<OfferId, Arc<Offer>>,
    /// Frameworks with an open stream.
    pub connected_frameworks: RedBlackTreeMapSync<FrameworkId, ()>,
    /// Agents with an attached session.
    pub connected_agents: RedBlackTreeMapSync<AgentId, ()>,
    /// Agents that have missed a ping, with the time of the first one that they missed.
    pub silent_agents: RedBlackTreeMapSync<AgentId, Millis>,
    /// When each agent attached last in this leadership, also if its session has ended since.
    pub attached_at: RedBlackTreeMapSync<AgentId, Millis>,
    /// Outstanding inverse offers.
    pub inverse_offers: RedBlackTreeMapSync<OfferId, Arc<InverseOffer>>,
    /// What each framework answered last about each agent.
    pub inverse_answers: RedBlackTreeMapSync<(AgentId, FrameworkId), Arc<InverseOfferStatus>>,
    /// How many agents are missing, if it is so many that none is marked unreachable.
    pub mass_loss: Option<usize>,
    /// Agents of the log that have not attached since the election.
    pub unconfirmed_agents: usize,
    /// Counters and gauges by metric name, such as `master/messages_kill_task`.
    pub metrics: Metrics,
    /// How tasks have ended, where a reason was given.
    pub task_ends: TaskEnds,
    pub framework_task_ends: FrameworkTaskEnds,
    pub operation_ends: OperationEnds,
    /// How many refusals hold, by the role that was offered.
    pub refusals: Refusals,
}

/// Values of the leader's counters.
pub type Metrics = RedBlackTreeMapSync<&'static str, f64>;

/// Counts of tasks by how they ended.
pub type TaskEnds = RedBlackTreeMapSync<TaskEnd, u64>;

/// Counts of tasks by their framework and the state in which they ended.
pub type FrameworkTaskEnds = RedBlackTreeMapSync<(FrameworkId, TaskState), u64>;

/// Counts of operations by their type and the state in which they ended.
pub type OperationEnds = RedBlackTreeMapSync<(operation::Type, OperationState), u64>;

/// Counts of refusals by role; none is zero.
pub type Refusals = RedBlackTreeMapSync<Role, usize>;

/// How a task ended, who said so, and why.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskEnd {
    pub state: TaskState,
    pub source: Source,
    pub reason: Reason,
}
