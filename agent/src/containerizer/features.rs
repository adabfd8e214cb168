//! Tells the leader what this agent is not set up for, so that jobs and their plans can avoid it.

use std::time::Duration;

use caprock_agent_core::Input;
use caprock_networks::Networks;
use caprock_proto::caprock::session::MissingFeature;
use caprock_proto::caprock::session::missing_feature::Kind;

use super::error::DOCKER_DISABLED;
use super::state::Containerizer;
use super::tools::Tools;

/// Networks and their programs can be installed while the agent runs.
const INTERVAL: Duration = Duration::from_secs(10);

impl Containerizer {
    /// Passes the missing features to the state machine.
    pub async fn check_features(&self) {
        let this = self.clone();
        let check = move || missing(&this.settings().tools);
        // Awaiting the task fails only during shutdown.
        if let Ok(missing) = tokio::task::spawn_blocking(check).await {
            self.notify(Input::FeaturesChecked(missing)).await;
        }
    }

    /// Repeats that periodically. Never returns.
    pub(super) async fn watch_features(self) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            self.check_features().await;
        }
    }
}

fn missing(tools: &Tools) -> Vec<MissingFeature> {
    let runtime = tools.runtime.as_ref().err().map(ToString::to_string);
    // An engine has a runtime and networks of its own.
    let without_engine = |reason: Option<String>| reason.filter(|_| tools.engine.is_none());
    let docker = if tools.allowed.docker {
        without_engine(runtime.clone())
    } else {
        Some(DOCKER_DISABLED.to_owned())
    };
    let bridge = match &tools.networks {
        Ok(networks) => networks
            .check_bridge_programs()
            .err()
            .map(|it| it.to_string()),
        Err(reason) => Some(reason.to_string()),
    };
    let networks = tools.networks.as_ref().map(Networks::available);
    let unconfigured = Some("it does not have the job's network".to_owned());
    let gpus = tools.gpus.survey().inventory.obstacle.clone();
    let all = [
        (Kind::Gpus, gpus, Vec::new()),
        (Kind::Runtime, runtime, Vec::new()),
        (Kind::Docker, docker, Vec::new()),
        (Kind::Bridge, without_engine(bridge), Vec::new()),
        (
            Kind::Networks,
            without_engine(unconfigured),
            networks.unwrap_or_default(),
        ),
    ];
    let missing = all.into_iter().filter_map(|(kind, reason, except)| {
        Some(MissingFeature {
            kind: kind.into(),
            reason: reason?,
            except,
        })
    });
    missing.collect()
}
