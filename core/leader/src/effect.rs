//! The effects that the leader asks the I/O shell to perform. The effects of a step are performed
//! in order.

use std::sync::Arc;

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

/// The reason for rejecting a subscription. The scheduler receives it in the ERROR event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubscribeError {
    /// The framework was removed.
    FrameworkRemoved,
    /// Another scheduler has taken over the framework's stream.
    FailedOver,
    /// The call is invalid or unauthorized.
    Invalid,
}

/// The answer to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// 202 with no body: the call was accepted, and is durable if its type promises that.
    Accepted,
    /// Respond with 200 and no body.
    Ok,
    /// Respond to SUBSCRIBE with 200 and the event stream of this session.
    Stream(SessionId),
    /// Respond with 200 and an event stream that closes after an ERROR event.
    Refused(SessionId, SubscribeError),
    /// Respond with 400 and this text.
    BadRequest(String),
    /// Respond with 403 and this text.
    Forbidden(String),
    /// Respond with 404 and this text.
    NotFound(String),
    /// Respond with 409 and this text.
    Conflict(String),
    /// Respond with 501.
    NotImplemented,
    /// 503 with this text: this member is not the leader, or the log is overloaded.
    Unavailable(String),
    /// 503 with this text: the leader has no space for the request, and has done nothing.
    NoSpace(String),
}

impl Reply {
    /// Returns the stream that this reply opens.
    pub fn session(&self) -> Option<SessionId> {
        match self {
            Self::Stream(session) | Self::Refused(session, _) => Some(*session),
            _ => None,
        }
    }
}
