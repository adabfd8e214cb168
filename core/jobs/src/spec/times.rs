//! The times that a job allows its tasks for starting and stopping, and their defaults.

use caprock_model::DurationMs;

use super::{Health, Service, Span, Spec};

const STOP_GRACE: Span = Span::secs(30);
/// A database may have to replay its log before it passes its first check.
const GRACE: Span = Span::secs(10 * 60);
/// The `grace` with which releases up to 0.8.0 stored a check that set none.
const FORMER_GRACE: Span = Span::secs(15);
const PROGRESS_DEADLINE: Span = Span::secs(10 * 60);
/// What a default deadline that has to grow allows for placing and launching an instance.
const LAUNCH: DurationMs = DurationMs::from_secs(60);

impl Spec {
    /// Returns the time between the stop signal and SIGKILL.
    pub fn stop_grace(&self) -> Span {
        self.stop_grace.unwrap_or(STOP_GRACE)
    }

    /// Returns the `grace` of the health checks that set none.
    pub fn default_grace(&self) -> Span {
        let deadline = self.service.as_ref().and_then(|it| it.progress_deadline);
        deadline.unwrap_or(GRACE)
    }

    /// Returns for how long an update may make no progress.
    pub fn progress_deadline(&self) -> Span {
        let Some(service) = &self.service else {
            return PROGRESS_DEADLINE;
        };
        service.progress_deadline.unwrap_or_else(|| {
            let healthy = service
                .min_healthy_time
                .unwrap_or(Service::MIN_HEALTHY_TIME);
            let stop = [self.stop_delay(), Some(self.stop_grace())];
            let stop = stop.into_iter().filter(|_| self.update_waits_for_exit());
            let graces = self.checks().map(|it| it.grace.unwrap_or(GRACE));
            let times = stop.chain([graces.max_by_key(|it| it.0), Some(healthy)]);
            let total = times
                .flatten()
                .fold(LAUNCH.0, |sum, it| sum.saturating_add(it.0.0));
            Span(DurationMs(total).max(PROGRESS_DEADLINE.0))
        })
    }

    /// Returns whether a new instance may have to wait until the one that it replaces has exited.
    pub(crate) fn update_waits_for_exit(&self) -> bool {
        let stops_first = self.service.as_ref().is_some_and(|it| it.stop_first);
        let has_fixed_port = self.named_ports.values().any(|it| it.fixed().is_some());
        stops_first
            || self.is_stateful()
            || self.every_agent
            || self.one_per_agent
            || has_fixed_port
    }

    /// Returns the health checks of the sidecars and of the service.
    pub(crate) fn checks(&self) -> impl Iterator<Item = &Health> {
        let of_sidecars = self.sidecars.iter().filter_map(|it| it.health.as_ref());
        of_sidecars.chain(self.service.iter().filter_map(|it| it.health.as_ref()))
    }

    /// Gives every health check of a submitted job a `grace`. If the job has the tasks of one of
    /// the `stored` definitions apart from the former default, it keeps that default, so that an
    /// unchanged file replaces no instance.
    pub fn complete_graces<'a>(&mut self, mut stored: impl Iterator<Item = &'a Self>) {
        if self.checks().all(|it| it.grace.is_some()) {
            return;
        }
        let mut former = self.clone();
        former.fill_graces(FORMER_GRACE);
        if stored.any(|it| it.has_same_tasks(&former)) {
            *self = former;
        } else {
            self.fill_graces(self.default_grace());
        }
    }

    fn fill_graces(&mut self, grace: Span) {
        let of_sidecars = self.sidecars.iter_mut().map(|it| &mut it.health);
        let of_service = self.service.iter_mut().map(|it| &mut it.health);
        for health in of_sidecars.chain(of_service).flatten() {
            health.grace.get_or_insert(grace);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn default_deadline_grows_to_fit_the_times_of_an_instance() {
        let health = |grace| json!({"command": "true", "grace": grace});
        for (service, seconds) in [
            (json!({}), 600),
            (json!({"health": health("15s")}), 600),
            (json!({"health": {"command": "true"}}), 600 + 70),
            (json!({"health": health("30m")}), 1800 + 70),
            (json!({"min_healthy_time": "1h"}), 3600 + 60),
            (json!({"stop_first": true, "stop_delay": "5s"}), 7205 + 70),
            (json!({"stop_first": true, "progress_deadline": "1m"}), 60),
        ] {
            let job = json!({"name": "a", "command": "b", "stop_grace": "2h", "service": service});
            let spec = crate::read(job).unwrap().0;
            assert_eq!(spec.progress_deadline(), Span::secs(seconds), "{service}");
        }
    }
}
