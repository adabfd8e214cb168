//! `caprock job cancel`: cancels each of several jobs, even if another one fails.

use std::process::ExitCode;

use anyhow::ensure;
use caprock_jobs::view::{State, Summary};
use caprock_model::team;
use http::Method;
use serde::Deserialize;

use super::{Client, name_of, path_of};
use crate::cli::QueryFlags;
use crate::output::{self, Format};
use crate::{block_on, connection};

#[derive(Deserialize)]
struct Cancelled {
    id: u64,
    #[serde(default)]
    kept_volumes: usize,
}

pub fn run(jobs: &[String], flags: &QueryFlags) -> anyhow::Result<ExitCode> {
    let client = Client::new(&flags.target);
    let (mut ids, mut failures) = (Vec::new(), 0);
    block_on(async {
        for job in jobs {
            match cancel(&client, job).await {
                Ok(id) => ids.push(id),
                Err(error) if jobs.len() == 1 => return Err(error),
                Err(error) => {
                    failures += 1;
                    let text = format!("cannot cancel '{job}': {:#}", connection::explain(error));
                    eprintln!("caprock: {}", output::visible(text.trim_end()));
                }
            }
        }
        Ok(())
    })??;
    match flags.output {
        Format::Json => output::print_one(&ids)?,
        Format::Table if ids.is_empty() => {}
        Format::Table => {
            let ids: Vec<String> = ids.iter().map(u64::to_string).collect();
            output::write_out(format!("cancelled: {}\n", ids.join(" ")).as_bytes())?;
            if let Err(error) = block_on(report_namesakes(&client, jobs))? {
                let text = format!("cannot check for other jobs with the same name: {error:#}");
                eprintln!("warning: {}", output::visible(&text));
            }
        }
    }
    ensure!(
        failures == 0,
        "could not cancel {failures} of {} jobs",
        jobs.len()
    );
    Ok(ExitCode::SUCCESS)
}

async fn cancel(client: &Client, job: &str) -> anyhow::Result<u64> {
    let path = path_of(job);
    let Cancelled { id, kept_volumes } = client.send(Method::DELETE, &path, String::new()).await?;
    if kept_volumes > 0 {
        eprintln!(
            "job {id} keeps its persistent volumes ({kept_volumes}): 'caprock job status {id}' \
             lists them, and 'caprock volume destroy' deletes one"
        );
    }
    Ok(id)
}

/// A name means only the newest job, so the user must learn about older ones that continue.
async fn report_namesakes(client: &Client, jobs: &[String]) -> anyhow::Result<()> {
    let names: Vec<_> = jobs
        .iter()
        .filter(|it| it.parse::<u64>().is_err())
        .collect();
    if names.is_empty() {
        return Ok(());
    }
    let unfinished: Vec<Summary> = client.get("/jobs").await?;
    for name in names {
        let name = team::resolve(name, client.team().await?);
        let continues = |it: &&Summary| name_of(it) == name && it.state != State::Cancelling;
        let others: Vec<_> = unfinished.iter().filter(continues).collect();
        if let Some(other) = others.first() {
            eprintln!(
                "note: other unfinished jobs named '{}' were not cancelled: {}, such as job {}. \
                 Cancel them by ID",
                output::visible(&name),
                others.len(),
                other.id
            );
        }
    }
    Ok(())
}
