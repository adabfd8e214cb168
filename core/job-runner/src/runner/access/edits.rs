//! The requests that change jobs. Each is authorized and carried out in one step of the runner, so
//! nothing can change in between.

use caprock_access::Action as AclAction;
use caprock_jobs::JobId;
use caprock_jobs::api::{Affected, Cancelled, Cleaned, Precondition, Submitted};
use caprock_jobs::queue::Rules;
use caprock_jobs::spec::{IndexSet, Spec};
use caprock_jobs::timeline::{Cause, EndReason};
use caprock_jobs::view::dry_run::CountChange;
use caprock_jobs::view::quarantine::Item;
use caprock_model::Millis;

use super::change::Request;
use super::{Guarded, Rejection};
use crate::job::{Job, Phase};
use crate::runner::{Action, Submission};

/// What all edits have in common.
#[derive(Clone, Debug, Default)]
pub struct Edit {
    pub precondition: Precondition,
    /// The idempotency key. If it is empty, every attempt counts as a new request.
    pub key: String,
    /// Whether the updates of a submission stop instances before their successors have room, and
    /// may change the volume at a path.
    pub is_forced: bool,
}

/// Each edit fails with a [`Rejection`], and has then changed no definition and no task.
impl Guarded<'_> {
    /// Submits jobs in the name of the caller.
    pub fn submit(
        &mut self,
        now: Millis,
        specs: Vec<Spec>,
        edit: &Edit,
    ) -> Result<Submitted, Rejection> {
        let principal = self.judge().rights.principal().map(str::to_owned);
        let own = self.own_jobs();
        let mut jobs = self.permit(Request::Submit(&specs))?;
        // The receipt of a late retry has expired. Others may have changed its jobs since.
        let is_retry = jobs.preconditions().has_submitted(&edit.key)
            || jobs.jobs.repeated(&specs, &edit.key).is_some();
        if !is_retry {
            jobs.preconditions()
                .check_submission(&specs, &edit.precondition)?;
        }
        let count_changes: Vec<CountChange> = specs
            .iter()
            .filter_map(|it| jobs.jobs.count_change(it))
            .collect();
        let (key, warning) = (edit.key.clone(), jobs.jobs.warning(&specs, &jobs.teams));
        let submitter = principal.clone();
        let submission = Submission {
            specs,
            principal,
            key,
        };
        let ids = jobs.submit_by(now, submission, &own, edit.is_forced)?;
        for id in ids.iter().filter(|_| !is_retry) {
            let job = &mut jobs.jobs[id];
            job.on_behalf_of.clone_from(&own.on_behalf_of);
            job.is_forced = edit.is_forced && job.is_service();
        }
        for change in count_changes.iter().filter(|_| !is_retry) {
            (jobs.jobs[&change.id].timeline.scaled_by).clone_from(&submitter);
        }
        let outdated = ids
            .iter()
            .flat_map(|id| jobs.secrets.notes(&jobs.jobs[id], &jobs.clock));
        let warnings = Vec::from_iter(warning.into_iter().chain(outdated));
        let warning = (!warnings.is_empty()).then(|| warnings.join("; "));
        let is_lasting = |spec: &Spec| spec.service.is_some() || spec.schedule.is_some();
        let lasting = ids
            .iter()
            .filter(|id| !is_retry && jobs.spec(**id).is_some_and(is_lasting));
        let revisions = lasting
            .filter_map(|id| jobs.preconditions().revision(*id))
            .collect();
        let deployments = ids
            .iter()
            .filter_map(|id| jobs.jobs[id].deployment_of(&edit.key));
        Ok(Submitted {
            deployments: deployments.collect(),
            ids,
            count_changes,
            revisions,
            warning,
        })
    }

    /// Cancels a job and, if `with_runs` is set, the unfinished runs of a schedule.
    pub fn cancel(
        &mut self,
        now: Millis,
        id: JobId,
        with_runs: bool,
        precondition: &Precondition,
    ) -> Result<Cancelled, Rejection> {
        let principal = self.judge().rights.principal();
        let mut jobs = self.permit(Request::Cancel(id))?;
        jobs.preconditions().check_change(id, precondition, "")?;
        let already_finished = jobs.state(id).filter(|state| state.is_finished());
        let runs = jobs.schedules.runs_of(id).filter(|_| with_runs);
        for id in runs.chain([id]).collect::<Vec<_>>() {
            let job = jobs.jobs.get_mut(&id);
            if let Some(job) = job.filter(|it| matches!(it.phase, Phase::Blocked | Phase::Active)) {
                job.timeline.cancelled_by = principal.map(str::to_owned);
            }
        }
        jobs.cancel_id(now, id, with_runs);
        let kept_volumes = jobs.volumes_of_service(id).len();
        Ok(Cancelled {
            id,
            kept_volumes,
            already_finished,
        })
    }

    /// Deletes what a finished job has in the store.
    pub fn clean(
        &mut self,
        now: Millis,
        id: JobId,
        precondition: &Precondition,
    ) -> Result<Cleaned, Rejection> {
        let mut jobs = self.permit(Request::Cancel(id))?;
        jobs.preconditions().check_change(id, precondition, "")?;
        Ok(jobs.clean(now, id)?)
    }

    /// Applies an action.
    pub fn act(
        &mut self,
        now: Millis,
        id: JobId,
        action: Action,
        edit: &Edit,
    ) -> Result<Affected, Rejection> {
        let principal = self.judge().rights.principal();
        let judge = self.judge();
        let mut jobs = self.permit(Request::Act(id, action))?;
        let versions = jobs.jobs.get(&id).map(Job::version_numbers);
        jobs.preconditions()
            .check_change(id, &edit.precondition, &edit.key)?;
        let is_retry = jobs.preconditions().has_acted(&edit.key);
        let had_pending = jobs.jobs.get(&id).is_some_and(|job| job.pending.is_some());
        let next = jobs.jobs.next_deployment(id);
        let mut answer = Affected {
            id: jobs.act(now, id, action, &edit.key)?,
            version: None,
            restores: None,
            revision: jobs.preconditions().revision(id).filter(|_| !is_retry),
            deployment: None,
            warning: None,
        };
        if action.deployment().is_some() {
            answer.deployment = jobs.jobs[&id].deployment_of(&edit.key).map(|it| it.number);
        }
        if let Some((job, before)) = jobs.jobs.get_mut(&id).zip(versions).filter(|_| !is_retry) {
            job.note_author(next, before.1, principal);
            let cause = |reason| Cause::requested(reason, principal);
            match action {
                Action::Scale(_) => job.timeline.scaled_by = principal.map(str::to_owned),
                Action::Restart => job.note_redeployment(before, cause(EndReason::Restart)),
                Action::Rollback(_) => job.note_redeployment(before, cause(EndReason::Rollback)),
                _ => {}
            }
        }
        if !is_retry && judge.manages_queue() {
            let warning = jobs.act_as_administrator(now, (id, action), judge);
            answer.warning = warning.map(str::to_owned);
        }
        if matches!(action, Action::Update(it) if it.time_limit.is_some()) {
            answer.warning = (answer.warning).or_else(|| jobs.jobs[&id].note_on_earlier_limits());
        }
        if action == Action::Restart {
            answer.warning = jobs.jobs[&id].note_on_dropped_update();
        }
        if let Action::Rollback(requested) = action
            && let Some((version, original)) = jobs.deployed_version(id)
        {
            answer.version = Some(version);
            answer.restores = requested.or(original).or(Some(version));
            answer.warning = (had_pending && !is_retry).then(|| {
                format!(
                    "the update that was waiting for other jobs is discarded, and the service runs \
                     version {version}; those jobs keep running"
                )
            });
        }
        Ok(answer)
    }

    /// Cancels some tasks of a batch job, and returns those that had not finished.
    pub fn cancel_tasks(
        &mut self,
        now: Millis,
        id: JobId,
        indexes: &IndexSet,
        edit: &Edit,
    ) -> Result<Option<IndexSet>, Rejection> {
        let principal = self.judge().rights.principal();
        let mut jobs = self.permit(Request::Cancel(id))?;
        jobs.preconditions()
            .check_change(id, &edit.precondition, &edit.key)?;
        let cancelled = jobs.cancel_tasks(now, id, indexes, &edit.key)?;
        for index in cancelled.iter().flat_map(IndexSet::iter) {
            if let Some(index) = jobs.jobs[&id].spec.run_of(index) {
                jobs.jobs[(id, index)].cancelled_by = principal.map(str::to_owned);
            }
        }
        Ok(cancelled)
    }

    /// Moves a service or a schedule to another team. That takes an administrator, because it takes
    /// the job's routes and data from one team and gives them to another.
    pub fn move_to(
        &mut self,
        now: Millis,
        (id, team): (JobId, &str),
        precondition: &Precondition,
    ) -> Result<Affected, Rejection> {
        let principal = self.judge().rights.principal();
        let cause = Cause::requested(EndReason::Update, principal);
        let jobs = self.permit(Request::Administer(AclAction::ManageTeams))?;
        let moved = jobs.moved_spec(id, team)?;
        let mut jobs = self.permit(Request::Move(id, &moved))?;
        jobs.preconditions().check_change(id, precondition, "")?;
        let next = jobs.jobs.next_deployment(id);
        let versions = jobs.jobs[&id].version_numbers();
        jobs.move_job(now, id, moved)?;
        jobs.jobs[&id].note_redeployment(versions, cause);
        jobs.jobs[&id].note_author(next, versions.1, principal);
        Ok(Affected {
            id,
            version: None,
            restores: None,
            revision: jobs.preconditions().revision(id),
            deployment: jobs.jobs[&id].deployments.get(next).map(|it| it.number),
            warning: jobs.warning_after_move(id),
        })
    }

    /// Changes the policy of the queue.
    pub fn set_rules(&mut self, rules: Rules) -> Result<(), Rejection> {
        let mut jobs = self.permit(Request::Administer(AclAction::UpdateJobQueue))?;
        jobs.set_rules(rules);
        Ok(())
    }

    /// Records that quarantined batch jobs have succeeded since the snapshot.
    pub fn declare_done(&mut self, now: Millis, items: &[Item]) -> Result<(), Rejection> {
        let mut jobs = self.permit(Request::Administer(AclAction::ManageMembers))?;
        Ok(jobs.declare_done(now, items)?)
    }

    /// Carries out or discards what a restore has quarantined.
    pub fn resolve_quarantined(
        &mut self,
        now: Millis,
        items: &[Item],
        discard: bool,
    ) -> Result<(), Rejection> {
        let mut jobs = self.permit(Request::Administer(AclAction::ManageMembers))?;
        Ok(jobs.resolve_quarantined(now, items, discard)?)
    }
}
