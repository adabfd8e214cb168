//! The leader's answers to requests.

use crate::sessions::SessionId;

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
