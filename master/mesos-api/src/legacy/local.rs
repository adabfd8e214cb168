//! Endpoints that every member answers for itself.

use std::sync::Arc;

use caprock_http::{Reply, reply};
use caprock_master_access::{Caller, leadership};
use caprock_master_monitoring::metrics::{self, MetricSources};
use caprock_master_state::machine::Leading;
use caprock_model::parse_duration;
use caprock_process::version;
use caprock_raft_store::Leadership;
use http::StatusCode;
use http::request::Parts;
use serde_json::{Value, json};

use super::{Parameters, json as json_reply};
use crate::operator::OperatorApi;

pub(super) fn version() -> Value {
    Value::Object(version::fields())
}

pub(super) fn flags(api: &OperatorApi) -> Value {
    json!({"flags": api.published.config().flags()})
}

/// Redirects to the leader, which may be this member, with 307.
pub(super) fn redirect(api: &OperatorApi) -> Reply {
    match api.store.current_leadership() {
        Leadership::Leading { .. } => {
            let own = format!("{}:{}", api.member.hostname, api.member.port);
            leadership::redirect_to(&own, None)
        }
        other => leadership::redirect(&other, None),
    }
}

pub(super) async fn metrics_snapshot(
    sources: &Arc<MetricSources>,
    caller: Caller,
    parts: &Parts,
    parameters: &Parameters,
) -> Reply {
    if let Some(timeout) = parameters.get("timeout")
        && let Err(error) = parse_duration(timeout)
    {
        return reply::bad_request(format!("Invalid timeout '{timeout}': {error}"));
    }
    let sources = Arc::clone(sources);
    match tokio::task::spawn_blocking(move || metrics::snapshot(&sources, &caller)).await {
        Ok(values) => json_reply(parts, parameters, &json!(values.named)),
        Err(error) => reply::unfinished(&error),
    }
}

pub(super) fn logging_toggle(api: &OperatorApi, parameters: &Parameters) -> Reply {
    api.logging_level.toggle(parameters)
}

/// Rejects a request for a file. A master serves no files, so every path is unknown.
pub(super) fn files(parameters: &Parameters) -> Reply {
    match parameters.get("path") {
        Some(path) if !path.is_empty() => reply::status_line(StatusCode::NOT_FOUND),
        _ => reply::bad_request("Expecting 'path=value' in query.\n"),
    }
}
