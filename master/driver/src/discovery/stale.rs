//! DNS answers of a master whose state is out of date. DNS has no field for the age of an answer.
//! Old records are still useful, but the absence of a name is not: a resolver would cache it and
//! not ask another master. Old records are harmful too while other masters have current ones, which
//! this master learns from its agents.

use std::time::Duration;

use caprock_discovery::dns::{Response, Server, Transport};
use caprock_master_state::published::{Published, Standing};

/// The age from which the state counts as stale. It is longer than an election.
const AGE_MAX_MS: u64 = 5_000;
/// The flags in the third byte of a DNS header (RFC 1035, section 4.1.1).
const AUTHORITATIVE: u8 = 0b100;
const TRUNCATED: u8 = 0b10;

/// A master that is behind answers this late, so that a client which asks all masters takes a
/// current answer.
pub(super) const DELAY: Duration = Duration::from_millis(250);

/// Returns whether another master may have a newer answer, although this one is not stale yet.
pub(super) fn may_be_behind(published: &Published) -> bool {
    published.standing() != Standing::Current
}

pub(super) fn is_stale(published: &Published) -> bool {
    published.age_ms() > AGE_MAX_MS
}

/// Marks a response as not authoritative. Returns `None` if it denies that a name or record exists.
pub(super) fn weaken(mut response: Vec<u8>) -> Option<Vec<u8>> {
    if let [_, _, flags, _, _, _, answers_high, answers_low, ..] = &mut response[..] {
        let is_empty = [*answers_high, *answers_low] == [0, 0] && *flags & TRUNCATED == 0;
        if is_empty && *flags & AUTHORITATIVE != 0 {
            return None;
        }
        *flags &= !AUTHORITATIVE;
    }
    Some(response)
}

/// Returns the SERVFAIL of a master that has no state.
pub(super) fn failure(server: &Server, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
    match server.answer(query, transport, None, &mut |_| Default::default(), 0) {
        Response::Send(bytes) => Some(bytes),
        _ => None,
    }
}
