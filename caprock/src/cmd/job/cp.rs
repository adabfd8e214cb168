//! `caprock job cp`: files of a job's tasks, which the leader reads from the store or from their
//! sandboxes.

use std::process::ExitCode;

use anyhow::anyhow;
use caprock_client::{ClientError, Operator};
use caprock_http::download::TAR;
use caprock_jobs::view::files::INDEXED;

use super::{Client, encoded, path_of, plain};
use crate::block_on;
use crate::cli::job::CopyFlags;
use crate::cmd::copy::{Content, Request};
use crate::cmd::last_known;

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
    let mut route = format!(
        "{}/files?path={}",
        path_of(&flags.job),
        encoded(&flags.path)
    );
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
    let operator = Client::new(&flags.target).operator;
    let (headers, download) = last_known::read(&flags.target, &operator, open).await?;
    let content = match headers.contains_key(INDEXED) {
        true => Content::IndexedArchive,
        false => Content::Archive,
    };
    request.receive(download, content).await
}
