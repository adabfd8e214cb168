//! `/disk`: what occupies the disk of the work directory.

use std::time::Duration;

use caprock_auth::acl::Action::{ViewContainers, ViewRoles};
use caprock_auth::containers::sees_disk_entry;
use caprock_http::{Reply, reply};
use http::{HeaderMap, StatusCode};
use serde_json::json;

use super::{Context, Refusal};

/// This is shorter than the timeout of the masters' proxy, so that the caller learns the cause.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Serves `/disk`.
pub async fn usage(context: &Context, headers: &HeaderMap) -> Result<Reply, Refusal> {
    let view = context.view().await?;
    let viewer = context
        .permission
        .viewer(&[ViewContainers, ViewRoles])
        .await?;
    let measured = tokio::time::timeout(TIMEOUT, context.containerizer.report_disk(view)).await;
    let measured = measured.map_err(|_| {
        let text = "The agent is still measuring its files: try again in a minute";
        reply::text(StatusCode::SERVICE_UNAVAILABLE, text)
    })?;
    let usage = measured.map_err(|error| {
        let text = format!("Cannot measure the work directory: {error}");
        reply::text(StatusCode::INTERNAL_SERVER_ERROR, text)
    })?;
    let seen =
        usage.seen_by(|entry| viewer.allows(|rules, who| sees_disk_entry(rules, who, entry)));
    Ok(reply::json(headers, None, json!(seen).to_string()))
}
