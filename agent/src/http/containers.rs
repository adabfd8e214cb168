//! `/containers` and `/monitor/statistics`: the running containers and their usage.

use std::collections::BTreeMap;

use caprock_agent_core::gpus;
use caprock_agent_core::view::{AgentView, ExecutorState, ExecutorView};
use caprock_auth::acl::Action::ViewContainers;
use caprock_cgroups::Usage;
use caprock_http::{Reply, reply};
use caprock_model::ContainerId;
use caprock_process::host;
use caprock_proto::MesosMessage;
use caprock_proto::mesos::v1::agent::call::GetContainers as GetContainersCall;
use caprock_proto::mesos::v1::agent::response::GetContainers;
use caprock_proto::mesos::v1::agent::response::get_containers::Container;
use caprock_proto::mesos::v1::{ContainerStatus, ResourceStatistics};
use http::HeaderMap;
use serde_json::{Value, json};

use super::legacy::write;
use super::{Context, Refusal, nested};

type Query = BTreeMap<String, String>;

/// Serves `/containers`.
pub async fn containers(
    context: &Context,
    headers: &HeaderMap,
    query: &Query,
) -> Result<Reply, Refusal> {
    if query.contains_key("executor_id") && !query.contains_key("framework_id") {
        let text = "Missing 'framework_id' with 'executor_id'";
        return Err(reply::bad_request(text).into());
    }
    let view = context.view().await?;
    let mut rows = Vec::new();
    let viewer = context.permission.viewer(&[ViewContainers]).await?;
    for executor in running(&view) {
        if !(viewer.may(ViewContainers, executor) && is_wanted(executor, query)) {
            continue;
        }
        let mut row = row(context, executor).await;
        row["container_id"] = json!(executor.container.as_str());
        row["status"] = status(executor);
        if let Some(usage) = measure_gpus(context, executor) {
            row["gpus"] = json!({
                "used": usage.busy(),
                "mem_used_bytes": usage.used_bytes,
                "mem_total_bytes": usage.total_bytes,
            });
        }
        rows.push(row);
    }
    Ok(write(headers, query, &Value::Array(rows)))
}

/// Serves `/monitor/statistics`.
pub async fn statistics(
    context: &Context,
    headers: &HeaderMap,
    query: &Query,
) -> Result<Reply, Refusal> {
    let view = context.view().await?;
    let mut rows = Vec::new();
    let viewer = context.permission.viewer(&[ViewContainers]).await?;
    for executor in running(&view) {
        if viewer.may(ViewContainers, executor) {
            rows.push(row(context, executor).await);
        }
    }
    Ok(write(headers, query, &Value::Array(rows)))
}

/// Adds usage statistics to the containers in a response of the operator API.
pub async fn add_statistics(context: &Context, view: &AgentView, found: &mut GetContainers) {
    for container in &mut found.containers {
        let id = ContainerId::from(container.container_id.value.as_str());
        let measured = match view.executor_of(&id) {
            Some(executor) => measure(context, executor).await,
            None => measure_parts(context, &id, vec![id.clone()]).await,
        };
        container.resource_statistics = measured.map(|usage| usage.statistics);
    }
}

/// Adds the containers that were launched through the agent API.
pub async fn add_nested(context: &Context, wanted: GetContainersCall, found: &mut GetContainers) {
    for (id, processes) in context.containerizer.nested_containers() {
        let shown = match id.len() {
            1 => wanted.show_standalone(),
            _ => wanted.show_nested(),
        };
        if !shown {
            continue;
        }
        let container_id = nested::to_proto(&id);
        let containerizer = context.containerizer.clone();
        let measure = move || containerizer.measure_path(&id, &[processes]);
        let measured = tokio::task::spawn_blocking(measure).await;
        found.containers.push(Container {
            framework_id: None,
            executor_id: None,
            executor_name: None,
            container_status: Some(ContainerStatus {
                container_id: Some(container_id.clone()),
                executor_pid: Some(processes.command),
                ..ContainerStatus::default()
            }),
            container_id,
            resource_statistics: measured.ok().map(|usage| usage.statistics),
        });
    }
}

/// Returns the executors whose containers have not terminated.
pub fn running(view: &AgentView) -> impl Iterator<Item = &ExecutorView> {
    let executors = view
        .frameworks
        .iter()
        .flat_map(|framework| &framework.executors);
    executors.filter(|executor| executor.state != ExecutorState::Terminated)
}

fn is_wanted(executor: &ExecutorView, query: &Query) -> bool {
    let fits = |name: &str, value: &str| query.get(name).is_none_or(|wanted| wanted == value);
    fits("container_id", executor.container.as_str())
        && fits("framework_id", executor.framework_id.as_str())
        && fits("executor_id", executor.id.as_str())
}

async fn row(context: &Context, executor: &ExecutorView) -> Value {
    let mut row = json!({
        "executor_id": executor.id.as_str(),
        "executor_name": executor.info.name(),
        "framework_id": executor.framework_id.as_str(),
        "source": executor.info.source(),
    });
    if let Some(usage) = measure(context, executor).await {
        row["statistics"] = proto_value(&usage.statistics);
    }
    row
}

fn status(executor: &ExecutorView) -> Value {
    let mut status = json!({ "container_id": { "value": executor.container.as_str() } });
    if let Some(pid) = executor.pid {
        status["executor_pid"] = json!(pid);
    }
    status
}

/// Measures the usage of an executor and its tasks, and adds their limits.
pub async fn measure(context: &Context, executor: &ExecutorView) -> Option<Usage> {
    let mut usage = measure_parts(context, &executor.container, executor.parts()).await?;
    add_limits(&mut usage.statistics, executor);
    Some(usage)
}

/// Returns the latest measurement of the GPUs of an executor and its tasks, if they have any.
pub fn measure_gpus(context: &Context, executor: &ExecutorView) -> Option<gpus::Usage> {
    let mut containers = executor.parts();
    containers.push(executor.container.clone());
    context
        .containerizer
        .settings()
        .tools
        .gpus
        .usage_of(&containers)
}

/// Adds the requests and the effective limits. An unlimited resource is reported as the whole
/// amount available (Mesos: `MesosContainerizerProcess::usage`).
fn add_limits(statistics: &mut ResourceStatistics, executor: &ExecutorView) {
    let is_unlimited = |name: &str| {
        let mut limits = executor.launched_tasks.iter().map(|task| &task.info.limits);
        limits.any(|limits| {
            limits
                .get(name)
                .is_some_and(|limit| limit.value.is_infinite())
        })
    };
    let machine = host::stats();
    let limit = |name: &str, total: &str, requested: f64| match is_unlimited(name) {
        true => machine[total].as_f64().unwrap_or(requested),
        false => requested,
    };
    let cpus = executor.resources.cpus().to_f64();
    let bytes = executor.resources.mem().to_f64() * 1_048_576.0;
    statistics.cpus_soft_limit = Some(cpus);
    statistics.mem_soft_limit_bytes.get_or_insert(bytes as u64);
    let cpus = limit("cpus", "cpus_total", cpus);
    let bytes = limit("mem", "mem_total_bytes", bytes);
    statistics.cpus_limit.get_or_insert(cpus);
    statistics.mem_limit_bytes.get_or_insert(bytes as u64);
}

async fn measure_parts(
    context: &Context,
    container: &ContainerId,
    parts: Vec<ContainerId>,
) -> Option<Usage> {
    let (containerizer, container) = (context.containerizer.clone(), container.clone());
    let measure = move || containerizer.measure(&container, &parts);
    tokio::task::spawn_blocking(measure).await.ok().flatten()
}

/// Converts a v1 API message for embedding in a legacy document.
pub fn proto_value(message: &impl MesosMessage) -> Value {
    serde_json::from_str(&message.to_json()).unwrap_or_default()
}
