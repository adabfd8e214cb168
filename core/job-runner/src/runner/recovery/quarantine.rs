//! Quarantines the work that a restore would repeat, and applies the operator's decisions.
//! `lost_tasks` and `lost_versions` give newer tasks their jobs, `lost_definitions` keeps those
//! until an operator decides, and `volumes` handles the volumes that the restore has lost.

mod lost_definitions;
mod lost_tasks;
mod lost_versions;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use caprock_jobs::record::Key;
use caprock_jobs::record::quarantine::{Decision, Quarantined, Subject};
use caprock_jobs::view::quarantine::Item;
use caprock_jobs::{Index, JobId};
use caprock_model::{DurationMs, Millis};
use caprock_registry::Registry;

use crate::cluster::Hosts;
use crate::faults::{self, Fault};
use crate::job::{Job, Outcome};
use crate::quarantine;
use crate::runner::services::Services;
use crate::runner::{Changed, Jobs, Refusal};

/// How long an instance that has volumes waits for agents to which it may have moved.
const MOVE_GRACE: DurationMs = DurationMs::from_secs(60);
/// How long other tasks wait for agents that may run a newer version, or their predecessor.
const REPORT_GRACE: DurationMs = DurationMs::from_secs(15);
const ADVICE: &str = "see 'caprock restore status'";

/// The runner's part of the quarantine.
#[derive(Clone, Debug, Default)]
pub(crate) struct Quarantine {
    pub records: BTreeMap<(Subject, JobId), Quarantined>,
    /// How many of the registry's found volumes have been given their bindings.
    pub bound_volumes: usize,
    /// Whether unknown tasks wait for an operator.
    pub is_enabled: bool,
    /// The records that need attention in each tick: those of discarded jobs, and of schedules
    /// that have not been compared with the clock.
    due: BTreeSet<(Subject, JobId)>,
    /// The jobs that may have entered or left the quarantine without a change of their records.
    unlisted: BTreeSet<JobId>,
    /// See [`Quarantine::is_contested`].
    contested: BTreeSet<String>,
    /// The batch jobs that are known only from their tasks, by qualified name.
    lost_batch_jobs: BTreeSet<(String, JobId)>,
    /// The host name of an agent that may have unknown tasks, or volumes without a binding.
    awaited_agent: Option<String>,
    /// The number of such agents. The last one is awaited until its tasks are adopted.
    awaited_count: usize,
    /// When this leader last saw that number change, and how long ago that is.
    reported_at: Option<Millis>,
    waited: DurationMs,
    needs_reconciliation: bool,
}

impl Quarantine {
    pub fn insert(&mut self, subject: Subject, id: JobId, quarantined: Quarantined) {
        let is_due = match subject {
            Subject::Job => quarantined.decision == Decision::Discard,
            Subject::Schedule => quarantined.missed_at.is_none(),
            Subject::Service | Subject::Tasks => false,
        };
        match is_due {
            true => self.due.insert((subject, id)),
            false => self.due.remove(&(subject, id)),
        };
        self.records.insert((subject, id), quarantined);
    }

    /// Returns whether a run that a schedule has missed waits for an administrator.
    pub fn holds_run_of(&self, schedule: JobId) -> bool {
        let record = self.records.get(&(Subject::Schedule, schedule));
        record.is_some_and(|it| it.missed_at.is_some())
    }

    fn decision(&self, subject: Subject, id: JobId) -> Option<Decision> {
        self.records
            .get(&(subject, id))
            .map(|quarantined| quarantined.decision)
    }

    /// Returns whether a decision or a binding has changed which tasks can be adopted.
    pub(crate) fn take_reconciliation_request(&mut self) -> bool {
        std::mem::take(&mut self.needs_reconciliation)
    }

    /// Returns whether a batch job may start no task, because of a user or a restore.
    pub(crate) fn blocks(&self, job: &Job) -> bool {
        (job.is_on_hold && !faults::is(Fault::IgnoreHolds))
            || self.is_quarantined(job.id)
            || (job.spec.is_stand_in() && !job.is_service())
    }

    pub(crate) fn is_quarantined(&self, id: JobId) -> bool {
        self.records.contains_key(&(Subject::Job, id))
    }

    /// Returns whether a job is quarantined, and has not been discarded.
    pub(crate) fn awaits_operator(&self, id: JobId) -> bool {
        let mut subjects = [Subject::Job, Subject::Tasks].into_iter();
        subjects.any(|subject| self.decision(subject, id) == Some(Decision::Open))
    }

    /// Returns whether a service was submitted after the restore.
    fn is_confirmed(&self, id: JobId) -> bool {
        self.decision(Subject::Service, id) != Some(Decision::Open)
    }

    /// Returns whether a version is newer than those that the restored state has of a service.
    fn is_newer_version(&self, id: JobId, version: u32) -> bool {
        let quarantined = self.records.get(&(Subject::Service, id));
        quarantined.is_some_and(|quarantined| version > quarantined.versions)
    }

    /// Forgets what the next reconciliation finds again.
    fn begin_adoption(&mut self) {
        self.contested.clear();
        self.lost_batch_jobs.clear();
        self.awaited_agent.take_if(|_| self.awaited_count == 0);
        let listed = (Subject::Tasks, JobId::MIN)..=(Subject::Tasks, JobId::MAX);
        self.unlisted
            .extend(self.records.range(listed).map(|((_, id), _)| *id));
    }

    /// Returns whether an update of the restored state may have completed on agents that have not
    /// reported. Its deadline would start the older version on their volumes.
    pub(crate) fn suspends_deadline(&self, job: &Job) -> bool {
        let is_waiting = self.is_enabled && self.awaited_agent.is_some();
        is_waiting && job.fallback.is_some() && job.spec.is_stateful() && !self.is_confirmed(job.id)
    }

    /// Says which agent a task waits for, because that may run what the task must not follow.
    fn why_report_is_awaited(&self) -> Option<String> {
        let is_early = self.is_enabled && self.waited < REPORT_GRACE;
        let host = self.awaited_agent.as_ref().filter(|_| is_early)?;
        Some(format!(
            "waiting briefly for {host} to report its tasks after the restore"
        ))
    }

    /// Returns the lowest number of a job's next task.
    pub(crate) fn lowest_task_number(&self, id: JobId) -> u32 {
        let quarantined = self.records.get(&(Subject::Service, id));
        quarantined.map_or(0, |quarantined| quarantined.lowest_task_number)
    }

    /// Explains the state of a job whose item was discarded, and is therefore no longer listed.
    fn why_left_running(&self, job: &Job) -> Option<&'static str> {
        if self.decision(Subject::Tasks, job.id) != Some(Decision::Discard) {
            None
        } else if self.has_contested_task(job) {
            Some(
                "discarded after a restore: a task was left running on other volumes than those \
                 of its instance, so none is started while it runs",
            )
        } else {
            (job.spec.is_stand_in() && job.pending.is_none()).then_some(
                "discarded after a restore: its tasks were left running without their definition, \
                 so none is started: submit it again, or cancel it",
            )
        }
    }

    /// Describes what the quarantine keeps a job from doing.
    pub(crate) fn why_job_is_quarantined(&self, job: &Job) -> Option<String> {
        let id = job.id;
        if let Some(reason) = self.why_left_running(job) {
            return Some(match job.update_failed.as_str() {
                "" => reason.to_owned(),
                failure => format!("{failure}; {reason}"),
            });
        }
        if self.has_contested_task(job) {
            return Some(format!(
                "held after a restore: a task runs on other volumes than those of its instance; \
                 {ADVICE}"
            ));
        }
        if job.spec.is_stand_in() && job.pending.is_none() && !self.is_released(id) {
            let failure = Some(&job.update_failed).filter(|it| !it.is_empty());
            return Some(format!(
                "{}a restore has lost the definition of its tasks, so none is started: submit it \
                 again, or {ADVICE}",
                failure.map(|it| format!("{it}; ")).unwrap_or_default()
            ));
        }
        let schedule = self.records.get(&(Subject::Schedule, id));
        if let Some(at) = schedule.and_then(|quarantined| quarantined.missed_at) {
            let missed = quarantine::missed_run(Millis(at));
            return Some(format!("held after a restore: {missed}; {ADVICE}"));
        }
        Some(match self.decision(Subject::Job, id)? {
            Decision::Discard => "discarded after a restore: it starts no further task".to_owned(),
            Decision::Open | Decision::Proceed => format!(
                "held after a restore: it starts no task until an administrator runs 'caprock \
                 restore resolve job/{id}'"
            ),
        })
    }

    fn set(
        &mut self,
        subject: Subject,
        id: JobId,
        quarantined: Option<Quarantined>,
        changed: &mut Changed,
    ) {
        if self.records.get(&(subject, id)) == quarantined.as_ref() {
            return;
        }
        changed.insert(Key::Quarantined(subject, id));
        if let Some(quarantined) = quarantined {
            return self.insert(subject, id, quarantined);
        }
        self.records.remove(&(subject, id));
        self.due.remove(&(subject, id));
    }

    fn decide(&mut self, subject: Subject, id: JobId, decision: Decision, changed: &mut Changed) {
        if let Some(quarantined) = self.records.get(&(subject, id)).cloned() {
            self.needs_reconciliation |= quarantined.decision != decision;
            self.set(
                subject,
                id,
                Some(Quarantined {
                    decision,
                    ..quarantined
                }),
                changed,
            );
        }
    }

    /// Records that a user has submitted a service. Its definition is then current, and replaces
    /// the instances that the lost entries have started.
    pub(crate) fn confirm_service(&mut self, id: JobId, changed: &mut Changed) {
        self.decide(Subject::Service, id, Decision::Proceed, changed);
    }

    /// Extends the cancellation of a quarantined job to its tasks on agents that report later.
    pub(crate) fn note_cancellation(&mut self, id: JobId, changed: &mut Changed) {
        self.decide(Subject::Tasks, id, Decision::Proceed, changed);
    }

    /// Deletes the records of a job that has finished.
    pub(crate) fn forget(&mut self, id: JobId, changed: &mut Changed) {
        for subject in [Subject::Job, Subject::Schedule, Subject::Service] {
            self.set(subject, id, None, changed);
        }
    }

    /// Returns why a run of a service may not start, if the quarantine is the reason.
    pub(crate) fn why_instance_is_quarantined(
        &self,
        (job, index): (&Job, Index),
        services: &Services,
        hosts: &Hosts,
    ) -> Option<String> {
        if !job.is_service() {
            return None;
        }
        let spec = job.target(index).0;
        if spec.is_stand_in() || self.has_contested_task(job) {
            let held = || format!("instance {index} is held after a restore: {ADVICE}");
            return Some(self.why_left_running(job).map_or_else(held, str::to_owned));
        }
        let host = self.awaited_agent.as_ref()?;
        // Until its update is complete, a submitted service still starts the restored version.
        let is_restored = self.records.contains_key(&(Subject::Service, job.id))
            && !self.is_newer_version(job.id, job.target(index).1);
        let may_be_outdated = is_restored || !self.is_confirmed(job.id);
        if !spec.is_stateful() {
            return self.why_report_is_awaited().filter(|_| may_be_outdated);
        }
        let is_unsure = (may_be_outdated && self.waited < MOVE_GRACE)
            || services.volumes.binding(hosts, spec, index).is_none();
        is_unsure.then(|| {
            format!(
                "instance {index} may have volumes on {host}, which has not reported since the \
                 restore: start that agent, or {ADVICE}"
            )
        })
    }
}

impl Jobs {
    /// Returns why a batch job that must not overlap with its predecessor may not start, if that
    /// predecessor was unknown when the job was added.
    pub(crate) fn why_overlap_is_quarantined(&self, job: &Job) -> Option<String> {
        let (quarantine, spec) = (&self.quarantine, &job.spec);
        if quarantine.awaited_agent.is_none() && quarantine.lost_batch_jobs.is_empty() {
            return None;
        }
        let schedule = job.started_by.and_then(|id| self.jobs.get(&id));
        let is_exclusive = schedule.is_some_and(|it| it.spec.overlap != Some(true))
            || spec.overlap == Some(false)
            || spec.slurm.as_ref().is_some_and(|it| it.singleton);
        if !is_exclusive || job.is_service() {
            return None;
        }
        let name = spec.qualified_name();
        let lost = quarantine
            .lost_batch_jobs
            .range((name.clone(), JobId::MIN)..=(name, JobId::MAX));
        let mut lost = lost.filter_map(|(_, id)| self.jobs.get(id));
        let is_own = |other: &Job| spec.team().is_some() || other.spec.user == spec.user;
        match lost.find(|it| !it.phase.is_finished() && is_own(it)) {
            Some(other) => Some(format!("waiting for job {}", other.id)),
            None => quarantine.why_report_is_awaited(),
        }
    }

    /// Records that quarantined batch jobs have succeeded since the snapshot. Their running tasks
    /// continue, and other items are ignored.
    ///
    /// # Errors
    /// The runner is disabled, or does not know its tasks yet.
    pub fn declare_done(&mut self, now: Millis, items: &[Item]) -> Result<(), Refusal> {
        self.mode.require_enabled()?;
        if !self.hosts.are_known {
            let text = "the leader does not know the running tasks yet: try again";
            return Err(Refusal::Conflict(text.to_owned()));
        }
        let jobs = items
            .iter()
            .filter(|it| it.kind.subject() == Some(Subject::Job));
        for id in jobs.filter_map(Item::job) {
            if self.quarantine.decision(Subject::Job, id) != Some(Decision::Open) {
                continue;
            }
            self.skip_dependencies(now, id);
            for index in self.jobs.indexes(id) {
                let run = &self.jobs[(id, index)];
                if run.outcome.is_none() && run.live().is_none() {
                    self.close_run(id, index, Outcome::Succeeded);
                }
            }
            "declared done after a restore".clone_into(&mut self.jobs[&id].reason);
            self.changed.insert(Key::Job(id));
            self.settle(now, id);
        }
        Ok(())
    }

    /// Reads the registry's part of the quarantine. The supply must not be newer than the registry.
    pub(crate) fn follow_quarantine(&mut self, registry: &Registry) {
        if let Some(quarantine) = registry.quarantine().filter(|_| self.mode.is_enabled()) {
            self.quarantine.is_enabled = quarantine.is_enabled;
            let mut recovery = volumes::Recovery {
                registry,
                jobs: &self.jobs,
                services: &mut self.services,
                quarantine: &mut self.quarantine,
                changed: &mut self.changed,
            };
            let has_changed = recovery.bind_found_volumes(&self.hosts, quarantine);
            self.queue.wake_if(has_changed);
        }
    }

    /// Carries out or discards the quarantined actions of jobs. Other items, and those that are
    /// resolved already, are ignored.
    ///
    /// # Errors
    /// The runner is disabled.
    pub fn resolve_quarantined(
        &mut self,
        now: Millis,
        items: &[Item],
        discard: bool,
    ) -> Result<(), Refusal> {
        self.mode.require_enabled()?;
        for (subject, id) in items
            .iter()
            .filter_map(|it| it.kind.subject().zip(it.job()))
        {
            if self.quarantine.decision(subject, id) != Some(Decision::Open) {
                continue;
            }
            match (subject, discard) {
                (Subject::Schedule, _) => {
                    self.quarantine.set(subject, id, None, &mut self.changed);
                    if !discard {
                        self.make_up_for_run(now, id);
                    }
                }
                (Subject::Job, false) => {
                    self.quarantine.set(subject, id, None, &mut self.changed);
                    self.enqueue(id);
                    // A gang of which only a part runs has to start again.
                    self.quarantine.needs_reconciliation = true;
                }
                (_, false) => self.give_up_lost_tasks(now, id),
                (_, true) => {
                    self.quarantine
                        .decide(subject, id, Decision::Discard, &mut self.changed);
                }
            }
        }
        self.review_quarantine(now);
        Ok(())
    }

    /// Cancels the discarded jobs that have no task, and quarantines the missed runs of schedules.
    pub(crate) fn review_quarantine(&mut self, now: Millis) {
        self.quarantine.waited = now.since(*self.quarantine.reported_at.get_or_insert(now));
        if !self.quarantine.is_enabled {
            for id in std::mem::take(&mut self.quarantine.unlisted) {
                self.give_up_lost_tasks(now, id);
            }
        }
        // A job that depends on another is cancelled first, because it would otherwise fail.
        for (subject, id) in self.quarantine.due.clone().into_iter().rev() {
            let is_idle = |job: &Job| job.live().next().is_none();
            if subject == Subject::Schedule {
                self.quarantine_missed_run(now, id);
            } else if self.hosts.are_known && self.jobs.get(&id).is_some_and(is_idle) {
                self.cancel_id(now, id, false);
            }
        }
    }

    fn quarantine_missed_run(&mut self, now: Millis, id: JobId) {
        let wall = self.clock.wall_time(now);
        let job = self.jobs.get_mut(&id);
        let Some(job) = job.filter(|job| job.next_start.is_some_and(|at| at <= wall)) else {
            return self
                .quarantine
                .set(Subject::Schedule, id, None, &mut self.changed);
        };
        let quarantined = Quarantined {
            missed_at: job.next_start.map(|at| at.0),
            ..Quarantined::named(job.spec.qualified_name())
        };
        job.scheduled_to = Some(wall);
        self.changed.insert(Key::Job(id));
        self.schedules.update_next_start(job);
        self.quarantine
            .set(Subject::Schedule, id, Some(quarantined), &mut self.changed);
    }
}
