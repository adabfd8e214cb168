//! `GET /log`: the end of this master's log. Unlike READ_LOG, it needs no leader.

use caprock_http::reply;
use caprock_process::log_tail;

use crate::api::{Answer, Head, Text};

/// The size of the log tail that the process keeps in memory.
const TAIL_BYTES: u64 = 1 << 20;

pub(crate) async fn show(head: Head) -> Answer<Text> {
    Ok(Text(reply::ok(&head.headers, reply::TEXT, tail())))
}

/// Returns the part of this master's log that is in memory.
pub(crate) fn tail() -> Vec<u8> {
    let (size, _) = log_tail::read(0, Some(0));
    let mut offset = size.saturating_sub(TAIL_BYTES);
    let mut text = Vec::new();
    while offset < size {
        let (_, piece) = log_tail::read(offset, Some(size - offset));
        offset += piece.len() as u64;
        text.extend_from_slice(&piece);
    }
    text
}
