//! Decides the results of [deployments](caprock_jobs::deployment).
//!
//! A job has up to two goals: the definition that it rolls out, and one that waits for other jobs.
//! An open deployment belongs to one of them. It is replaced when a request changes that goal, and
//! otherwise shares its fate. So several deployments of one definition can be open together.
//!
//! Each deployment stores its predecessor. One that keeps the predecessor's version is judged only
//! by the instances that it adds, and its rollback does not change the version.

use std::sync::Arc;

use caprock_jobs::Index;
use caprock_jobs::deployment::{
    Deployment, DeploymentId, DeploymentRequest, DeploymentState, Entry, Membership, Predecessor,
};
use caprock_jobs::spec::Spec;
use caprock_jobs::timeline::EndReason;
use caprock_jobs::view::RolloutState;
use caprock_proto::mesos::v1::TaskState;
use caprock_registry::readiness::Reason;

use super::Services;
use super::rollout::FAILURES_MAX;
use crate::job::{Job, Kind, Live, Outcome, Phase, Readiness, Run};
use crate::runner::JobTable;

/// What a job is asked to run at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Goals {
    current: Option<Arc<Spec>>,
    waiting: Option<Arc<Spec>>,
    version: u32,
    /// The predecessor of a deployment that starts at this moment.
    running: Option<Predecessor>,
    /// The predecessor of the last submission, if the instances that it adds are still not ready.
    before_growth: Option<Predecessor>,
}

impl Goals {
    fn predecessor(&self, request: DeploymentRequest, new: &Spec) -> Option<Predecessor> {
        // A pipeline that is run again is judged, and rolled back, like its first attempt.
        let repeated = self
            .before_growth
            .filter(|_| request == DeploymentRequest::Submit);
        let mut previous = repeated.or(self.running)?;
        previous.had_other_routes |= self.current.as_ref()?.routes() != new.routes();
        Some(previous)
    }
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
        let (proven, version) = self.proven();
        let started = self.deployments.iter().rfind(|it| it.version.is_some());
        let unfinished = started.filter(|it| {
            it.request == DeploymentRequest::Submit && it.state != DeploymentState::Ready
        });
        let lacks_instances = |previous: &Predecessor| {
            let mut added = self
                .used_runs()
                .filter(|(index, _)| self.is_added(*index, previous.count));
            added.any(|(_, run)| !run.serves(version))
        };
        Goals {
            running: self.is_service().then_some(Predecessor {
                version,
                count: proven.count,
                had_other_routes: false,
            }),
            before_growth: unfinished
                .and_then(|it| it.keeping(version))
                .filter(lacks_instances),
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
                if waits {
                    deployment.previous = before.predecessor(deployment.request, &self.spec);
                }
                if waits && is_stopped && scaled_in > Some(deployment.number) {
                    deployment.replace(DeploymentRequest::Scale);
                }
            }
        }
    }

    /// Adds the deployment of a request that has just been applied.
    pub(crate) fn add_deployment(&mut self, before: &Goals, origin: Origin<'_>) {
        let is_submission = origin.request == DeploymentRequest::Submit;
        let mut deployment = Deployment {
            number: self.deployments.next_number(),
            request: origin.request,
            state: DeploymentState::Waiting,
            version: None,
            reason: String::new(),
            author: self.principal.clone().filter(|_| is_submission),
            previous: None,
        };
        if !is_submission || self.goals().waiting.is_none() {
            deployment.start(self.is_service().then_some(self.version));
            deployment.previous = before.predecessor(origin.request, &self.spec);
        }
        self.deployments.push(Entry {
            deployment,
            key: origin.key.to_owned(),
            membership: origin.membership,
        });
    }

    /// Adds the deployment of a submission that could never have started.
    pub(crate) fn add_rejected_deployment(&mut self, author: Option<String>, reason: &str) {
        let mut deployment = Deployment {
            number: self.deployments.next_number(),
            request: DeploymentRequest::Submit,
            state: DeploymentState::Waiting,
            version: None,
            reason: String::new(),
            author,
            previous: None,
        };
        deployment.mark(DeploymentState::Failed, reason);
        // The retries of one request must not displace the results of other deployments.
        let newest = self.deployments.newest();
        if newest.is_some_and(|it| it.was_dropped() && it.reason == deployment.reason) {
            return;
        }
        self.deployments.push(Entry {
            deployment,
            // With its key, a retry would be taken for the repetition of an accepted request.
            key: String::new(),
            membership: None,
        });
    }

    /// Names the author of an action that has just been applied. `number` was the next deployment
    /// before it, and `versions` the highest version.
    pub(crate) fn note_author(&mut self, number: u32, versions: u32, author: Option<&str>) {
        let deployments = self.deployments.0.iter_mut().map(|it| &mut it.deployment);
        for deployment in deployments.filter(|it| it.number == number) {
            deployment.author = author.map(str::to_owned);
        }
        for (_, version) in self.history.range_mut(versions.saturating_add(1)..) {
            version.author = author.map(str::to_owned);
        }
    }

    /// Returns the last submission of a service or a schedule, if it has failed.
    pub(crate) fn failed_submission(&self) -> Option<&Deployment> {
        let last = self
            .deployments
            .iter()
            .rfind(|it| it.request == DeploymentRequest::Submit);
        last.filter(|it| it.state == DeploymentState::Failed)
    }

    /// Warns a user who may expect a restart to deploy an update that was dropped.
    pub(crate) fn note_on_dropped_update(&self) -> Option<String> {
        let reason = &self
            .failed_submission()
            .filter(|it| it.was_dropped())?
            .reason;
        Some(format!(
            "this restarts the previous definition ({reason}); to deploy that update, \
             submit it again"
        ))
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
        let is_evaluated = self.progress.wake_at.is_none() || self.progress.is_resumed;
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

    fn is_added(&self, index: Index, previous_count: u32) -> bool {
        !self.spec.every_agent && index.0 >= previous_count
    }

    /// Returns whether the current version works, and every instance is ready except for some of
    /// the first `previous_count`, which are in trouble for reasons of their own.
    fn works_despite_old_instances(&self, previous_count: u32) -> bool {
        let is_excused = |index, run: &Run| {
            !self.is_added(index, previous_count) && run.is_in_trouble(self.version)
        };
        self.fallback.is_none()
            && self.is_deployed()
            && self
                .runs
                .iter()
                .flat_map(Run::kept)
                .all(|task| task.version == self.version)
            && (self.surplus_runs()).all(|(_, run)| run.kept().next().is_none())
            && self.used_runs().any(|(_, run)| run.serves(self.version))
            && self
                .used_runs()
                .all(|(index, run)| run.serves(self.version) || is_excused(index, run))
    }

    /// Completes the deployments that would only wait for instances which they have not changed.
    /// Returns whether there were any.
    fn excuse_unchanged_instances(&mut self) -> bool {
        let runs = self.used_runs();
        let unready = runs.filter(|(_, run)| !run.serves(self.version)).count();
        let is_done = |it: &&Deployment| {
            let previous = it.keeping(self.version);
            it.state.is_rolling_out()
                && previous.is_some_and(|it| self.works_despite_old_instances(it.count))
        };
        let done = Vec::from_iter(self.deployments.iter().filter(is_done).map(|it| it.number));
        if unready == 0 || done.is_empty() {
            return false;
        }
        let reason = format!("some instances ({unready}) are down, but were not changed");
        for deployment in self
            .deployments
            .open_mut()
            .filter(|it| done.contains(&it.number))
        {
            deployment.mark(DeploymentState::Ready, &reason);
        }
        true
    }

    /// Gives the deployments that are rolled out the state of the instances. Returns whether that
    /// has changed any.
    pub(super) fn judge_deployments(&mut self) -> bool {
        if !self.deployments.is_rolling_out() {
            return false;
        }
        let has_excused = self.excuse_unchanged_instances();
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
        has_changed || has_excused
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

    /// Returns whether each run has a running task of the current version, or has ended with one.
    /// The end of a short task may be its only report.
    pub(crate) fn has_started(&self) -> bool {
        let runs = |task: &Live| {
            task.state == TaskState::TaskRunning
                && (!self.is_service() || task.version == self.version)
        };
        let has_started = |run: &Run| match run.outcome {
            Some(Outcome::Succeeded) => true,
            Some(Outcome::Failed) => run.attempts.iter().any(|it| it.started_at.is_some()),
            Some(Outcome::Cancelled) | None => run.kept().any(runs),
        };
        // The counts spare an array that has waiting runs the scan.
        let kinds = [Kind::Succeeded, Kind::Failed, Kind::Placed];
        let started_max: usize = kinds.into_iter().map(|it| self.runs.count(it)).sum();
        self.phase == Phase::Active
            && (self.is_service() || started_max >= self.runs.len())
            && self.used_runs().next().is_some()
            && self.used_runs().all(|(_, run)| has_started(run))
    }

    /// Returns whether a wait for this unfinished job has ended. The error completes a sentence
    /// about the job.
    pub(crate) fn ends_wait(&self, readiness: Readiness) -> Option<Result<(), &'static str>> {
        let number = match readiness {
            Readiness::Reached => return Some(Ok(())),
            Readiness::Deployment(number) | Readiness::Started(Some(number)) => number,
            Readiness::Started(None) => return self.has_started().then_some(Ok(())),
            Readiness::Instances => {
                let serves = self.phase == Phase::Active
                    && self.used_runs().next().is_some()
                    && (self.deployment_state() == RolloutState::Complete
                        || self.works_despite_old_instances(self.spec.count));
                return serves.then_some(Ok(()));
            }
        };
        match self.deployments.get(number).map(|it| it.state) {
            Some(DeploymentState::Ready) => Some(Ok(())),
            Some(DeploymentState::Failed) => Some(Err("failed to roll out")),
            Some(DeploymentState::Cancelled) => Some(Err("was cancelled")),
            Some(DeploymentState::Replaced) | None => Some(Err("was changed before it was ready")),
            Some(DeploymentState::Progressing | DeploymentState::Canary) => {
                (matches!(readiness, Readiness::Started(_)) && self.has_started()).then_some(Ok(()))
            }
            Some(DeploymentState::Waiting) => None,
        }
    }
}

impl Run {
    /// Works like [`Run::is_ready`], but also counts an instance that is being moved.
    pub(crate) fn serves(&self, version: u32) -> bool {
        self.kept().any(|it| it.stable && it.version == version)
    }

    /// Returns whether this version of the instance is down, and not merely being deployed.
    fn is_in_trouble(&self, version: u32) -> bool {
        let is_unwell = |task: &Live| {
            task.unready()
                .is_some_and(|it| it.reason != Reason::Starting)
        };
        let is_stopping = |task: &Live| task.killed.is_some() && task.has_contact();
        let deploying = [
            EndReason::Update,
            EndReason::Restart,
            EndReason::Rollback,
            EndReason::Scale,
        ];
        let last = self.attempts.last().filter(|it| it.version == version);
        let has_ended = last.is_some_and(|it| !deploying.contains(&it.cause.reason));
        !self.tasks().any(|it| it.is_healthy() || is_stopping(it))
            && (has_ended || self.kept().any(is_unwell))
    }

    fn keeps_failing(&self) -> bool {
        self.failures >= FAILURES_MAX && !self.live().is_some_and(Live::is_healthy)
    }
}

impl Services {
    /// Returns whether a service that was submitted together with this one is still starting. The
    /// instances of this one may exit for that reason alone.
    ///
    /// A service that comes later in the submission is a weaker excuse. It counts only while it has
    /// no ready instance and does not fail itself, and never prolongs the downtime of an update.
    pub(super) fn has_starting_peer(&self, jobs: &JobTable, job: &Job) -> bool {
        // An old instance that has exited by itself may need the peer too.
        let was_stopped = |run: &Run| {
            let old = run.attempts.iter().rfind(|it| it.version == job.proven().1);
            run.kept().next().is_none() && old.is_some_and(|it| !it.is_crash())
        };
        let is_down = job.fallback.is_some() && job.runs.iter().any(was_stopped);
        job.deployments.starting_in().any(|own| {
            self.all(jobs).filter(|it| it.id != job.id).any(|peer| {
                let is_coming_up = |run: &Run| run.failures == 0 && !run.serves(peer.version);
                let may_be_needed = || !is_down && peer.runs.iter().all(is_coming_up);
                let mut places = peer.deployments.starting_in();
                places.any(|it| {
                    it.first == own.first && (it.position < own.position || may_be_needed())
                })
            })
        })
    }
}
