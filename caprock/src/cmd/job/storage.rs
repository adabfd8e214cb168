//! `caprock job storage`: what fills the store, by owner and by job.

use std::process::ExitCode;

use caprock_jobs::view::storage::{JobStorage, OwnerStorage, Storage};
use serde::Serialize;

use super::Client;
use super::workspace::size_text;
use crate::block_on;
use crate::cli::QueryFlags;
use crate::output::{self, Format, Row};

const NOTE: &str = "Content that jobs or versions share counts for each of them, but only once \
                    for their owner.\nAn owner is charged at least 16 kB for each stored piece, \
                    or 64 kB for a small result.\n'caprock job clean ID' releases the files of a \
                    finished job, or the old versions of a service.";

#[derive(Serialize)]
#[serde(transparent)]
struct OwnerRow(OwnerStorage);

#[derive(Serialize)]
#[serde(transparent)]
struct JobRow(JobStorage);

fn size_cell(bytes: u64) -> String {
    if bytes == 0 {
        return String::new();
    }
    size_text(bytes)
}

impl Row for OwnerRow {
    const TITLES: &'static [&'static str] = &["OWNER", "USED", "WITHOUT A JOB"];
    const OPTIONAL_COLUMNS: usize = 1;

    fn cells(&self) -> Vec<String> {
        let Self(owner) = self;
        vec![
            owner.owner.clone(),
            size_text(owner.used_bytes),
            size_cell(owner.unused_bytes),
        ]
    }
}

impl Row for JobRow {
    const TITLES: &'static [&'static str] = &[
        "ID",
        "NAME",
        "OWNER",
        "WORKSPACE",
        "OLD VERSIONS",
        "RESULTS",
        "KEPT UNTIL",
    ];

    fn cells(&self) -> Vec<String> {
        let Self(job) = self;
        let until = job.expires_at.map(|at| output::utc(at.0));
        vec![
            job.id.to_string(),
            job.name.clone(),
            job.owner.clone(),
            size_cell(job.workspace_bytes),
            size_cell(job.old_versions_bytes),
            size_cell(job.results_bytes),
            until.unwrap_or_else(|| "in use".to_owned()),
        ]
    }
}

pub fn run(limit: usize, flags: &QueryFlags) -> anyhow::Result<ExitCode> {
    let path = format!("/job-storage?limit={limit}");
    let storage: Storage = block_on(Client::new(&flags.target).get(&path))??;
    if flags.output == Format::Json {
        output::print_one(&storage)?;
        return Ok(ExitCode::SUCCESS);
    }
    let [used, limit] = [storage.used_bytes, storage.limit_bytes].map(size_text);
    let totals = format!("The store has {used}. One owner may fill {limit} (max-store-size).\n\n");
    output::write_out(totals.as_bytes())?;
    let owners = Vec::from_iter(storage.owners.into_iter().map(OwnerRow));
    output::print(flags.output, &owners, "files")?;
    if owners.iter().any(|it| it.0.unused_bytes > 0) {
        eprintln!("An upload without a job gives way to its owner's new files after 10 minutes.");
    }
    let jobs = Vec::from_iter(storage.jobs.into_iter().map(JobRow));
    if !jobs.is_empty() {
        output::write_out(b"\n")?;
        output::print(flags.output, &jobs, "jobs")?;
        eprintln!("\n{NOTE}");
    }
    if storage.omitted_jobs > 0 {
        let omitted = storage.omitted_jobs;
        eprintln!("Smaller jobs that are not shown: {omitted}. --limit shows more.");
    }
    Ok(ExitCode::SUCCESS)
}
