//! `caprock status`: shows the masters' verdict on the cluster's health, and exits with it.

use std::process::ExitCode;
use std::time::Duration;

use caprock_client::{ClientError, Operator};
pub(super) use caprock_health::Status as Health;
use caprock_health::{Check, Verdict};
use caprock_resolver::Trouble;

use super::lookup;
use crate::cli::{QueryFlags, Target};
use crate::output::{self, Format, Row};
use crate::{block_on, connection, older_master};

impl Row for Check {
    const TITLES: &'static [&'static str] = &["CHECK", "STATUS", "DETAIL"];

    fn cells(&self) -> Vec<String> {
        let status = format!("{:?}", self.status).to_lowercase();
        vec![self.name.clone(), status, self.detail.clone()]
    }
}

pub fn run(flags: &QueryFlags) -> anyhow::Result<ExitCode> {
    let target = &flags.target;
    let verdict = match block_on(fetch(target))? {
        Ok(body) => serde_json::from_slice(&body)?,
        // The server has no verdict, which says nothing about the cluster.
        Err(error @ ClientError::Status { status: 404, .. }) => {
            let cause = block_on(older_master::refuse(&target.masters))?.err();
            Verdict::of(vec![unknown("quorum", cause.unwrap_or(error.into()))])
        }
        Err(error) => without_answer(error),
    };
    match flags.output {
        Format::Json => output::print_one(&verdict),
        Format::Table => output::print(Format::Table, &verdict.checks, "checks"),
    }?;
    warn_about_names(target);
    Ok(ExitCode::from(verdict.status as u8))
}

/// Reports the lookups of this machine, which are no part of the cluster's health.
fn warn_about_names(target: &Target) {
    for address in target.masters.addresses() {
        let problem = match caprock_resolver::trouble(address) {
            Some(Trouble::Failed) => "cannot resolve",
            Some(Trouble::Slow) => "takes seconds to resolve",
            None => continue,
        };
        eprintln!("warning: this machine {problem} {address}; check its name servers");
    }
}

/// Waits for the leader's verdict, so that an election is no failure. Then asks any master.
async fn fetch(target: &Target) -> Result<Vec<u8>, ClientError> {
    let error = match lookup::operator(target).get_path("/status?leader").await {
        Ok(body) => return Ok(body.into()),
        Err(error) if error.is_retryable() && error.access_problem().is_none() => error,
        Err(error) => return Err(error),
    };
    let once = Operator::new(target.masters.clone(), Duration::ZERO);
    let answer = once.get_response("/status?local").await;
    let answer = answer.map(http::Response::into_body);
    // A follower that still hears from an unreachable leader finds nothing wrong.
    let explains = |body: &[u8]| {
        serde_json::from_slice::<Verdict>(body).is_ok_and(|it| it.status == Health::Critical)
    };
    let body = answer.ok().filter(|body| explains(body));
    body.map(Vec::from).ok_or(error)
}

/// Makes the only judgement that no master can make.
fn without_answer(error: ClientError) -> Verdict {
    let check = match error.access_problem() {
        Some(_) => unknown("quorum", error.into()),
        None => Check::new(
            "quorum",
            Health::Critical,
            format!("no leader found: {error}"),
        ),
    };
    Verdict::of(vec![check])
}

fn unknown(name: &str, error: anyhow::Error) -> Check {
    // A response may end with a line break, which a table would show as an escape sequence.
    let mut detail = format!("{:#}", connection::explain(error));
    detail.truncate(detail.trim_end().len());
    Check::new(name, Health::Unknown, detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_error_has_no_line_break() {
        let verdict = without_answer(ClientError::Status {
            address: "m:1".to_owned(),
            status: 400,
            code: caprock_model::ErrorCode::TlsRequired,
            text: "This port accepts only TLS: use https:// instead of http://.\n".to_owned(),
        });
        let detail = &verdict.checks[0].detail;
        assert!(detail.ends_with("http://."), "{detail:?}");
    }
}
