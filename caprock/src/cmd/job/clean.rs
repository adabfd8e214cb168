//! `caprock job clean`: deletes what a finished job, or the old versions of a service, have in the
//! store.

use std::process::ExitCode;

use caprock_jobs::api::Cleaned;
use http::Method;

use super::workspace::size_text;
use super::{Client, path_of};
use crate::block_on;
use crate::cli::job::ActionTarget;
use crate::cmd::interaction::confirm_on_terminal;
use crate::output::{self, Format};

pub fn run(target: &ActionTarget, yes: bool) -> anyhow::Result<ExitCode> {
    let action = format!(
        "delete the stored files of job {} (of a running service, those of its old versions)",
        target.job
    );
    confirm_on_terminal(yes, &action)?;
    let client = Client::new(&target.query.target);
    let path = format!("{}/clean", path_of(&target.job));
    let sent = client.send_if(&target.condition, Method::POST, &path, "{}".to_owned());
    let cleaned: Cleaned = block_on(sent)??;
    match target.query.output {
        Format::Json => output::print_one(&cleaned)?,
        Format::Table => {
            let line = match cleaned.bytes {
                0 => format!("job {}: cleaned\n", cleaned.id),
                bytes => format!(
                    "job {}: cleaned; released {}\n",
                    cleaned.id,
                    size_text(bytes)
                ),
            };
            output::write_out(line.as_bytes())?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
