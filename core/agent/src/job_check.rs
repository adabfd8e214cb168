//! When the health check of a job is repeated, and which results are reported.
//!
//! Regular probes follow the check's interval, and only their failures count towards a kill. After
//! a failure, extra probes come sooner: one confirms the failure before the instance loses its
//! traffic, and the others notice the recovery.

use caprock_model::{DurationMs, Millis};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{HealthCheck, TaskStatus};

/// The usual pause before an extra probe.
const EXTRA_PAUSE: DurationMs = DurationMs(1_000);

/// Whose rules the health check of a task follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Style {
    Mesos,
    /// Redirects are not followed, and [`JobCheck`] judges the results.
    Job {
        /// Whether the cause of a failure may quote the command's output.
        shows_output: bool,
    },
}

/// The state of one check. Its times start at zero.
#[derive(Debug)]
pub struct JobCheck {
    interval: DurationMs,
    grace_until: Millis,
    failures: u32,
    /// When the next regular probe is due.
    due_at: Millis,
    has_just_failed: bool,
    /// The last reported result and its cause.
    reported: (Option<bool>, Option<String>),
}

impl JobCheck {
    pub fn new(health: &HealthCheck) -> Self {
        let millis = |seconds: f64| Millis::from_seconds_f64(seconds.max(0.0));
        Self {
            interval: DurationMs(millis(health.interval_seconds()).0),
            grace_until: millis(health.grace_period_seconds()),
            failures: health.consecutive_failures(),
            due_at: Millis(0),
            has_just_failed: false,
            reported: (None, None),
        }
    }

    /// Judges a probe, which has a `cause` if it failed. Returns the status to report, if any, and
    /// the pause before the next probe. A failure within the grace period has no `healthy`.
    pub fn judge(
        &mut self,
        (started, now): (Millis, Millis),
        cause: Option<String>,
    ) -> (Option<TaskStatus>, DurationMs) {
        let is_confirmed = std::mem::replace(&mut self.has_just_failed, cause.is_some());
        if cause.is_none() {
            self.due_at = now;
            return (self.report((Some(true), None), false), self.interval);
        }
        let extra = EXTRA_PAUSE.0.min(self.interval.0 / 2);
        let extra = DurationMs(extra.max(self.interval.0 / 10));
        // An extra probe must not delay a regular one, as it would after a long timeout.
        let extra_ends_at = now + extra + now.since(started);
        if !is_confirmed && self.failures > 1 && extra_ends_at <= now + self.interval {
            return (None, extra);
        }
        let mut status = None;
        if started >= self.due_at {
            self.due_at = now + self.interval;
            let is_starting = self.reported.0.is_none() && now < self.grace_until;
            let counts = !is_starting && self.failures < u32::MAX;
            status = self.report(((!is_starting).then_some(false), cause), counts);
        }
        match extra_ends_at <= self.due_at {
            true => (status, extra),
            false => (status, self.due_at.since(now)),
        }
    }

    /// Reports a result if it is news, or if it `counts` towards a kill.
    fn report(
        &mut self,
        result: (Option<bool>, Option<String>),
        counts: bool,
    ) -> Option<TaskStatus> {
        let is_news = std::mem::replace(&mut self.reported, result) != self.reported;
        (is_news || counts).then(|| TaskStatus {
            reason: Some(Reason::TaskHealthCheckStatusUpdated.into()),
            healthy: self.reported.0,
            message: self.reported.1.clone(),
            ..TaskStatus::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a check with the default timers for 100 seconds, and returns the second and the result
    /// of each report. A failing probe takes `slow` seconds.
    fn reports(failures: u32, slow: i64, fails: impl Fn(i64) -> bool) -> Vec<(i64, Option<bool>)> {
        let mut check = JobCheck::new(&HealthCheck {
            grace_period_seconds: Some(15.0),
            consecutive_failures: Some(failures),
            ..HealthCheck::default()
        });
        let (mut now, mut reports) = (Millis(0), Vec::new());
        while now.0 < 100_000 {
            let (started, cause) = (now, fails(now.0 / 1_000).then(|| "503".to_owned()));
            now += DurationMs(if cause.is_some() { slow * 1_000 } else { 0 });
            let (status, pause) = check.judge((started, now), cause);
            reports.extend(status.map(|it| (now.0 / 1_000, it.healthy)));
            now += pause;
        }
        reports
    }

    const UP: Option<bool> = Some(true);
    const DOWN: Option<bool> = Some(false);

    #[test]
    fn single_failure_is_reported_only_if_it_kills() {
        assert_eq!(reports(3, 0, |at| at == 20), [(0, UP)]);
        assert_eq!(reports(1, 0, |at| at == 20)[..2], [(0, UP), (20, DOWN)]);
    }

    #[test]
    fn failures_count_once_per_interval_and_recovery_takes_a_second() {
        let expected = [(0, UP), (21, DOWN), (31, DOWN), (34, UP)];
        assert_eq!(reports(3, 0, |at| (15..34).contains(&at)), expected);
    }

    #[test]
    fn slow_start_reports_its_cause_and_is_not_killed_sooner() {
        let expected = [(1, None), (21, DOWN), (31, DOWN), (38, UP)];
        assert_eq!(reports(3, 0, |at| at < 38), expected);
    }

    #[test]
    fn long_timeouts_get_no_extra_probes() {
        let expected = [(0, UP), (30, DOWN), (60, DOWN), (90, DOWN)];
        assert_eq!(reports(3, 20, |at| at > 0), expected);
    }

    #[test]
    fn check_that_never_kills_reports_only_changes() {
        assert_eq!(reports(u32::MAX, 0, |at| at > 0), [(0, UP), (11, DOWN)]);
    }
}
