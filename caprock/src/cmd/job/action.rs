//! The commands that make one change to one job, such as `caprock job scale` and `hold`.

use std::process::ExitCode;

use caprock_jobs::api::Affected;
use http::{HeaderValue, Method};
use serde_json::Value;

use super::{Client, path_of, wait};
use crate::block_on;
use crate::cli::QueryFlags;
use crate::cli::job::{Condition, WaitFlags};
use crate::older_master::Rejection;
use crate::output::{self, Format};

/// One request, and how to report it.
pub struct Action<'a> {
    pub job: &'a str,
    pub condition: &'a Condition,
    /// The user's idempotency key.
    pub key: Option<&'a HeaderValue>,
    /// The last segment of the path.
    pub name: &'static str,
    pub body: Value,
    /// The text that follows "job 7: " in the output.
    pub outcome: String,
    pub wait: Option<&'a WaitFlags>,
}

/// Adds the commands to the refusal of a rollback, whose text also appears in the console.
fn with_advice(action: &Action<'_>, error: anyhow::Error) -> anyhow::Error {
    let is_conflict = matches!(error.downcast_ref(), Some(Rejection { status: 409, .. }));
    if action.name != "rollback" || !is_conflict {
        return error;
    }
    anyhow::anyhow!(
        "{error:#} ('caprock job history {}' lists the versions, and --to selects one)",
        action.job
    )
}

pub fn run(action: &Action<'_>, flags: &QueryFlags) -> anyhow::Result<ExitCode> {
    let client = Client::new(&flags.target);
    let path = format!("{}/{}", path_of(action.job), action.name);
    let sent = block_on(client.send_with_key(
        action.condition,
        (Method::POST, &path),
        action.body.to_string(),
        action.key.cloned(),
    ))?;
    let affected: Affected = sent.map_err(|error| with_advice(action, error))?;
    if let Some(warning) = affected.warning.as_deref().map(output::visible) {
        eprintln!("warning: {warning}");
    }
    match flags.output {
        Format::Json => output::print_one(&affected)?,
        Format::Table => {
            let target = match affected.restores.zip(affected.version) {
                Some((old, new)) if old == new => format!(" to version {old}"),
                Some((old, new)) => format!(" to version {old}, deployed as version {new}"),
                None => String::new(),
            };
            let line = format!("job {}: {}{target}\n", affected.id, action.outcome);
            output::write_out(line.as_bytes())?;
        }
    }
    match action.wait {
        Some(wait) => {
            let mut jobs = [wait::Awaited::change(affected.id, affected.deployment)];
            wait::until_finished(&mut jobs, wait.deadline, &flags.target)
        }
        None => Ok(ExitCode::SUCCESS),
    }
}
