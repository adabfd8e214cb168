//! Decides the results of [deployments](caprock_jobs::deployment).
//!
//! A job has up to two goals: the definition that it rolls out, and one that waits for other jobs.
//! An open deployment belongs to one of them. It is replaced when a request changes that goal, and
//! otherwise shares its fate. So several deployments of one definition can be open together.

use std::sync::Arc;

use caprock_jobs::deployment::{
    Deployment, DeploymentId, DeploymentRequest, DeploymentState, Entry, Membership,
};
use caprock_jobs::spec::Spec;
use caprock_jobs::view::RolloutState;

use super::Services;
use super::rollout::FAILURES_MAX;
use crate::job::{Job, Live, Phase, Readiness, Run};
use crate::runner::JobTable;

/// What a job is asked to run at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Goals {
    current: Option<Arc<Spec>>,
    waiting: Option<Arc<Spec>>,
    version: u32,
}

/// The request that begins a deployment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin<'a> {
    pub request: DeploymentRequest,
    pub key: &'a str,
    pub membership: Option<Membership>,
}

impl<'a> Origin<'a> {
    pub fn new(request: DeploymentRequest, key: &'a str) -> Self {
        Self {
            request,
            key,
            membership: None,
        }
    }
}

impl Job {
    pub(crate) fn goals(&self) -> Goals {
        let (current, waiting) = match self.phase {
            Phase::Blocked => (None, Some(Arc::clone(&self.spec))),
            _ => (Some(Arc::clone(&self.spec)), self.pending.clone()),
        };
        Goals {
            current,
            waiting,
            version: self.version,
        }
    }

    /// Starts or replaces the open deployments after the goals have changed.
    pub(crate) fn follow_goals(&mut self, before: &Goals, request: DeploymentRequest) {
        let (now, version) = (self.goals(), self.is_service().then_some(self.version));
        // The rollback of a restart changes the version, but not the definition.
        let is_undone = request == DeploymentRequest::Rollback && now.version != before.version;
        // A new version replaces all instances too.
        let restarts = request == DeploymentRequest::Submit && now.version > before.version;
        let is_stopped = self.spec.count == 0;
        let is_scaling = |it: &&Deployment| it.request == DeploymentRequest::Scale;
        let scaled_in = self
            .deployments
            .iter()
            .rfind(is_scaling)
            .map(|it| it.number);
        for deployment in self.deployments.open_mut() {
            let waits = deployment.state == DeploymentState::Waiting;
            let (own, new) = match waits {
                // The update is still going to be applied, with the count of that time.
                true if request == DeploymentRequest::Scale => continue,
                true => (
                    &before.waiting,
                    now.waiting.as_ref().or(now.current.as_ref()),
                ),
                false => (&before.current, now.current.as_ref()),
            };
            let both = own.as_ref().zip(new);
            let survives = both.is_some_and(|(own, new)| deployment.survives(own, new))
                || (restarts && !is_stopped && deployment.request == DeploymentRequest::Restart);
            if is_undone || !survives {
                deployment.replace(request);
            } else if !waits || now.waiting.is_none() {
                deployment.start(version);
                if waits && is_stopped && scaled_in > Some(deployment.number) {
                    deployment.replace(DeploymentRequest::Scale);
                }
            }
        }
    }

    /// Adds the deployment of a request that has just been applied.
    pub(crate) fn add_deployment(&mut self, origin: Origin<'_>) {
        let mut deployment = Deployment {
            number: self.deployments.next_number(),
            request: origin.request,
            state: DeploymentState::Waiting,
            version: None,
            reason: String::new(),
        };
        if origin.request != DeploymentRequest::Submit || self.goals().waiting.is_none() {
            deployment.start(self.is_service().then_some(self.version));
        }
        self.deployments.push(Entry {
            deployment,
            key: origin.key.to_owned(),
            membership: origin.membership,
        });
    }

    /// Returns the deployment that a request has begun, also to a retry of that request. If the job
    /// has forgotten it, the number is one that no deployment has.
    pub(crate) fn deployment_of(&self, key: &str) -> Option<DeploymentId> {
        self.deployments.newest()?;
        Some(DeploymentId {
            job: self.id,
            number: self.deployments.with_key(key).map_or(0, |it| it.number),
        })
    }

    /// Returns whether all instances were ready with the current version at some point.
    pub(super) fn is_deployed(&self) -> bool {
        let version = self.history.get(&self.version);
        version.is_some_and(|version| version.deployed)
    }

    /// Returns how far the instances of an active service are from its current definition.
    pub(crate) fn progress_state(&self) -> RolloutState {
        let runs = || self.used_runs().map(|(_, run)| run);
        let is_replacing = (self.fallback.is_some() && !self.is_suspended_update())
            || runs().any(|run| run.tasks().count() > 1)
            || (self.surplus_runs()).any(|(_, run)| run.kept().next().is_some());
        // A service with `every_agent` has no runs until it is evaluated for the first time.
        let is_evaluated = self.progress.wake_at.is_none();
        let is_ready = runs().all(|run| run.is_ready(self.version)) && !self.lacks_agents();
        // An update fails by being rolled back. Until then, the old version may be what crashes.
        let has_failed =
            self.fallback.is_none() && (self.progress.stalled || runs().any(Run::keeps_failing));
        if self.awaits_promotion() && self.ready_canaries() == self.canaries() {
            RolloutState::Canary
        } else if is_ready && is_evaluated && !is_replacing {
            RolloutState::Complete
        } else if has_failed && !is_ready {
            RolloutState::Failed
        } else {
            RolloutState::Progressing
        }
    }

    /// Works like [`Job::progress_state`], but does not wait for a drain if the current version
    /// has been deployed and all of its instances are ready where they are.
    fn deployment_state(&self) -> RolloutState {
        let is_only_moving = self.fallback.is_none()
            && self.is_deployed()
            && self.live().any(|task| task.draining)
            && self.live().all(|task| task.version == self.version)
            && (self.surplus_runs()).all(|(_, run)| run.kept().next().is_none())
            && self.used_runs().all(|(_, run)| run.serves(self.version));
        match is_only_moving {
            true => RolloutState::Complete,
            false => self.progress_state(),
        }
    }

    /// Gives the deployments that are rolled out the state of the instances. Returns whether that
    /// has changed any.
    pub(super) fn judge_deployments(&mut self) -> bool {
        if !self.deployments.is_rolling_out() {
            return false;
        }
        let (state, reason) = match self.deployment_state() {
            RolloutState::Complete => (DeploymentState::Ready, String::new()),
            RolloutState::Failed => (DeploymentState::Failed, self.why_failing()),
            RolloutState::Canary => (DeploymentState::Canary, String::new()),
            RolloutState::Progressing | RolloutState::Blocked => {
                (DeploymentState::Progressing, String::new())
            }
        };
        let is_outdated = |it: DeploymentState| it.is_rolling_out() && it != state;
        let has_changed = self.deployments.iter().any(|it| is_outdated(it.state));
        self.deployments.mark(is_outdated, state, &reason);
        has_changed
    }

    fn why_failing(&self) -> String {
        let mut runs = self.used_runs().map(|(_, run)| run);
        let last = runs
            .find(|run| run.keeps_failing())
            .and_then(|run| run.attempts.last_failure());
        match last {
            Some(last) => format!("its instances keep failing: {}", last.text()),
            None => "its instances did not become healthy within the progress deadline".to_owned(),
        }
    }

    /// Returns what a job waits for that names this service, but is not submitted with it.
    pub(crate) fn readiness_to_await(&self) -> Readiness {
        let open = self.deployments.newest().filter(|it| it.state.is_open());
        open.map_or(Readiness::Instances, |it| Readiness::Deployment(it.number))
    }

    /// Returns whether a wait for this unfinished service has ended. The error completes a sentence
    /// about the service.
    pub(crate) fn ends_wait(&self, readiness: Readiness) -> Option<Result<(), &'static str>> {
        let number = match readiness {
            Readiness::Reached => return Some(Ok(())),
            Readiness::Deployment(number) => number,
            Readiness::Instances => {
                let serves = self.phase == Phase::Active
                    && self.used_runs().next().is_some()
                    && self.deployment_state() == RolloutState::Complete;
                return serves.then_some(Ok(()));
            }
        };
        match self.deployments.get(number).map(|it| it.state) {
            Some(DeploymentState::Ready) => Some(Ok(())),
            Some(DeploymentState::Failed) => Some(Err("failed to roll out")),
            Some(DeploymentState::Cancelled) => Some(Err("was cancelled")),
            Some(DeploymentState::Replaced) | None => Some(Err("was changed before it was ready")),
            Some(
                DeploymentState::Waiting | DeploymentState::Progressing | DeploymentState::Canary,
            ) => None,
        }
    }
}

impl Run {
    /// Works like [`Run::is_ready`], but also counts an instance that is being moved.
    pub(crate) fn serves(&self, version: u32) -> bool {
        self.kept().any(|it| it.stable && it.version == version)
    }

    fn keeps_failing(&self) -> bool {
        self.failures >= FAILURES_MAX && !self.live.as_ref().is_some_and(Live::is_healthy)
    }
}

impl Services {
    /// Returns whether a service that was submitted together with this one is still starting. The
    /// instances of this one may exit for that reason alone. If both fail, the one that comes first
    /// in the submission is judged first, so that they cannot excuse each other.
    pub(super) fn has_starting_peer(&self, jobs: &JobTable, job: &Job) -> bool {
        job.deployments.starting_in().any(|own| {
            self.all(jobs).filter(|it| it.id != job.id).any(|peer| {
                let works = || peer.runs.iter().all(|run| run.failures == 0);
                let mut places = peer.deployments.starting_in();
                places.any(|it| it.first == own.first && (it.position < own.position || works()))
            })
        })
    }
}
