//! `caprock task files` and `caprock task cp`.

use std::process::ExitCode;

use anyhow::bail;
use caprock_client::ClientError;
use caprock_trees::download::top_name;
use serde::{Deserialize, Serialize};

use super::Found;
use crate::cli::operate::OneTask;
use crate::cli::{QueryFlags, Target};
use crate::cmd::copy::{Content, Request};
use crate::cmd::lookup::Named;
use crate::output::{self, Row};

/// An entry of `/files/browse`.
#[derive(Serialize, Deserialize)]
struct FileRow {
    #[serde(rename(deserialize = "path"))]
    name: String,
    mode: String,
    #[serde(rename(deserialize = "uid"))]
    owner: String,
    size: u64,
    /// In seconds since 1970.
    mtime: i64,
}

impl Row for FileRow {
    const TITLES: &'static [&'static str] = &["MODE", "OWNER", "SIZE", "MODIFIED", "NAME"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.mode.clone(),
            self.owner.clone(),
            self.size.to_string(),
            output::utc(self.mtime.saturating_mul(1000)),
            self.name.clone(),
        ]
    }
}

fn base_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

pub async fn list(
    named: &OneTask,
    directory: Option<&str>,
    query: &QueryFlags,
) -> anyhow::Result<ExitCode> {
    let mut found = Found::even_without_leader(named, &query.target).await?;
    let path = found.path_of(directory.unwrap_or_default());
    let listed = found.agent.browse::<Vec<FileRow>>(&path).await;
    let mut rows = listed.map_err(|error| found.unreadable(directory.unwrap_or("."), error))?;
    for row in &mut rows {
        row.name = base_name(&row.name).to_owned();
    }
    output::print(query.output, &rows, "files")?;
    Ok(ExitCode::SUCCESS)
}

pub async fn copy(
    named: &OneTask,
    request: Request<'_>,
    target: &Target,
) -> anyhow::Result<ExitCode> {
    request.check()?;
    let mut found = Found::even_without_leader(named, target).await?;
    let suffix = top_name(request.path).map_or("/.", |_| "");
    let path = found.path_of(request.path) + suffix;
    let unreadable = match found.agent.archive(&path).await {
        Ok(archive) => return request.receive(archive, Content::Archive).await,
        // Mesos agents serve only single files.
        Err(ClientError::Status {
            status: 403 | 404, ..
        }) => match found.agent.download(&path).await {
            Ok(file) => return request.receive(file, Content::File).await,
            Err(ClientError::Status { status: 400, .. }) => bail!(
                "the agent of task {} cannot send directories: upgrade it, or name a file",
                found.task.id()
            ),
            Err(error) => error,
        },
        Err(error) => error,
    };
    Err(found.unreadable(request.path, unreadable))
}
