//! `caprock job retry`: runs the failed tasks of a batch job again.

use std::process::ExitCode;

use caprock_jobs::api::Retried;
use caprock_jobs::spec::IndexSet;
use http::Method;
use serde_json::json;

use super::{Client, path_of, wait};
use crate::block_on;
use crate::cli::job::{ActionTarget, Wait};
use crate::output::{self, Format};

pub fn run(
    target: &ActionTarget,
    indexes: Option<&IndexSet>,
    wait: &Wait,
) -> anyhow::Result<ExitCode> {
    let (waiting, flags) = (wait.checked()?, &target.query);
    let client = Client::new(&flags.target);
    let path = format!("{}/retry", path_of(&target.job));
    let body = json!({ "indexes": indexes }).to_string();
    let changed: Retried = block_on(client.send_if(&target.condition, Method::POST, &path, body))??;
    match flags.output {
        Format::Json => output::print_one(&changed)?,
        Format::Table => {
            let tasks = changed.indexes.map(|it| format!(" {}", name_tasks(&it)));
            let mut text = format!(
                "job {}: retrying{}\n",
                changed.id,
                tasks.unwrap_or_default()
            );
            for job in changed.requeued.iter().chain(&changed.left) {
                let result = match &job.reason {
                    Some(reason) => format!("not requeued: {reason}"),
                    None => "requeued".to_owned(),
                };
                text += &output::visible(&format!("job {} ({}): {result}", job.id, job.name));
                text.push('\n');
            }
            output::write_out(text.as_bytes())?;
        }
    }
    let Some(waiting) = waiting else {
        return Ok(ExitCode::SUCCESS);
    };
    let mut jobs = [wait::Awaited::change(changed.id, None)];
    wait::until_finished(&mut jobs, waiting.deadline, &flags.target)
}

/// Returns a text such as "task 2" or "tasks 1-3".
pub(super) fn name_tasks(indexes: &IndexSet) -> String {
    match indexes.count() {
        1 => format!("task {indexes}"),
        _ => format!("tasks {indexes}"),
    }
}
