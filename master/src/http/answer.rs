//! Converts the leader's reply to a request into an HTTP response.

use caprock_http::{Reply, reply};
use caprock_leader::Reply as LeaderReply;
use http::StatusCode;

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
        LeaderReply::Unavailable(text) => reply::text(StatusCode::SERVICE_UNAVAILABLE, text),
        LeaderReply::Stream(session) | LeaderReply::Refused(session, _) => {
            tracing::error!(
                ?session,
                "unexpected stream in response to a non-streaming call"
            );
            reply::status_line(StatusCode::INTERNAL_SERVER_ERROR)
        }
    }
}
