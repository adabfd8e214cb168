//! `caprock job cp`: files of a job's tasks, which the leader reads from the store or from their
//! sandboxes.

use std::io;
use std::process::ExitCode;

use anyhow::anyhow;
use caprock_client::agent::Download;
use caprock_client::{ClientError, Operator};
use caprock_http::download::TAR;
use caprock_jobs::view::files::{FAILED, INDEXED, JOB_ID};
use http::HeaderMap;

use super::{Client, encoded, path_of, plain};
use crate::block_on;
use crate::cli::job::CopyFlags;
use crate::cmd::copy::{Content, Failed, Request};
use crate::cmd::last_known;

/// How often a broken download begins again. That outlasts the restart of five masters in turn.
const RESTARTS_MAX: usize = 5;

pub fn run(flags: &CopyFlags) -> anyhow::Result<ExitCode> {
    block_on(Box::pin(copy(flags)))?
}

async fn copy(flags: &CopyFlags) -> anyhow::Result<ExitCode> {
    let request = Request {
        path: &flags.path,
        destination: &flags.destination,
        format: flags.output,
    };
    request.check()?;
    let operator = Client::new(&flags.target).operator;
    let (headers, download) = open(flags, &flags.job, &operator).await?;
    // Meanwhile, the name may come to mean a newer job.
    let id = headers.get(JOB_ID).and_then(|it| it.to_str().ok());
    let job = id.unwrap_or(&flags.job);
    let content = match headers.contains_key(INDEXED) {
        true => Content::IndexedArchive,
        false => Content::Archive,
    };
    if headers.contains_key(FAILED) {
        eprintln!("warning: the files of a failed or cancelled task may be incomplete");
    }
    let failed = |headers: &HeaderMap| Failed::parse(headers.get(FAILED).filter(|_| !flags.force));
    let transfer = request.begin(content)?;
    let mut transfer = transfer.take(download, failed(&headers)).await?;
    for _ in 0..RESTARTS_MAX {
        if !transfer.is_broken {
            break;
        }
        eprintln!("the download has broken off; reconnecting");
        match open(flags, job, &operator).await {
            Ok((headers, download)) => transfer = transfer.take(download, failed(&headers)).await?,
            Err(error) => {
                transfer.error = Some(io::Error::other(format!("{error:#}")));
                break;
            }
        }
    }
    request.end(transfer)
}

/// Starts the download at any master that answers.
async fn open(
    flags: &CopyFlags,
    job: &str,
    operator: &Operator,
) -> anyhow::Result<(HeaderMap, Download)> {
    let mut route = format!("{}/files?path={}", path_of(job), encoded(&flags.path));
    route.extend(flags.index.map(|index| format!("&index={index}")));
    let open = async |operator: &Operator| {
        let client = Client::with_operator(&flags.target, operator.clone());
        let route = client.in_team(&route).await?;
        let opened = Box::pin(operator.download(&route, TAR)).await;
        opened.map_err(|error| match error {
            // The masters are available, and the text names the agents that are not.
            ClientError::Status {
                status: 502, text, ..
            } => anyhow!(text),
            other => plain(other),
        })
    };
    last_known::read(&flags.target, operator, open).await
}
