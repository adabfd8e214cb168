//! The headers that tell a late SUBSCRIBE from a new one.

use caprock_http::{Reply, reply};
use caprock_master_api::headers::{self, ATTEMPT, DELAY_MS};
use caprock_model::DurationMs;
use caprock_proto::caprock::registry::SubscribeAttempt;
use http::HeaderMap;

const ID_BYTES_MAX: usize = 64;

/// Returns the number that the scheduler gave its request, or 400 if the header is malformed.
pub(super) fn number(headers: &HeaderMap) -> Result<Option<Box<SubscribeAttempt>>, Box<Reply>> {
    if !headers.contains_key(ATTEMPT) {
        return Ok(None);
    }
    match headers::text(headers, &ATTEMPT).and_then(parse) {
        Some(attempt) => Ok(Some(Box::new(attempt))),
        None => Err(Box::new(reply::bad_request(format!(
            "Invalid Caprock-Attempt header: expected ID~NUMBER or ID~NUMBER~moves, with an ID of \
             1 to {ID_BYTES_MAX} characters"
        )))),
    }
}

fn parse(text: &str) -> Option<SubscribeAttempt> {
    let moving = text.strip_suffix("~moves");
    let (scheduler, number) = moving.unwrap_or(text).split_once('~')?;
    let number = number.parse().ok()?;
    (1..=ID_BYTES_MAX)
        .contains(&scheduler.len())
        .then(|| SubscribeAttempt {
            scheduler: scheduler.to_owned(),
            number,
            moves: moving.is_some(),
        })
}

/// Returns how long the request may have waited at its gateway.
pub(super) fn delay(headers: &HeaderMap) -> Option<DurationMs> {
    let delay: u32 = headers::text(headers, &DELAY_MS)?.parse().ok()?;
    Some(DurationMs(delay.into()))
}
