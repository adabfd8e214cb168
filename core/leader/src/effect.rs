//! The effects that the leader asks the I/O shell to perform. The effects of a step are performed
//! in order.

use std::sync::Arc;

pub use caprock_leader_api::{Reply, SubscribeError};
use caprock_model::Millis;
use caprock_model::log_line::LogLine;
use caprock_proto::caprock::{registry::Entry, session};
use caprock_proto::mesos::v1::scheduler;

use crate::input::{AgentSessionId, ProposalId, RequestId, SessionId, TimerKey};
use crate::shared_order::SharedOrder;

/// The effects of one step.
pub type Effects = Vec<Effect>;

/// One effect. Messages are several kilobytes in size, so they are boxed to keep this enum small.
#[derive(Debug, Clone)]
pub enum Effect {
    /// Append this entry to the log. The result arrives as [`crate::Input::Applied`]. Proposals are
    /// committed in the order in which they are made.
    Propose {
        proposal: ProposalId,
        entry: Box<Entry>,
    },
    /// Answer a request. Each request is answered exactly once.
    Reply { request: RequestId, reply: Reply },
    /// Send an event on a scheduler's stream.
    Event {
        session: SessionId,
        event: Arc<scheduler::Event>,
    },
    /// Close a scheduler's stream after sending its queued events.
    Close(SessionId),
    /// Let the job runner take a step, because its waiting jobs have not seen the current supply.
    WakeJobRunner,
    /// Send a message to an agent; the shell adds the term.
    ToAgent {
        session: AgentSessionId,
        message: Box<session::from_master::Message>,
    },
    /// Send an order that refers to records of the registry. It is ordered with `ToAgent`.
    Order {
        session: AgentSessionId,
        order: Box<SharedOrder>,
    },
    /// Close an agent's stream after sending its queued messages.
    CloseAgent(AgentSessionId),
    /// Step again with [`crate::Input::Timer`] at this time. A later wake of the
    /// same key does not replace an earlier one.
    Wake { at: Millis, key: TimerKey },
    /// Write a message to the process log.
    Log(Box<LogLine>),
}
