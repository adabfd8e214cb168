//! The only place where the client reads the text of an error.

use caprock_model::ErrorCode;

/// Mesos' text for a missing leader. Mesos sends no code.
pub(super) const NO_LEADER: &str = "No leader elected";

/// The start of `last` in `ClientError::Unreachable` if masters respond but have no leader.
pub(super) const LEADERLESS_CLUSTER: &str = "the cluster has no leader";

pub(super) fn is_leaderless_cluster(last: &str) -> bool {
    last.starts_with(LEADERLESS_CLUSTER)
}

/// Returns the code of a response that names none.
pub(super) fn code_of(status: u16, text: &str) -> ErrorCode {
    if status == 503 && text.starts_with(NO_LEADER) {
        ErrorCode::NoLeader
    } else {
        ErrorCode::of_status(status)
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
