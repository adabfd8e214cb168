//! Tries the ways of launching: when the agent starts, after failed launches, and for
//! `caprock doctor`.

use std::collections::BTreeSet;
use std::time::Duration;

use caprock_agent_core::Input;
use caprock_agent_core::conditions::{Finding, Kind, Reading};
use caprock_agent_core::launch_subject::Subject;
use caprock_networks::{BRIDGE, Blockage, Error as NetworkError, Networks, REMOVALS_MAX};

use super::error::Error;
use super::state::Containerizer;
use super::subject;

/// Each of these needs the ones before it.
const BASICS: [Subject; 3] = [Subject::Commands, Subject::Containers, Subject::Images];
/// The agent registers after this time even if its first launches have not returned.
const STARTUP_WAIT: Duration = Duration::from_secs(5);

/// The result of one way of launching.
#[derive(Debug)]
pub struct LaunchCheck {
    pub name: String,
    /// What was started, such as "containers with an image".
    pub subject: String,
    pub failure: Option<String>,
    pub remedy: &'static str,
    /// Whether every task needs it.
    pub is_essential: bool,
    /// For a working bridge, what the firewall blocks, or why that could not be tested.
    pub firewall: Option<Result<Option<Blockage>, String>>,
}

impl LaunchCheck {
    fn new(subject: &Subject, result: Result<(), Error>) -> Self {
        Self {
            name: match subject {
                Subject::Commands => "commands".into(),
                Subject::Containers => "runtime".into(),
                Subject::Images => "images".into(),
                Subject::Network(name) => format!("network {name}"),
            },
            subject: subject.to_string(),
            failure: result.err().map(|error| error.to_string()),
            remedy: subject::remedy(subject),
            is_essential: *subject == Subject::Commands,
            firewall: None,
        }
    }
}

impl Containerizer {
    /// Launches a canary, and reports the result to the state machine.
    pub fn probe_launch(&self, subject: Subject) {
        let this = self.clone();
        tokio::spawn(async move {
            let finding = this.judge_launch(&subject).await;
            this.report_launch(&subject, finding).await;
        });
    }

    /// Tries what the agent offers. The bridge takes longest, and is tried in the background.
    pub async fn try_at_startup(&self) {
        let this = self.clone();
        let basics = tokio::spawn(async move {
            let failed = this.try_basics().await;
            this.shared.fork_server.stop().await;
            if matches!(failed, None | Some(Subject::Images)) {
                tokio::spawn(async move { this.try_bridge().await });
            }
        });
        if tokio::time::timeout(STARTUP_WAIT, basics).await.is_err() {
            tracing::info!("test launches are slow; registering without their results");
        }
    }

    /// Returns the first subject that does not work, or cannot be judged.
    async fn try_basics(&self) -> Option<Subject> {
        let settings = self.settings();
        // A full disk has a condition of its own.
        if !settings
            .collection
            .lack_of_minimum(&settings.work_dir)
            .is_zero()
        {
            return Some(Subject::Commands);
        }
        for subject in BASICS {
            // The leader does not know which tasks the engine would run despite a failure.
            if subject != Subject::Commands && settings.tools.engine.is_some() {
                return Some(subject);
            }
            let finding = self.judge_launch(&subject).await;
            if finding != Finding::Good {
                self.report_launch(&subject, finding).await;
                return Some(subject);
            }
        }
        None
    }

    async fn try_bridge(&self) {
        let networks = self.settings().tools.networks.as_ref().ok();
        if let Some(networks) = networks.filter(|it| has_built_in_bridge(it))
            && let Err(error) = networks.rehearse_bridge().await
        {
            tracing::warn!(%error, "the test of the network 'bridge' has failed");
            // Only a launch on the host itself may keep tasks away.
            if !is_not_set_up(&error.into()) {
                self.probe_launch(Subject::Network(BRIDGE.into()));
            }
        }
    }

    /// Tries everything, including the operator's networks. No other container may exist.
    pub async fn check_launches(&self) -> Vec<LaunchCheck> {
        let mut checks = Vec::new();
        for subject in BASICS {
            let result = self.try_launch(&subject).await;
            let blocks_the_rest = result.is_err() && subject != Subject::Images;
            checks.push(LaunchCheck::new(&subject, result));
            if blocks_the_rest {
                return checks;
            }
        }
        let bridge = Subject::Network(BRIDGE.into());
        let networks = match &self.settings().tools.networks {
            Ok(networks) => networks,
            Err(reason) => {
                checks.push(LaunchCheck::new(&bridge, Err(reason.clone().into())));
                return checks;
            }
        };
        if has_built_in_bridge(networks) {
            let (open, closed) = (
                networks.rehearse_bridge(),
                networks.rehearse_teams_and_ports(),
            );
            let result = open.await.and(closed.await);
            let mut check = LaunchCheck::new(&bridge, result.map_err(Error::from));
            if check.failure.is_none() {
                check.firewall = Some(networks.test_firewall().await.map_err(|it| it.to_string()));
            }
            checks.push(check);
        }
        for subject in networks.configured().into_iter().map(Subject::Network) {
            checks.push(LaunchCheck::new(&subject, self.try_launch(&subject).await));
        }
        // The process exits before a failed detach would be retried.
        for _ in 0..REMOVALS_MAX {
            networks.collect(&BTreeSet::new()).await;
        }
        checks
    }

    async fn judge_launch(&self, subject: &Subject) -> Finding {
        match self.try_launch(subject).await {
            Err(error) if !is_not_set_up(&error) => {
                let remedy = subject::remedy(subject);
                Finding::Bad(format!("cannot start {subject}: {error}; {remedy}"))
            }
            // An agent is not broken because it lacks a feature.
            _ => Finding::Good,
        }
    }

    async fn report_launch(&self, subject: &Subject, finding: Finding) {
        let reading = Reading {
            kind: Kind::LaunchesFailing,
            subject: subject.to_string(),
            finding,
        };
        self.notify(Input::Measured(vec![reading])).await;
    }
}

fn has_built_in_bridge(networks: &Networks) -> bool {
    networks.configured().iter().all(|name| name != BRIDGE)
}

/// Returns whether something is not installed or not configured, so that nothing was run.
fn is_not_set_up(error: &Error) -> bool {
    matches!(
        error,
        Error::Unavailable(_) | Error::NoShell | Error::Network(NetworkError::Network { .. })
    )
}
