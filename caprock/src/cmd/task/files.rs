//! `caprock task files` and `caprock task cp`.

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use serde::{Deserialize, Serialize};

use super::Found;
use crate::cli::operate::OneTask;
use crate::cli::{QueryFlags, Target};
use crate::output::{self, Format, Row};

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
    file: &str,
    destination: &Path,
    format: Format,
    target: &Target,
) -> anyhow::Result<ExitCode> {
    anyhow::ensure!(
        format == Format::Table || destination != Path::new("-"),
        "the file and -o json cannot share standard output: name a local file"
    );
    let mut found = Found::even_without_leader(named, target).await?;
    let path = found.path_of(file);
    let download = found.agent.download(&path).await;
    let mut download = download.map_err(|error| found.unreadable(file, error))?;
    let incomplete = || format!("the download of {file} is incomplete");
    if destination == Path::new("-") {
        while !output::is_closed()
            && let Some(data) = download.next().await.with_context(incomplete)?
        {
            output::write_out(&data)?;
        }
        return Ok(ExitCode::SUCCESS);
    }
    let destination = match destination.is_dir() {
        true => destination.join(base_name(file)),
        false => destination.to_owned(),
    };
    let cannot_write = || format!("cannot write {}", destination.display());
    let report = || {
        if format == Format::Json {
            let written = destination.to_string_lossy();
            output::print_one(&serde_json::json!({"name": file, "destination": written}))?;
        }
        anyhow::Ok(ExitCode::SUCCESS)
    };
    // A device or a pipe, such as /dev/null, must be written to and not replaced.
    if destination.metadata().is_ok_and(|it| !it.is_file()) || destination.is_symlink() {
        let mut file = std::fs::File::create(&destination).with_context(cannot_write)?;
        while let Some(data) = download.next().await.with_context(incomplete)? {
            file.write_all(&data).with_context(cannot_write)?;
        }
        return report();
    }
    // A broken download must not leave a partial file under the final name.
    let absolute = std::path::absolute(&destination)?;
    let directory = absolute.parent().unwrap_or(&absolute);
    let mut partial = tempfile::NamedTempFile::new_in(directory).with_context(cannot_write)?;
    while let Some(data) = download.next().await.with_context(incomplete)? {
        partial.write_all(&data).with_context(cannot_write)?;
    }
    partial.persist(&destination).with_context(cannot_write)?;
    report()
}
