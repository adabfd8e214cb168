//! Tasks whose launch a restore or a recovery has lost. One that fits a job is adopted. The others
//! are strays: they keep running, outside of any run, until an operator or a submission decides.

use std::collections::BTreeMap;

use caprock_jobs::record::Key;
use caprock_jobs::record::quarantine::{Decision, Quarantined, Subject};
use caprock_jobs::{Index, JobId};
use caprock_model::job_task::JobTask;
use caprock_model::team;
use caprock_proto::mesos::v1::TaskState;

use super::Quarantine;
use crate::job::{Job, Phase};
use crate::runner::outbox::Outbox;
use crate::runner::queue::Queue;
use crate::runner::services::Services;
use crate::runner::{Changed, JobTable, Jobs, KnownTask};
use crate::task::{self, Place};

/// The strays of one job.
#[derive(Clone, Debug, Default)]
pub(super) struct Strays {
    /// The qualified name of the job.
    name: String,
    user: String,
    is_service: bool,
    tasks: BTreeMap<String, Stray>,
}

#[derive(Clone, Debug)]
struct Stray {
    index: Index,
    agent: String,
    is_reachable: bool,
    /// It is being killed, and only keeps a single writer from starting.
    is_killed: bool,
    /// It has other volumes than the next instance would get, so a submission does not replace it.
    is_detached: bool,
}

fn version_of(task: &KnownTask) -> Option<u32> {
    JobTask::decode(task.info.labels.as_ref()).version
}

impl Quarantine {
    /// Returns whether the runner has decided about a task.
    pub(crate) fn knows_task(&self, jobs: &JobTable, id: &str) -> bool {
        jobs.place(id).is_none_or(|place| {
            let run = jobs.run(place.job, place.index);
            self.is_stray(place.job, id)
                || run.is_some_and(|run| run.tasks().any(|it| it.task == id))
        })
    }

    pub(crate) fn is_stray(&self, job: JobId, task: &str) -> bool {
        let strays = self.strays.get(&job);
        strays.is_some_and(|strays| strays.tasks.contains_key(task))
    }

    /// Forgets the strays, which a reconciliation then finds again.
    pub(crate) fn clear_strays(&mut self) {
        self.strays.clear();
    }

    /// Keeps a task whose launch was lost as a stray, unless its unfinished job can take it.
    fn judge(
        &mut self,
        job: Option<&Job>,
        (place, task): (&Place, &KnownTask),
        services: &Services,
        outbox: &mut Outbox,
    ) -> bool {
        let id = &task.info.task_id.value;
        let proceeds = |subject| self.decision(subject, place.job) == Some(Decision::Proceed);
        let team = JobTask::decode(task.info.labels.as_ref()).team;
        let name = team::qualify(&task.info.name, team.as_deref());
        let is_detached = is_detached(services, &name, place, task);
        let is_killed = !self.is_enabled
            || task.state == TaskState::TaskKilling
            || proceeds(Subject::Tasks)
            || (proceeds(Subject::Service) && !is_detached);
        let fits = |job: &Job| {
            job.phase == Phase::Cancelling || self.is_instance(services, job, place, task)
        };
        if job.is_some_and(|job| is_killed || fits(job)) {
            return false;
        }
        if is_killed {
            outbox.kill(id, &task.agent.id);
        }
        let strays = self.strays.entry(place.job).or_default();
        strays.name = name;
        let command = task.info.command.as_ref();
        strays.user = command.map_or("", |it| it.user()).to_owned();
        strays.is_service = version_of(task).is_some();
        let stray = Stray {
            index: place.index,
            agent: task.agent.id.clone(),
            is_reachable: task.state != TaskState::TaskUnreachable,
            is_killed,
            is_detached,
        };
        strays.tasks.insert(id.clone(), stray);
        true
    }

    /// Returns whether a task is an instance that a service should have.
    fn is_instance(&self, services: &Services, job: &Job, place: &Place, task: &KnownTask) -> bool {
        let is_wanted = version_of(task).is_some_and(|version| {
            !self.is_lost_version(job.id, version)
                && (version == job.version || version == job.proven().1)
        });
        let pin = job.pins.get(place.index.position());
        is_wanted
            && job.phase == Phase::Active
            && !job.is_surplus(place.index)
            && pin.is_none_or(|agent| *agent == task.agent.id)
            && !is_detached(services, &job.spec.qualified_name(), place, task)
    }

    /// Returns whether the lost entries have assigned a version. An update reuses its number.
    pub(crate) fn is_lost_version(&self, id: JobId, version: u32) -> bool {
        let quarantined = self.records.get(&(Subject::Service, id));
        quarantined.is_some_and(|quarantined| version > quarantined.versions)
    }

    /// Forgets a stray that is terminal. Returns whether the task was one.
    pub(crate) fn stray_ended(
        &mut self,
        (job, task): (JobId, &str),
        jobs: &JobTable,
        changed: &mut Changed,
    ) -> bool {
        let strays = self.strays.get_mut(&job);
        let was_stray = strays.is_some_and(|strays| strays.tasks.remove(task).is_some());
        if was_stray {
            self.record_strays_of(job, jobs, changed);
        }
        was_stray
    }

    /// Updates the records that list the strays.
    pub(crate) fn record_strays(&mut self, jobs: &JobTable, changed: &mut Changed) {
        let all = (Subject::Tasks, JobId::MIN)..=(Subject::Tasks, JobId::MAX);
        let recorded = self.records.range(all).map(|((_, id), _)| id);
        let ids: Vec<JobId> = recorded.chain(self.strays.keys()).copied().collect();
        for id in ids {
            self.record_strays_of(id, jobs, changed);
        }
    }

    fn record_strays_of(&mut self, id: JobId, jobs: &JobTable, changed: &mut Changed) {
        // A decision stays, because it also covers the tasks on agents that return later.
        let decision = self.decision(Subject::Tasks, id).unwrap_or_default();
        if decision != Decision::Open {
            return;
        }
        let quarantined = self.strays.get(&id).map(|strays| Quarantined {
            tasks: strays.tasks.values().filter(|it| !it.is_killed).count(),
            is_job_known: jobs.contains_key(&id),
            ..Quarantined::named(strays.name.clone())
        });
        self.set(
            Subject::Tasks,
            id,
            quarantined.filter(|quarantined| quarantined.tasks > 0),
            changed,
        );
    }

    /// Returns the strays of the services with this qualified name.
    fn strays_named<'a>(&'a self, name: &str) -> impl Iterator<Item = (JobId, &'a Strays)> {
        let all = self.strays.iter().map(|(id, strays)| (*id, strays));
        all.filter(move |(_, strays)| strays.is_service && strays.name == name)
    }

    /// Returns the users of the strays that a service with this qualified name would replace.
    pub(crate) fn users_of_strays(&self, name: &str) -> Vec<&String> {
        self.strays_named(name).map(|(_, it)| &it.user).collect()
    }

    /// Returns whether a service was submitted after the restore.
    pub(super) fn is_confirmed(&self, id: JobId) -> bool {
        self.decision(Subject::Service, id) != Some(Decision::Open)
    }

    /// Returns a stray beside which a run of a service must not start.
    pub(super) fn stray_in_the_way(&self, job: &Job, index: Index) -> Option<&str> {
        if self.strays.is_empty() {
            return None;
        }
        let (name, pin) = (job.spec.qualified_name(), job.pins.get(index.position()));
        let is_in_the_way = |stray: &Stray| match self.is_confirmed(job.id) {
            true => job.stops_first() || (stray.is_detached && stray.index == index),
            false => pin.map_or(stray.index == index, |agent| *agent == stray.agent),
        };
        let mut tasks = self.strays_named(&name).flat_map(|(_, it)| &it.tasks);
        let found = tasks.find(|(_, stray)| stray.is_reachable && is_in_the_way(stray));
        found.map(|(task, _)| task.as_str())
    }

    /// Kills the strays of each lost service that has been submitted again, as soon as its
    /// successor is ready, or waits for their resources or volumes. Call this after a round.
    pub(crate) fn replace_strays(&mut self, jobs: &JobTable, queue: &Queue, changed: &mut Changed) {
        let is_replaced = |(id, strays): &(&JobId, &Strays)| {
            let successor = jobs.updatable_named(&strays.name).filter(|job| {
                job.is_service() && job.phase == Phase::Active && self.is_confirmed(job.id)
            });
            let takes_over = |job: &Job| {
                let mut runs = job.used_runs();
                queue.has_ready(job.id) || runs.all(|(_, run)| run.is_ready(job.version))
            };
            strays.is_service
                && self.decision(Subject::Tasks, **id) != Some(Decision::Proceed)
                && strays.tasks.values().all(|stray| !stray.is_detached)
                && successor.is_some_and(takes_over)
        };
        let strays = self.strays.iter().filter(|_| queue.is_open());
        let replaced: Vec<JobId> = strays.filter(is_replaced).map(|(id, _)| *id).collect();
        for id in replaced {
            self.decide(Subject::Tasks, id, Decision::Proceed, changed);
        }
    }
}

impl Jobs {
    /// Decides about a task that is not terminal. Returns whether it is a stray, and so must not
    /// be adopted.
    pub(crate) fn keep_as_stray(&mut self, place: &Place, task: &KnownTask) -> bool {
        let id = &task.info.task_id.value;
        if !task.has_lost_launch || self.quarantine.knows_task(&self.jobs, id) {
            return false;
        }
        let job = self.jobs.get(&place.job);
        let job = job.filter(|job| !job.phase.is_finished());
        if job.is_some_and(|job| !job.is_service() && continues_run(job, place)) {
            self.make_way(place);
            return false;
        }
        (self.quarantine).judge(job, (place, task), &self.services, &mut self.outbox)
    }

    /// Catches up with what the lost entries did before they launched this batch task: its
    /// dependencies had finished, and its earlier attempts were given up.
    fn make_way(&mut self, place: &Place) {
        let id = place.job;
        let job = &mut self.jobs[&id];
        let is_gang = job.spec.gang;
        if job.phase == Phase::Blocked {
            job.phase = Phase::Active;
            self.changed.insert(Key::Job(id));
            self.dependents.unlink(&mut self.jobs, id);
            self.enqueue(id);
        }
        let peers = self.jobs.indexes(id).filter(|_| is_gang);
        for index in peers.chain([place.index]) {
            let run = &mut self.jobs[(id, index)];
            if let Some(old) = run.live.take_if(|live| live.number < place.number) {
                run.ended = run.ended.max(old.number);
                self.changed.insert(Key::Run(id, index));
                self.live.remove(&(id, index));
                self.make_ready(id, index);
                self.outbox.kill(&old.task, &old.agent.id);
            }
        }
    }
}

/// Returns whether a task is a later attempt of an open run of a batch job.
fn continues_run(job: &Job, place: &Place) -> bool {
    let run = job.runs.get(place.index.position());
    let is_latest = !job.spec.gang || place.number >= job.attempt().number;
    is_latest && run.is_some_and(|run| run.outcome.is_none() && place.number >= run.next_number())
}

/// Returns whether a task has volumes that are not those of its instance.
fn is_detached(services: &Services, name: &str, place: &Place, task: &KnownTask) -> bool {
    let resources = task::resources_of(&task.info);
    let binding = services.volumes.get(name, place.index);
    resources.iter().any(|it| it.persistence_id().is_some())
        && binding.is_none_or(|binding| binding.agent != task.agent.id)
}
