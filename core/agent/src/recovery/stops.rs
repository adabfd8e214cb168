//! The order and the grace periods in which containers stop when their machine shuts down. The
//! agent has exited by then, so both come from its checkpoints.

use std::cmp::Reverse;

use bytes::Bytes;
use caprock_model::{ContainerId, DurationMs};

use super::Loaded;
use crate::checkpoint::DecodeError;
use crate::command_task::kill_grace;
use crate::config::Config;
use crate::executor::Executor;
use crate::view::ExecutorKind;

/// A container, and its time from SIGTERM to SIGKILL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stop {
    pub container: ContainerId,
    pub grace: DurationMs,
}

/// Returns sequences that run concurrently. Each container waits for the previous one in its own.
pub fn stops_in(
    records: &[(Bytes, Bytes)],
    config: &Config,
) -> Result<Vec<Vec<Stop>>, DecodeError> {
    let loaded = Loaded::from_records(records)?;
    let executors = loaded
        .frameworks
        .values()
        .flat_map(|it| it.executors.values());
    Ok(executors.flat_map(|it| stops_of(it, config)).collect())
}

fn stops_of(executor: &Executor, config: &Config) -> Vec<Vec<Stop>> {
    let mut tasks = Vec::from_iter(executor.tasks.iter().filter(|(_, it)| !it.is_terminal()));
    if executor.kind != ExecutorKind::Pods {
        // A custom executor needs as long as its slowest task, and at least its own grace period.
        let own = executor
            .shutdown_grace()
            .unwrap_or(config.executor_shutdown_grace_period);
        let grace = tasks
            .iter()
            .map(|(_, task)| kill_grace(config, &task.info, None))
            .chain((executor.kind == ExecutorKind::Custom).then_some(own))
            .max()
            .unwrap_or_default();
        let container = executor.container.clone();
        return vec![vec![Stop { container, grace }]];
    }
    // A main task may need its sidecars until it has exited, for example a proxy to its database.
    let order = executor.start_order();
    tasks.sort_by_key(|(id, _)| Reverse(order.iter().position(|it| it == *id)));
    let stops = tasks.into_iter().filter_map(|(_, task)| {
        Some(Stop {
            container: task.process.as_ref()?.container.clone(),
            grace: kill_grace(config, &task.info, None),
        })
    });
    if order.is_empty() {
        stops.map(|stop| vec![stop]).collect()
    } else {
        vec![stops.collect()]
    }
}
