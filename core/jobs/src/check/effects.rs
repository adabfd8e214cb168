//! Fields that have no effect in the job that sets them.
//!
//! These are harmless, and let a file that serves several purposes keep a field, so they only cause
//! a warning. [`crate::check`] rejects a field whose missing effect could change a result.

use super::Problem;
use crate::spec::{Health, Spec};

pub(super) fn warnings(spec: &Spec) -> Vec<Problem> {
    let service = spec.service.as_ref();
    let is_service = service.is_some();
    let idle = [
        (
            "backoff",
            spec.backoff.is_some() && !is_service && spec.retries == 0,
            "without 'retries': add that, or remove this",
        ),
        (
            "max_failures",
            spec.max_failures >= spec.task_count().max(1),
            "unless the job has more tasks than that: lower it, or set 'retries' to limit the \
             attempts of one task",
        ),
        (
            "duration",
            spec.duration.is_some() && is_service,
            "on a service: remove it",
        ),
        (
            "slurm.signal",
            is_service && spec.slurm.as_ref().is_some_and(|it| it.signal.is_some()),
            "on a service, which has no time limit: remove it",
        ),
        (
            "lost_after",
            spec.lost_after.is_some() && spec.is_stateful(),
            "with persistent volumes, whose instances wait for their agents: remove it",
        ),
        (
            "dirty",
            spec.dirty && spec.commit.is_none(),
            "without 'commit': add that, or remove this",
        ),
        (
            "spread",
            spec.spread.is_some() && spec.every_agent,
            "with 'every_agent': remove it",
        ),
        (
            "service.keep_count",
            service.is_some_and(|it| it.keep_count) && spec.every_agent,
            "with 'every_agent': remove it",
        ),
        (
            "service.auto_promote",
            service.is_some_and(|it| it.auto_promote && it.canaries == 0),
            "without 'canaries': add them, or remove this",
        ),
    ];
    let health = service.and_then(|it| it.health.as_ref());
    let health = health.into_iter().flat_map(of_health);
    let idle = idle.into_iter().chain(health).filter(|it| it.1);
    let mut found = Vec::from_iter(idle.map(|(field, _, why)| Problem {
        field,
        text: format!("it has no effect {why}"),
    }));
    for sidecar in &spec.sidecars {
        let idle = sidecar.health.iter().flat_map(of_health).filter(|it| it.1);
        found.extend(idle.map(|(field, _, why)| {
            let (name, field) = (&sidecar.name, field.trim_start_matches("service."));
            Problem {
                field: "sidecars",
                text: format!("'{name}': {field}: it has no effect {why}"),
            }
        }));
    }
    found
}

fn of_health(health: &Health) -> [(&'static str, bool, &'static str); 2] {
    [
        (
            "service.health.port",
            health.port.is_some() && health.command.is_some(),
            "on a 'command' check: remove it",
        ),
        (
            "service.health.failures",
            !health.restart && health.failures != Health::default().failures,
            "with 'restart: false': remove it",
        ),
    ]
}
