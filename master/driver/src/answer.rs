//! Builds HTTP responses from the leader's replies, and marks those that show the state.

use caprock_http::{Reply, reply};
use caprock_leader::Reply as LeaderReply;
use http::{HeaderValue, StatusCode};

/// Builds the response to any call but SUBSCRIBE, whose handler opens the stream.
pub fn reply(from_leader: LeaderReply) -> Reply {
    match from_leader {
        LeaderReply::Accepted => reply::empty(StatusCode::ACCEPTED),
        LeaderReply::Ok => reply::empty(StatusCode::OK),
        LeaderReply::BadRequest(text) => reply::bad_request(text),
        LeaderReply::Forbidden(text) => reply::text(StatusCode::FORBIDDEN, text),
        LeaderReply::NotFound(text) => reply::text(StatusCode::NOT_FOUND, text),
        LeaderReply::Conflict(text) => reply::text(StatusCode::CONFLICT, text),
        LeaderReply::NotImplemented => reply::status_line(StatusCode::NOT_IMPLEMENTED),
        LeaderReply::Unavailable(text) | LeaderReply::NoSpace(text) => {
            reply::text(StatusCode::SERVICE_UNAVAILABLE, text)
        }
        LeaderReply::Stream(session) | LeaderReply::Refused(session, _) => {
            tracing::error!(
                ?session,
                "unexpected stream in response to a non-streaming call"
            );
            reply::status_line(StatusCode::INTERNAL_SERVER_ERROR)
        }
    }
}

/// Adds the headers that identify the state that a response shows.
pub fn mark_state(reply: &mut Reply, applied_index: u64, age_ms: u64) {
    let headers = reply.headers_mut();
    headers.insert("caprock-applied-index", HeaderValue::from(applied_index));
    headers.insert("caprock-age-ms", HeaderValue::from(age_ms));
}

/// Resets the age in a follower's response, because the leader has just confirmed its state.
pub fn mark_current(mut reply: Reply) -> Reply {
    if let Some(age) = reply.headers_mut().get_mut("caprock-age-ms") {
        *age = HeaderValue::from(0);
    }
    reply
}
