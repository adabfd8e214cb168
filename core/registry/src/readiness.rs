//! Whether an instance of a service is ready, and if not, why. Service discovery, and with it
//! routes and DNS, supplies the facts from the registry. The job runner supplies them from its
//! status updates, for rolling updates and for the status of jobs.

use std::fmt;

use caprock_proto::mesos::v1::TaskState;

use crate::Registry;

/// The prefix of the job records that name the agents which have stopped answering the leader.
pub const SILENT_PREFIX: &str = "silent/";

/// The latest result of a health check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Check<'a> {
    /// `None` until the check has passed, or its grace period has expired.
    pub healthy: Option<bool>,
    /// Why the check failed. It is empty if the agent has not reported that.
    pub cause: &'a str,
}

/// Everything that readiness depends on.
#[derive(Clone, Copy, Debug)]
pub struct Facts<'a> {
    pub state: TaskState,
    /// Whether a kill was requested.
    pub is_killed: bool,
    /// Whether the leader has contact with the agent.
    pub has_contact: bool,
    /// `None` if the task has no health check.
    pub check: Option<Check<'a>>,
    /// The name and the result of the first sidecar whose check [fails](Check::fails).
    pub sidecar: Option<(&'a str, Check<'a>)>,
}

/// Why an instance is not ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// It is not running yet, or has not passed its first check.
    Starting,
    CheckFailing,
    SidecarFailing,
    NoContact,
    Stopping,
}

/// The state of an instance that is not ready. It is displayed as a message for users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unready<'a> {
    pub reason: Reason,
    sidecar: Option<&'a str>,
    cause: &'a str,
}

impl Check<'_> {
    /// Returns whether the agent has reported a failure, even one within the grace period.
    pub fn fails(self) -> bool {
        self.healthy.map_or(!self.cause.is_empty(), |it| !it)
    }
}

impl<'a> Facts<'a> {
    /// Returns why the instance is not ready, or `None` if it is ready.
    pub fn unready(self) -> Option<Unready<'a>> {
        let is_running = self.state == TaskState::TaskRunning;
        let is_launching = matches!(self.state, TaskState::TaskStaging | TaskState::TaskStarting);
        let pending = self.check.filter(|check| check.healthy != Some(true));
        // Without contact, the results of the checks are out of date.
        let (reason, sidecar, cause) = match (pending, self.sidecar) {
            _ if self.is_killed => (Reason::Stopping, None, ""),
            _ if !self.has_contact || self.state == TaskState::TaskUnreachable => {
                (Reason::NoContact, None, "")
            }
            _ if !is_running && !is_launching => (Reason::Stopping, None, ""),
            (Some(check), _) if check.healthy == Some(false) => {
                (Reason::CheckFailing, None, check.cause)
            }
            (_, Some((name, check))) => match check.healthy {
                Some(_) => (Reason::SidecarFailing, Some(name), check.cause),
                None => (Reason::Starting, Some(name), check.cause),
            },
            _ if is_launching => (Reason::Starting, None, ""),
            (Some(check), None) => (Reason::Starting, None, check.cause),
            (None, None) => return None,
        };
        Some(Unready {
            reason,
            sidecar,
            cause,
        })
    }
}

impl Reason {
    /// Returns the reason's name in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::CheckFailing => "check_failing",
            Self::SidecarFailing => "sidecar_failing",
            Self::NoContact => "no_contact",
            Self::Stopping => "stopping",
        }
    }
}

impl fmt::Display for Unready<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.reason {
            Reason::Stopping => return f.write_str("stopping"),
            Reason::NoContact => return f.write_str("no contact with its agent"),
            Reason::Starting if self.cause.is_empty() => return f.write_str("starting"),
            Reason::Starting => f.write_str("starting; ")?,
            Reason::CheckFailing | Reason::SidecarFailing => {}
        }
        match self.sidecar {
            Some(name) => write!(f, "the health check of sidecar '{name}' fails")?,
            None => f.write_str("its health check fails")?,
        }
        match self.cause {
            "" => Ok(()),
            cause => write!(f, ": {cause}"),
        }
    }
}

impl Registry {
    /// Returns the IDs of the agents with instances of services that have stopped answering.
    pub fn silent_agents(&self) -> impl Iterator<Item = &str> {
        let records = self.job_records_under(SILENT_PREFIX);
        records.filter_map(|(key, _)| key.strip_prefix(SILENT_PREFIX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READY: Facts<'static> = Facts {
        state: TaskState::TaskRunning,
        is_killed: false,
        has_contact: true,
        check: Some(check(Some(true), "")),
        sidecar: None,
    };

    const fn check(healthy: Option<bool>, cause: &str) -> Check<'_> {
        Check { healthy, cause }
    }

    fn describe(facts: Facts<'_>) -> String {
        let describe = |it: Unready<'_>| format!("{}/{it}", it.reason.as_str());
        facts.unready().map_or("ready".to_owned(), describe)
    }

    #[test]
    fn each_fact_overrides_those_before_it() {
        let mut facts = Facts {
            check: None,
            ..READY
        };
        assert_eq!([describe(facts), describe(READY)], ["ready"; 2]);
        facts.check = Some(check(None, ""));
        assert_eq!(describe(facts), "starting/starting");
        facts.check = Some(check(None, "refused"));
        assert_eq!(
            describe(facts),
            "starting/starting; its health check fails: refused"
        );
        facts.sidecar = Some(("tls", check(Some(false), "")));
        assert_eq!(
            describe(facts),
            "sidecar_failing/the health check of sidecar 'tls' fails"
        );
        facts.check = Some(check(Some(false), "503"));
        assert_eq!(describe(facts), "check_failing/its health check fails: 503");
        facts.has_contact = false;
        assert_eq!(describe(facts), "no_contact/no contact with its agent");
        facts.is_killed = true;
        assert_eq!(describe(facts), "stopping/stopping");
    }

    #[test]
    fn only_a_running_task_is_ready() {
        for (state, reason) in [
            (TaskState::TaskStaging, Reason::Starting),
            (TaskState::TaskStarting, Reason::Starting),
            (TaskState::TaskKilling, Reason::Stopping),
            (TaskState::TaskFailed, Reason::Stopping),
            (TaskState::TaskUnreachable, Reason::NoContact),
        ] {
            let unready = Facts { state, ..READY }.unready();
            assert_eq!(unready.map(|it| it.reason), Some(reason), "{state:?}");
        }
    }
}
