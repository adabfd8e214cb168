//! Times that a service allows its instances, but that its own `progress_deadline` cuts short. The
//! default deadline grows to fit them.

use caprock_model::DurationMs;

use super::{Problem, problem};
use crate::spec::{Service, Spec};

const FIELD: &str = "service.progress_deadline";

pub(super) fn check(spec: &Spec, service: &Service) -> Result<(), Problem> {
    let Some(deadline) = service.progress_deadline.map(|it| it.0) else {
        return Ok(());
    };
    let minimum = min_healthy_time(service);
    if deadline <= minimum {
        let text = format!(
            "{deadline} is not longer than min_healthy_time ({minimum}), so every update would be \
             rolled back"
        );
        return problem(FIELD, text);
    }
    match longest_grace(spec).filter(|grace| *grace > deadline) {
        Some(grace) => problem(
            FIELD,
            format!(
                "an update would be rolled back after {deadline}, although the 'grace' of a \
                 health check allows {grace} for the start: remove 'progress_deadline', or \
                 shorten 'grace'"
            ),
        ),
        None => Ok(()),
    }
}

/// Warns of times that exceed the deadline together. An instance need not use all of them.
pub(super) fn warnings(spec: &Spec) -> Vec<Problem> {
    let service = spec.service.as_ref();
    let Some((service, deadline)) = service.and_then(|it| Some((it, it.progress_deadline?.0)))
    else {
        return Vec::new();
    };
    let waits_for_exit = spec.update_waits_for_exit();
    let stop = [
        ("stop_delay", service.stop_delay),
        ("stop_grace", spec.stop_grace),
    ];
    let stop = stop.into_iter().filter(|_| waits_for_exit);
    let stop = stop.filter_map(|(name, time)| Some((name, time?.0)));
    // A definition that was read from the cluster has the default, which is the deadline.
    let grace = longest_grace(spec).filter(|it| *it != deadline);
    let steps = stop.chain(grace.map(|it| ("grace", it)));
    let (names, times): (Vec<&str>, Vec<DurationMs>) = steps.unzip();
    let healthy = min_healthy_time(service);
    let total = DurationMs(
        times
            .iter()
            .fold(healthy.0, |sum, it| sum.saturating_add(it.0)),
    );
    Vec::from_iter((!names.is_empty() && total > deadline).then(|| Problem {
        field: FIELD,
        text: format!(
            "an update is rolled back after {deadline}, but '{}' and 'min_healthy_time' allow an \
             instance {total}: set a longer deadline, or remove it",
            names.join("', '")
        ),
    }))
}

fn min_healthy_time(service: &Service) -> DurationMs {
    service
        .min_healthy_time
        .unwrap_or(Service::MIN_HEALTHY_TIME)
        .0
}

fn longest_grace(spec: &Spec) -> Option<DurationMs> {
    spec.checks().filter_map(|it| Some(it.grace?.0)).max()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn health(grace: &str) -> Value {
        json!({"command": "true", "grace": grace})
    }

    /// Nomad had the same trap (hashicorp/nomad#8487).
    #[test]
    fn grace_beyond_an_explicit_deadline_is_refused() {
        let sidecars = json!([{"name": "c", "command": "d", "health": health("30m")}]);
        for (service, sidecars, is_refused) in [
            (
                json!({"health": health("30m"), "progress_deadline": "29m"}),
                json!([]),
                true,
            ),
            (json!({"progress_deadline": "29m"}), sidecars, true),
            (
                json!({"health": health("30m"), "progress_deadline": "30m"}),
                json!([]),
                false,
            ),
            (json!({"health": health("30m")}), json!([]), false),
            (
                json!({"health": {"command": "true"}, "progress_deadline": "11s"}),
                json!([]),
                false,
            ),
        ] {
            let job = json!({
                "name": "a", "user": "me", "command": "b", "service": service, "sidecars": sidecars,
            });
            let spec = crate::read(job).unwrap().0;
            match crate::check(&spec) {
                Ok(()) => assert!(!is_refused && warnings(&spec).is_empty(), "{service}"),
                Err(it) => assert!(is_refused && it.text.contains("shorten 'grace'"), "{it}"),
            }
        }
    }

    #[test]
    fn times_that_together_exceed_an_explicit_deadline_cause_a_warning() {
        for (stop_grace, mut service, field, expected) in [
            ("2h", json!({"stop_first": true}), "force_pull", 1),
            ("2h", json!({}), "force_pull", 0),
            ("2h", json!({}), "every_agent", 1),
            ("2h", json!({}), "one_per_agent", 1),
            ("6m", json!({"health": health("6m")}), "one_per_agent", 1),
        ] {
            let count = |service: &Value| {
                let job = json!({
                    "name": "a", "command": "b", "stop_grace": stop_grace, "service": service,
                    field: true,
                });
                warnings(&crate::read(job).unwrap().0).len()
            };
            assert_eq!(count(&service), 0, "{service}");
            service["progress_deadline"] = json!("10m");
            assert_eq!(count(&service), expected, "{field} {service}");
        }
    }

    #[test]
    fn warning_writes_a_sum_of_times_as_a_person_would() {
        let service =
            json!({"stop_first": true, "min_healthy_time": "2s", "progress_deadline": "10m"});
        let job = json!({"name": "a", "command": "b", "stop_grace": "2h", "service": service});
        let text = warnings(&crate::read(job).unwrap().0).remove(0).text;
        assert!(text.contains("after 10m,"), "{text}");
        assert!(text.contains("an instance 2h 2s:"), "{text}");
    }
}
