//! `caprock job history`: the recent versions of a service.

use std::process::ExitCode;

use caprock_jobs::view::VersionSummary;
use serde::Serialize;

use super::Client;
use crate::block_on;
use crate::cli::QueryFlags;
use crate::output::{self, Row, first_paragraph};

#[derive(Serialize)]
#[serde(transparent)]
struct VersionRow(VersionSummary);

impl Row for VersionRow {
    const TITLES: &'static [&'static str] = &[
        "VERSION",
        "CREATED",
        "STATE",
        "CHANGES",
        "AUTHOR",
        "REASON",
        "NO ROLLBACK",
    ];
    const OPTIONAL_COLUMNS: usize = 1;

    fn cells(&self) -> Vec<String> {
        let Self(version) = self;
        vec![
            version.version.to_string(),
            output::utc(version.created_at.0),
            version.state.to_string(),
            version.changes.join(", "),
            version.author.clone().unwrap_or_default(),
            first_paragraph(&version.failure).to_owned(),
            version.missing_files.clone().unwrap_or_default(),
        ]
    }
}

pub fn run(job: &str, flags: &QueryFlags) -> anyhow::Result<ExitCode> {
    let detail = block_on(Client::new(&flags.target).detail(job))??;
    anyhow::ensure!(
        detail.spec.service.is_some(),
        "job '{job}' is not a service and has no versions: 'caprock job list --all' shows past runs"
    );
    let rows: Vec<VersionRow> = detail.history.into_iter().map(VersionRow).collect();
    output::print(flags.output, &rows, "versions")?;
    Ok(ExitCode::SUCCESS)
}
