//! Holds back the work that a restore would repeat, and applies the operator's decisions.
//! `strays` handles the tasks that it would kill, and `volumes` the volumes that it has lost.

mod strays;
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
use crate::job::Job;
use crate::quarantine;
use crate::runner::services::Services;
use crate::runner::{Changed, Jobs, Refusal};

/// How long an instance that has volumes waits for agents to which it may have moved.
const MOVE_GRACE: DurationMs = DurationMs::from_secs(60);
const ADVICE: &str = "see 'caprock restore status'";

/// The runner's part of the quarantine.
#[derive(Clone, Debug, Default)]
pub(crate) struct Quarantine {
    pub records: BTreeMap<(Subject, JobId), Quarantined>,
    /// How many of the registry's found volumes have been given their bindings.
    pub bound_volumes: usize,
    /// Whether unknown tasks wait for an operator.
    is_enabled: bool,
    /// The records that need attention in each tick: those of discarded jobs, and of schedules
    /// that have not been compared with the clock.
    due: BTreeSet<(Subject, JobId)>,
    strays: BTreeMap<JobId, strays::Strays>,
    /// The host name of an agent that may have volumes without a binding.
    awaited_agent: Option<String>,
    /// When this leader first looked, and whether [`MOVE_GRACE`] has passed since.
    began_at: Option<Millis>,
    is_late: bool,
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
        (job.is_on_hold && !faults::is(Fault::IgnoreHolds)) || self.is_quarantined(job.id)
    }

    pub(crate) fn is_quarantined(&self, id: JobId) -> bool {
        self.records.contains_key(&(Subject::Job, id))
    }

    /// Returns whether a batch job is held, and has not been discarded.
    pub(crate) fn awaits_operator(&self, id: JobId) -> bool {
        self.decision(Subject::Job, id) == Some(Decision::Open)
    }

    /// Returns the lowest number of a job's next task.
    pub(crate) fn lowest_task_number(&self, id: JobId) -> u32 {
        let quarantined = self.records.get(&(Subject::Service, id));
        quarantined.map_or(0, |quarantined| quarantined.lowest_task_number)
    }

    /// Describes what the quarantine keeps a batch job or a schedule from doing.
    pub(crate) fn why_job_is_quarantined(&self, id: JobId) -> Option<String> {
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

    /// Kills the strays of a service that a user has cancelled.
    pub(crate) fn cancel_strays(&mut self, id: JobId, changed: &mut Changed) {
        if self.records.contains_key(&(Subject::Service, id)) {
            self.decide(Subject::Tasks, id, Decision::Proceed, changed);
        }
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
        if let Some(task) = self.stray_in_the_way(job, index) {
            return Some(format!(
                "task {task} from before the restore runs in the place of instance {index}: \
                 submit the service again to replace it, or {ADVICE}"
            ));
        }
        let (spec, host) = (job.target(index).0, self.awaited_agent.as_ref()?);
        let may_have_moved = !self.is_late && !self.is_confirmed(job.id);
        let is_unsure = may_have_moved || services.volumes.binding(hosts, spec, index).is_none();
        (spec.is_stateful() && is_unsure).then(|| {
            format!(
                "instance {index} may have volumes on {host}, which has not reported since the \
                 restore: start that agent, or {ADVICE}"
            )
        })
    }
}

impl Jobs {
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

    /// Carries out or discards the held actions of jobs. Other items, and those that are resolved
    /// already, are ignored.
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
                (_, false) => {
                    self.quarantine
                        .decide(subject, id, Decision::Proceed, &mut self.changed);
                }
                (_, true) => {
                    self.quarantine
                        .decide(subject, id, Decision::Discard, &mut self.changed);
                }
            }
        }
        self.review_quarantine(now);
        Ok(())
    }

    /// Cancels the discarded jobs that have no task, and holds the runs that schedules have missed.
    pub(crate) fn review_quarantine(&mut self, now: Millis) {
        self.quarantine.is_late = now >= *self.quarantine.began_at.get_or_insert(now) + MOVE_GRACE;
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
