//! Deployments: what has become of each request that changed a service or a schedule.
//!
//! The job's state cannot tell a client that: after a rollback, or after a later submission, the
//! service is ready with another version. So each request gets a numbered entry, whose result is
//! stored and never changes. `jobs/services/deployments.rs` decides the results.
//!
//! ```text
//!   Waiting ──► Progressing ◄──► Canary
//!      └─────────────┴─────────────┴──► Ready, Failed, Replaced, Cancelled
//! ```
//!
//! The serializable types are a public API and are stored: values may be added but not changed.

use caprock_model::sizes::truncated;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::JobId;
use crate::spec::Spec;

/// The number of deployments that a job remembers.
const DEPLOYMENTS_MAX: usize = 10;
const REASON_BYTES: usize = 512;

/// Names one of the `deployments` of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeploymentId {
    pub job: JobId,
    pub number: u32,
}

/// The result of one request that has changed a service or a schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Deployment {
    pub number: u32,
    pub request: DeploymentRequest,
    pub state: DeploymentState,
    /// The version of a service that it deploys. It is absent until the deployment starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
    /// Why it has failed or was replaced, or which instances it has not waited for.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Who has made the request. It is absent without authentication.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub author: Option<String>,
    /// What an existing service ran before. It is absent until the deployment starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<Predecessor>,
}

/// What a service ran when a deployment started. An update that had not completed does not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Predecessor {
    pub version: u32,
    /// The number of instances.
    pub count: u32,
    /// Whether the deployment changes the routes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub had_other_routes: bool,
}

/// The kind of request that has begun a deployment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum DeploymentRequest {
    Submit,
    Scale,
    Restart,
    Rollback,
    Promote,
    Move,
}

/// The state of a deployment. The last four are final.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum DeploymentState {
    /// It waits for the jobs in `after`.
    Waiting,
    Progressing,
    /// The canaries are ready, and the update waits for promotion.
    Canary,
    /// The instances that it has changed were ready, or the schedule has got it.
    Ready,
    /// Its instances did not become ready, or a job in `after` has failed.
    Failed,
    /// A later request has asked for something else before it was ready.
    Replaced,
    /// The job was cancelled before it was ready.
    Cancelled,
}

impl DeploymentState {
    /// Returns whether the state can still change.
    pub fn is_open(self) -> bool {
        self == Self::Waiting || self.is_rolling_out()
    }

    pub fn is_rolling_out(self) -> bool {
        matches!(self, Self::Progressing | Self::Canary)
    }
}

impl Deployment {
    pub fn mark(&mut self, state: DeploymentState, reason: &str) {
        self.state = state;
        self.reason = truncated(reason, REASON_BYTES).into_owned();
    }

    /// Returns whether `new` still is what was asked for with `own`. Scaling does not replace an
    /// update, unless no instance is left that could prove it.
    pub fn survives(&self, own: &Spec, new: &Spec) -> bool {
        let is_about_count = self.request == DeploymentRequest::Scale || new.count == 0;
        own.with_count(new.count) == *new && (own.count == new.count || !is_about_count)
    }

    /// Returns the predecessor, if this deployment has found `version` running and has kept it.
    pub fn keeping(&self, version: u32) -> Option<Predecessor> {
        self.previous
            .filter(|it| it.version == version && self.version == Some(version))
    }

    /// Returns whether it never started, because it was rejected or a job in `after` has failed.
    pub fn was_dropped(&self) -> bool {
        self.state == DeploymentState::Failed && self.version.is_none()
    }

    pub fn start(&mut self, version: Option<u32>) {
        self.version = version;
        // A schedule has no instances to wait for.
        self.state = version.map_or(DeploymentState::Ready, |_| DeploymentState::Progressing);
    }

    pub fn replace(&mut self, by: DeploymentRequest) {
        let subject = match self.version {
            Some(version) if self.request != DeploymentRequest::Scale => {
                format!("version {version}")
            }
            _ => "the change".to_owned(),
        };
        let reason = match by {
            DeploymentRequest::Submit => {
                format!("{subject} was replaced by another submission before it was ready")
            }
            DeploymentRequest::Rollback => {
                format!("{subject} was rolled back on request before it was ready")
            }
            DeploymentRequest::Scale => {
                format!("the service was scaled before {subject} was ready")
            }
            DeploymentRequest::Restart | DeploymentRequest::Promote | DeploymentRequest::Move => {
                format!("{subject} was replaced by a later request before it was ready")
            }
        };
        self.mark(DeploymentState::Replaced, &reason);
    }
}

/// The place of a service among those that were submitted together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Membership {
    /// The deployment of the first service, which identifies the submission.
    pub first: DeploymentId,
    pub position: usize,
}

/// A deployment, and what only the runner needs to know about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub deployment: Deployment,
    /// The idempotency key of the request.
    pub key: String,
    pub membership: Option<Membership>,
}

/// The recent deployments of a job, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deployments(pub Vec<Entry>);

impl Deployments {
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Deployment> {
        self.0.iter().map(|entry| &entry.deployment)
    }

    pub fn get(&self, number: u32) -> Option<&Deployment> {
        self.iter().find(|it| it.number == number)
    }

    pub fn newest(&self) -> Option<&Deployment> {
        self.iter().next_back()
    }

    /// Returns the deployment that a request with this idempotency key has begun.
    pub fn with_key(&self, key: &str) -> Option<&Deployment> {
        let entry = self.0.iter().rfind(|entry| entry.key == key);
        entry.map(|entry| &entry.deployment)
    }

    pub fn next_number(&self) -> u32 {
        self.newest().map_or(1, |it| it.number.saturating_add(1))
    }

    pub fn is_rolling_out(&self) -> bool {
        self.iter().any(|it| it.state.is_rolling_out())
    }

    /// Returns the submissions for which instances are being started.
    pub fn starting_in(&self) -> impl Iterator<Item = Membership> {
        let is_starting = |it: &&Entry| it.deployment.state == DeploymentState::Progressing;
        let entries = self.0.iter().filter(is_starting);
        entries.filter_map(|entry| entry.membership)
    }

    pub fn open_mut(&mut self) -> impl Iterator<Item = &mut Deployment> {
        let all = self.0.iter_mut().map(|entry| &mut entry.deployment);
        all.filter(|it| it.state.is_open())
    }

    /// Gives a state to the open deployments whose present state `applies`.
    pub fn mark(
        &mut self,
        applies: impl Fn(DeploymentState) -> bool,
        state: DeploymentState,
        reason: &str,
    ) {
        for deployment in self.open_mut().filter(|it| applies(it.state)) {
            deployment.mark(state, reason);
        }
    }

    /// Adds a deployment. It displaces an open one only if all are open.
    pub fn push(&mut self, entry: Entry) {
        if self.0.len() >= DEPLOYMENTS_MAX {
            let oldest = self.iter().position(|it| !it.state.is_open());
            self.0.remove(oldest.unwrap_or(0));
        }
        self.0.push(entry);
    }
}
