//! The only place where the client reads the text of an error.
//!
//! Mesos and masters up to 0.6.0 send no code, so their fixed texts stand for one. The variants of
//! `ClientError` are released and have no field for a code, so they keep it in the same form.

use caprock_model::ErrorCode;

/// The status, the code, and the start of the text.
const RELEASED: [(u16, ErrorCode, &str); 3] = [
    (400, ErrorCode::TlsRequired, "This port accepts only TLS"),
    (404, ErrorCode::ServiceNotFound, "No service named"),
    (503, ErrorCode::NoLeader, "No leader elected"),
];

/// The start of `last` in `ClientError::Unreachable` if masters respond but have no leader.
pub(super) const LEADERLESS_CLUSTER: &str = "the cluster has no leader";

pub(super) fn is_leaderless_cluster(last: &str) -> bool {
    last.starts_with(LEADERLESS_CLUSTER)
}

pub(super) fn code_of(status: u16, text: &str) -> ErrorCode {
    let known = RELEASED
        .iter()
        .find(|(own, _, start)| *own == status && text.starts_with(start));
    known.map_or(ErrorCode::of_status(status), |(_, code, _)| *code)
}

/// Returns a text in which [`code_of`] finds the code, however the server has worded it.
pub(super) fn with_code(code: Option<ErrorCode>, text: String) -> String {
    match RELEASED.iter().find(|(_, own, _)| Some(*own) == code) {
        Some((_, _, start)) if text.is_empty() => (*start).to_owned(),
        Some((_, _, start)) if !text.starts_with(start) => format!("{start}: {text}"),
        _ => text,
    }
}

/// Mesos defines these texts, and gives them no code.
pub(super) fn is_stream_lost(status: u16, text: &str) -> bool {
    match status {
        400 => text.starts_with("The stream ID") && text.contains("didn't match the stream ID"),
        403 => ["Framework is not subscribed", "Executor is not subscribed"].contains(&text.trim()),
        _ => false,
    }
}

/// A failed handshake has no response, and so no code. The word must stand alone, because the
/// cause may include a host name.
pub(super) fn is_about_certificate(cause: &str) -> bool {
    let mut words = cause
        .split_whitespace()
        .map(|it| it.trim_end_matches([':', ';', ',', ')']));
    words.any(|word| matches!(word, "certificate" | "certificates"))
}
