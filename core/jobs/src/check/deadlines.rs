//! Times that a service allows its instances, but that its updates do not wait for.
//!
//! They only cause a warning, because an instance need not use all of its time.

use caprock_model::DurationMs;

use super::Problem;
use crate::spec::{Health, Service, Spec};

pub(super) fn warnings(spec: &Spec) -> Vec<Problem> {
    let Some(service) = &spec.service else {
        return Vec::new();
    };
    let has_fixed_port = spec.named_ports.values().any(|it| it.fixed().is_some());
    let is_exclusive = spec.every_agent || spec.one_per_agent || has_fixed_port;
    let waits_for_exit = service.stop_first || spec.is_stateful() || is_exclusive;
    let checks = spec.sidecars.iter().filter_map(|it| it.health.as_ref());
    let graces = checks.chain(&service.health).map(|it| it.grace);
    let grace = graces
        .filter(|it| *it != Health::default().grace)
        .max_by_key(|it| it.0);
    let steps = [
        ("stop_delay", service.stop_delay.filter(|_| waits_for_exit)),
        ("stop_grace", spec.stop_grace.filter(|_| waits_for_exit)),
        ("grace", grace),
    ];
    let steps = steps
        .into_iter()
        .filter_map(|(name, time)| Some((name, time?.0)));
    let (names, times): (Vec<&str>, Vec<DurationMs>) = steps.unzip();
    let healthy = service
        .min_healthy_time
        .unwrap_or(Service::MIN_HEALTHY_TIME)
        .0;
    let total = DurationMs(
        times
            .iter()
            .fold(healthy.0, |sum, it| sum.saturating_add(it.0)),
    );
    let deadline = service
        .progress_deadline
        .unwrap_or(Service::PROGRESS_DEADLINE)
        .0;
    Vec::from_iter((!names.is_empty() && total > deadline).then(|| Problem {
        field: "service.progress_deadline",
        text: format!(
            "an update is rolled back after {deadline}, but '{}' and 'min_healthy_time' allow an \
             instance {total}: set a longer deadline",
            names.join("', '")
        ),
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Nomad had the same trap (hashicorp/nomad#8487).
    #[test]
    fn times_beyond_the_progress_deadline_cause_a_warning() {
        let health = |grace| json!({"command": "true", "grace": grace});
        for (stop_grace, service, expected) in [
            ("1s", json!({"health": health("30m")}), 1),
            (
                "1s",
                json!({"health": health("30m"), "progress_deadline": "1h"}),
                0,
            ),
            ("2h", json!({"stop_first": true}), 1),
            ("2h", json!({}), 0),
            ("6m", json!({"stop_first": true, "health": health("6m")}), 1),
        ] {
            let job =
                json!({"name": "a", "command": "b", "stop_grace": stop_grace, "service": service});
            let spec = crate::read(job).unwrap().0;
            assert_eq!(warnings(&spec).len(), expected, "{stop_grace} {service}");
        }
    }

    #[test]
    fn stop_grace_counts_if_an_agent_takes_only_one_instance() {
        for field in ["every_agent", "one_per_agent"] {
            let mut job = json!({"name": "a", "command": "b", "stop_grace": "2h", "service": {}});
            job[field] = json!(true);
            let spec = crate::read(job).unwrap().0;
            assert_eq!(warnings(&spec).len(), 1, "{field}");
        }
    }
}
