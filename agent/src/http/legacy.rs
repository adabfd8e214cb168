//! The legacy JSON endpoints, which predate the v1 API.

use std::collections::BTreeMap;

use caprock_auth::acl::Action::{ViewExecutors, ViewFlags, ViewFrameworks, ViewRoles, ViewTasks};
use caprock_http::{Reply, reply};
use caprock_process::version;
use http::HeaderMap;
use serde_json::{Value, json};

use super::{Context, Refusal, state};

type Query = BTreeMap<String, String>;

/// Serves `/state`.
pub async fn state(
    context: &Context,
    headers: &HeaderMap,
    query: &Query,
) -> Result<Reply, Refusal> {
    let view = context.view().await?;
    let hiding = [
        ViewFrameworks,
        ViewTasks,
        ViewExecutors,
        ViewRoles,
        ViewFlags,
    ];
    let viewer = context.permission.viewer(&hiding).await?;
    let mut seen = viewer.without_hidden(&view);
    viewer.hide_executors(&mut seen);
    let document = state::document(context, &viewer, &seen);
    Ok(write(headers, query, &document))
}

/// Serves `/flags`.
pub fn flags(context: &Context, headers: &HeaderMap, query: &Query) -> Reply {
    write(headers, query, &json!({ "flags": context.config.flags() }))
}

/// Serves `/version`.
pub fn version(headers: &HeaderMap, query: &Query) -> Reply {
    write(headers, query, &Value::Object(version::fields()))
}

/// Serves `/containerizer/debug`. It lists no pending operations, because anything that can hang is
/// already reported as a launching container.
pub fn containerizer_debug(headers: &HeaderMap, query: &Query) -> Reply {
    write(headers, query, &json!({ "pending": [] }))
}

/// Serves `/networks`. The list is empty if this agent cannot set up networks.
pub fn networks(context: &Context, headers: &HeaderMap, query: &Query) -> Reply {
    let networks = context.containerizer.settings().tools.networks.as_ref();
    let names = networks
        .map(caprock_networks::Networks::available)
        .unwrap_or_default();
    write(headers, query, &json!(names))
}

/// Writes a JSON document, or JSONP if the query names a callback.
pub fn write(headers: &HeaderMap, query: &Query, document: &Value) -> Reply {
    reply::json(
        headers,
        query.get("jsonp").map(String::as_str),
        document.to_string(),
    )
}
