//! Refuses a submission that is far too large before it is parsed, which takes many times its size.
//!
//! The exact limits and the syntax are checked later, with more specific messages.

use caprock_http::problem::{self, ErrorCode};
use caprock_http::reply;
use caprock_job_file::Found;
use caprock_job_runner::SUBMISSION_BYTES_MAX;
use http::StatusCode;
use serde::de::IgnoredAny;

use super::submit::invalid;
use crate::api::Answer;

/// No valid job is this large, even with indentation, escapes and the environment of a script.
const JOB_BYTES_MAX: usize = 4 << 20;
/// Parsing this many jobs is cheap enough.
const JOBS_MIN: usize = 15_000;

pub(super) fn check(body: &[u8], max_queued_jobs: usize) -> Answer<()> {
    let conflict = |code, limit: String| {
        let text = format!("the submission has more {limit}: submit fewer jobs at a time");
        Box::new(problem::mark(code, reply::text(StatusCode::CONFLICT, text)))
    };
    // A submission may update the services of all owners.
    let jobs_max = max_queued_jobs.div_ceil(2).saturating_mul(3).max(JOBS_MIN);
    let mut bytes = 0;
    for (number, text) in (1..).zip(jobs_in(body)) {
        if number > jobs_max {
            let limit = format!("jobs than the queue holds (--max-queued-jobs {max_queued_jobs})");
            return Err(conflict(ErrorCode::QueueFull, limit));
        }
        if text.len() > JOB_BYTES_MAX {
            return Err(invalid(format!(
                "job {number} of the submission is too large, with {} bytes: move large values to \
                 a file and list it in 'fetch'",
                text.len()
            )));
        }
        if body.len() > SUBMISSION_BYTES_MAX {
            bytes += stored_size(text).unwrap_or_default();
        }
        if bytes > SUBMISSION_BYTES_MAX {
            let limit = format!("bytes than the limit of {SUBMISSION_BYTES_MAX}");
            return Err(conflict(ErrorCode::Conflict, limit));
        }
    }
    Ok(())
}

/// Returns the text of each job. After a syntax error, the last one is the rest of the body.
fn jobs_in(body: &[u8]) -> impl Iterator<Item = &[u8]> {
    let body = body.trim_ascii_start();
    let mut rest = Some(body.strip_prefix(b"[").unwrap_or(body));
    std::iter::from_fn(move || {
        let text = rest?;
        let mut values = serde_json::Deserializer::from_slice(text).into_iter::<IgnoredAny>();
        let end = values.next()?.map_or(text.len(), |_| values.byte_offset());
        rest = text[end..].trim_ascii_start().strip_prefix(b",");
        Some(&text[..end])
    })
}

fn stored_size(text: &[u8]) -> serde_json::Result<usize> {
    let Found { mut spec, .. } = serde_json::from_slice(text)?;
    spec.hide_environment();
    Ok(serde_json::to_vec(&spec)?.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_could_never_be_accepted_is_refused() {
        for (jobs, command, spaces, max_queued_jobs, status) in [
            (15_000, 1, 1, 10_000, None),
            (15_001, 1, 1, 10_000, Some(409)),
            (15_001, 1, 1, 20_000, None),
            (1, 5 << 20, 1, 10_000, Some(400)),
            (260, 100_000, 1, 10_000, Some(409)),
            (260, 1, 100_000, 10_000, None),
        ] {
            let (command, spaces) = ("x".repeat(command), " ".repeat(spaces));
            let job = format!(r#"{spaces}{{"name":"a","command":"}},{command}"}} "#);
            let body = format!(" [{}]", vec![job; jobs].join(","));
            let refusal = check(body.as_bytes(), max_queued_jobs).err();
            assert_eq!(refusal.map(|it| it.status().as_u16()), status, "{jobs}");
        }
    }
}
