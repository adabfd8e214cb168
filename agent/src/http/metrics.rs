//! The agent's metrics: `/metrics/snapshot` as a flat object with Mesos' names, and `/metrics` for
//! Prometheus.

use std::collections::BTreeMap;

use caprock_agent_core::view::AgentView;
use caprock_http::prometheus::{self, Kind};
use caprock_http::{Reply, reply};
use caprock_model::parse_duration;
use caprock_model::resources::usage;
use caprock_process::metrics::Values;
use caprock_process::{clock, host, open_files};
use http::HeaderMap;
use serde_json::json;

use super::legacy::write;
use super::{Context, Refusal, container_metrics};

/// Serves `/metrics/snapshot`.
pub async fn snapshot(
    context: &Context,
    headers: &HeaderMap,
    query: &BTreeMap<String, String>,
) -> Result<Reply, Refusal> {
    if let Some(timeout) = query.get("timeout") {
        parse_duration(timeout).map_err(|error| {
            reply::bad_request(format!("Invalid timeout '{timeout}': {error}."))
        })?;
    }
    let view = context.view().await?;
    Ok(write(headers, query, &json!(of(context, &view).named)))
}

/// Serves `/metrics`.
pub async fn for_prometheus(context: &Context, headers: &HeaderMap) -> Result<Reply, Refusal> {
    let view = context.view().await?;
    let (counters, gauges) = container_metrics::of(context, &view).await;
    let metrics = [
        (Kind::Unknown, of(context, &view)),
        (Kind::Counter, counters),
        (Kind::Gauge, gauges),
    ];
    Ok(prometheus::answer(headers, &metrics))
}

/// Collects all metrics.
pub fn of(context: &Context, view: &AgentView) -> Values {
    let mut values = Values::default();
    for (name, value) in &view.metrics {
        values.set(*name, *value);
    }
    let uptime = (clock::now() - view.started_at).seconds_f64();
    values.set("slave/uptime_secs", uptime);
    for (name, value) in usage(&view.total, &view.used) {
        values.set(format!("slave/{name}"), value);
    }
    for (name, value) in context.containerizer.metrics() {
        values.set(name, value);
    }
    host::gauges(&mut values);
    open_files::gauges(&mut values);
    caprock_process::log_queue::counters(&mut values);
    values.set(
        "caprock/certificate_end_secs",
        context.tls.certificate_end(),
    );
    values
}
