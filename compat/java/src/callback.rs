//! The callbacks to a framework, named as in Mesos' `Scheduler` interface.

use caprock_proto::mesos::v1::{
    AgentId, ExecutorId, FrameworkId, MasterInfo, Offer, OfferId, TaskStatus,
};

/// One call to the framework.
#[derive(Debug, Clone, PartialEq)]
pub enum Callback {
    Registered {
        framework_id: FrameworkId,
        master: MasterInfo,
    },
    Reregistered {
        master: MasterInfo,
    },
    Disconnected,
    ResourceOffers(Vec<Offer>),
    OfferRescinded(OfferId),
    StatusUpdate(Box<TaskStatus>),
    FrameworkMessage {
        executor_id: ExecutorId,
        agent_id: AgentId,
        data: Vec<u8>,
    },
    AgentLost(AgentId),
    ExecutorLost {
        executor_id: ExecutorId,
        agent_id: AgentId,
        status: i32,
    },
    /// The final callback. The driver is already aborted.
    Error(String),
}
