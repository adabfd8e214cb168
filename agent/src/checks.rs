//! Runs the checks and health checks of tasks that the agent runs itself. A check reports changes
//! of its result. A health check reports failures and recoveries, and the state machine acts on
//! them (Mesos: src/checks/checker.cpp, src/checks/health_checker.cpp).

mod command;
mod judge;
mod output;
mod probe;

use std::collections::BTreeMap;
use std::time::Duration;

use caprock_agent_core::Input;
use caprock_agent_core::job_check::Style;
use caprock_model::ContainerId;
use caprock_process::pauses;
use caprock_proto::mesos::v1::{CheckInfo, HealthCheck, TaskStatus};
use tokio::task::{AbortHandle, JoinSet};

use crate::containerizer::Containerizer;
use crate::inbox::Inbox;
use crate::secrets;
use judge::{CheckJudge, HealthJudge, JobJudge};
use probe::Probe;

/// The running checks, by container.
#[derive(Debug)]
pub struct Checks {
    containerizer: Containerizer,
    inbox: Inbox,
    running: BTreeMap<ContainerId, Vec<AbortHandle>>,
}

/// When a probe is repeated, and how long it may take.
#[derive(Debug, Clone, Copy)]
struct Pace {
    delay: Duration,
    interval: Duration,
    /// The timeout, or `None` for no limit.
    timeout: Option<Duration>,
}

impl Checks {
    /// Creates an empty set of checks.
    pub fn new(containerizer: Containerizer, inbox: Inbox) -> Self {
        Self {
            containerizer,
            inbox,
            running: BTreeMap::new(),
        }
    }

    /// Starts a container's checks, replacing any existing ones.
    pub fn start(
        &mut self,
        container: ContainerId,
        check: Option<CheckInfo>,
        health: Option<HealthCheck>,
        style: Style,
    ) {
        self.stop(&container);
        let mut handles = Vec::new();
        if let Some(check) = check
            && let Some(probe) = Probe::of_check(&check)
        {
            let judge = CheckJudge::new(&check);
            handles.push(self.spawn(&container, probe, pace_of_check(&check), judge));
        }
        if let Some(health) = health
            && let Some(probe) = Probe::of_health(&health)
        {
            let pace = pace_of_health(&health);
            handles.push(match style {
                Style::Mesos => self.spawn(&container, probe, pace, HealthJudge::new(&health)),
                Style::Job { .. } => {
                    self.spawn(&container, probe, pace, JobJudge::new(&health, style))
                }
            });
        }
        if !handles.is_empty() {
            self.running.insert(container, handles);
        }
    }

    /// Stops a container's checks, killing any probe in progress.
    pub fn stop(&mut self, container: &ContainerId) {
        for handle in self.running.remove(container).unwrap_or_default() {
            handle.abort();
        }
    }

    fn spawn(
        &self,
        container: &ContainerId,
        probe: Probe,
        pace: Pace,
        judge: impl Judge + Send + 'static,
    ) -> AbortHandle {
        let (containerizer, inbox) = (self.containerizer.clone(), self.inbox.clone());
        let container = container.clone();
        let check = repeat(containerizer, inbox, container, probe, pace, judge);
        tokio::spawn(check).abort_handle()
    }
}

impl Drop for Checks {
    fn drop(&mut self) {
        for handle in self.running.values().flatten() {
            handle.abort();
        }
    }
}

/// Turns outcomes into updates.
trait Judge {
    /// Returns the status update for an outcome, if it needs one.
    fn judge(&mut self, outcome: &probe::Outcome) -> Option<TaskStatus>;

    /// Is called when a probe starts.
    fn note_start(&mut self) {}

    /// Returns the pause before the next probe, if it is not the interval.
    fn pause(&self) -> Option<Duration> {
        None
    }

    fn style(&self) -> Style {
        Style::Mesos
    }
}

async fn repeat(
    containerizer: Containerizer,
    inbox: Inbox,
    container: ContainerId,
    mut probe: Probe,
    pace: Pace,
    mut judge: impl Judge,
) {
    pauses::sleep(pace.delay).await;
    // Dropping this scope cleans up after the probe if the check is aborted.
    let mut scope = JoinSet::new();
    let mut is_suspended = false;
    let style = judge.style();
    loop {
        match probe.resolve_secrets(&containerizer, &container).await {
            Ok(()) => match probe
                .clone()
                .prepare(&containerizer, &container, style)
                .await
            {
                Ok(run) => scope.spawn(run),
                // A healthy task must not be killed because the agent's disk has failed.
                Err(error) => {
                    if !std::mem::replace(&mut is_suspended, true) {
                        tracing::warn!(%container, %error, "cannot run a check; skipping it");
                    }
                    tokio::time::sleep(pace.interval).await;
                    continue;
                }
            },
            // An outage of the masters does not count as a failed check.
            Err(secrets::Error::Unavailable(_)) => continue,
            Err(error) => scope.spawn(std::future::ready(probe::Outcome::Failed(
                error.to_string(),
            ))),
        };
        is_suspended = false;
        judge.note_start();
        let outcome = match pace.timeout {
            None => scope.join_next().await,
            Some(limit) => pauses::timeout(limit, scope.join_next())
                .await
                .unwrap_or(None),
        };
        let outcome = match outcome {
            Some(Ok(outcome)) => outcome,
            Some(Err(error)) => probe::Outcome::Failed(error.to_string()),
            None => {
                scope.abort_all();
                probe::Outcome::Failed("the check timed out".into())
            }
        };
        if let probe::Outcome::Failed(cause) = &outcome {
            tracing::debug!(%container, %cause, "check failed");
        }
        if let Some(status) = judge.judge(&outcome) {
            inbox
                .input(Input::CheckResult {
                    container: container.clone(),
                    status,
                })
                .await;
        }
        tokio::time::sleep(judge.pause().unwrap_or(pace.interval)).await;
        while scope.try_join_next().is_some() {}
    }
}

fn seconds(value: f64) -> Duration {
    Duration::try_from_secs_f64(value).unwrap_or_default()
}

fn pace(delay: f64, interval: f64, timeout: f64) -> Pace {
    let timeout = Some(seconds(timeout)).filter(|limit| !limit.is_zero());
    Pace {
        delay: seconds(delay),
        interval: seconds(interval),
        timeout,
    }
}

fn pace_of_check(check: &CheckInfo) -> Pace {
    pace(
        check.delay_seconds(),
        check.interval_seconds(),
        check.timeout_seconds(),
    )
}

fn pace_of_health(health: &HealthCheck) -> Pace {
    pace(
        health.delay_seconds(),
        health.interval_seconds(),
        health.timeout_seconds(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_timings_match_mesos() {
        let pace = pace_of_health(&HealthCheck::default());
        assert_eq!(pace.delay, Duration::from_secs(15));
        assert_eq!(pace.interval, Duration::from_secs(10));
        assert_eq!(pace.timeout, Some(Duration::from_secs(20)));
        let endless = CheckInfo {
            timeout_seconds: Some(0.0),
            ..CheckInfo::default()
        };
        assert_eq!(pace_of_check(&endless).timeout, None);
    }
}
