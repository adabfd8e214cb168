//! Reports a master that is older than the previous release, which this CLI does not support.
//!
//! Asking for the version costs a request. So a command asks only after a master has rejected it,
//! or before it sends a condition that an older master would silently ignore.

use std::time::Duration;

use caprock_client::{ClientError, Masters, Operator};
use caprock_model::release::{PREVIOUS, is_supported};
use serde::Deserialize;

use crate::connection::Connection;

const TIMEOUT: Duration = Duration::from_secs(2);

/// A master's reason for rejecting a request, without its address and the HTTP status.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct Rejection {
    pub status: u16,
    pub text: String,
}

#[derive(Deserialize)]
struct Version {
    caprock_version: String,
}

/// Fails if the master that answers is too old.
pub async fn refuse(masters: &Masters) -> anyhow::Result<()> {
    let advice = Box::pin(advice(masters)).await;
    advice.map_or(Ok(()), |it| Err(anyhow::anyhow!(it)))
}

/// Returns advice if a master has rejected a command and is too old.
pub fn after_failure(error: &anyhow::Error) -> Option<String> {
    if !error.chain().any(is_rejection) {
        return None;
    }
    let masters = Connection::current().target().ok()?;
    crate::block_on(Box::pin(advice(&masters))).ok()?
}

fn is_rejection(cause: &(dyn std::error::Error + 'static)) -> bool {
    let is_final = |it: &ClientError| it.code().is_some() && !it.is_retryable();
    cause.is::<Rejection>() || cause.downcast_ref().is_some_and(is_final)
}

/// Returns nothing if the version is unknown, because the command then reports its own failure.
async fn advice(masters: &Masters) -> Option<String> {
    let once = Operator::new(masters.clone(), Duration::ZERO);
    let response = tokio::time::timeout(TIMEOUT, once.get_response("/version")).await;
    let version: Version = serde_json::from_slice(response.ok()?.ok()?.body()).ok()?;
    let version = version.caprock_version;
    (!is_supported(&version)).then(|| {
        format!(
            "a master or gateway runs Caprock {}, but this CLI needs {PREVIOUS} or later: \
             use the CLI of that release, or upgrade the cluster",
            crate::output::visible(&version)
        )
    })
}
