//! The running tasks that a standby has decoded for the first reconciliation of a term.
//!
//! They are not adopted before that, but their runs stay out of the queue. A task that has changed
//! in the meantime, or that needs more than its adoption, is read from the registry as usual.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use caprock_jobs::{Index, JobId};
use caprock_model::{FrameworkId, Millis, Resources, TaskId};
use caprock_proto::mesos::v1::TaskState;
use caprock_registry::{Registry, Task};

use crate::faults::{self, Fault};
use crate::job::{Live, Phase};
use crate::runner::Jobs;
use crate::runner::queue::round::Amounts;
use crate::runner::registry::{known_task, tasks_except};
use crate::task::Place;

#[derive(Clone, Debug)]
pub(crate) struct Prepared {
    /// The registry copies a task that it changes, because it shares the task with this value.
    source: Arc<Task>,
    pub place: Place,
    pub live: Box<Live>,
    /// The amounts of its resources, unless it borrows any or has volumes.
    amounts: Option<Amounts>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct PreparedTasks {
    framework: FrameworkId,
    tasks: BTreeMap<TaskId, Prepared>,
    /// The run and the number of each task.
    attempts: BTreeSet<(JobId, Index, u32)>,
    /// The unfinished jobs whose records need more than a place in the queue.
    pub irregular: BTreeSet<JobId>,
}

impl PreparedTasks {
    /// Returns the tasks that have to be prepared again for a later registry.
    pub(super) fn changes(
        &mut self,
        framework: &FrameworkId,
        earlier: &Registry,
        registry: &Registry,
    ) -> BTreeSet<TaskId> {
        let is_same = std::mem::replace(&mut self.framework, framework.clone()) == *framework;
        let Some(current) = registry.framework(framework) else {
            return self.tasks.keys().cloned().collect();
        };
        let tasks = registry.task_changes_since(earlier).filter(|_| is_same);
        let Some((mut tasks, agents)) = tasks.zip(registry.agent_changes_since(earlier)) else {
            return self
                .tasks
                .keys()
                .chain(current.tasks.keys())
                .cloned()
                .collect();
        };
        for id in &agents {
            if let Some((old, new)) = earlier.agent(id).zip(registry.agent(id))
                && old.address != new.address
            {
                tasks.extend(new.tasks.iter().cloned());
            }
        }
        let own = tasks.into_iter().filter(|(owner, _)| owner == framework);
        own.map(|(_, task)| task).collect()
    }

    /// Drops a task. Returns its run, which has to be queued again.
    pub(super) fn remove(&mut self, task: &TaskId) -> Option<(JobId, Index)> {
        let Place { job, index, number } = self.tasks.remove(task)?.place;
        self.attempts.remove(&(job, index, number));
        Some((job, index))
    }

    pub fn has_run(&self, id: JobId, index: Index) -> bool {
        let mut attempts = self.attempts.range((id, index, 0)..=(id, index, u32::MAX));
        attempts.next().is_some()
    }
}

impl Jobs {
    /// Decodes a task if it simply runs.
    pub(super) fn prepare_task(&mut self, registry: &Registry, id: TaskId) {
        let Some(prepared) = self.decode_task(registry, &id) else {
            return;
        };
        let Place { job, index, number } = prepared.place;
        self.prepared.tasks.insert(id, prepared);
        self.prepared.attempts.insert((job, index, number));
        self.dequeue_attempt((job, index, number));
    }

    fn decode_task(&self, registry: &Registry, id: &TaskId) -> Option<Prepared> {
        let framework = registry.framework(&self.prepared.framework)?;
        let (task, place) = (framework.tasks.get(id)?, self.jobs.place(id.as_str())?);
        let is_simple = task.state == TaskState::TaskRunning
            && task.kill.is_none()
            && framework.sidecars_of(id).next().is_none()
            && self
                .jobs
                .get(&place.job)
                .is_some_and(|it| !it.phase.is_finished())
            && !faults::is(Fault::LaunchAgain);
        let known = is_simple.then(|| known_task(registry, framework, task, task.state));
        let known = known.filter(|it| !it.has_lost_launch && it.info.executor.is_none())?;
        // Only an unreachable task needs the time.
        let mut live = Box::new(known.live(&place, &Resources::new(), Millis::default()));
        if live.checked {
            live.note_check(id.as_str(), known.healthy, &known.message);
        }
        let source = Arc::clone(task);
        let is_plain = !live.borrows() && !live.has_volumes;
        Some(Prepared {
            amounts: is_plain.then(|| Amounts::sum(&live.resources)),
            source,
            place,
            live,
        })
    }

    /// Takes the runs of a job out of the queue that will adopt a prepared task.
    pub(super) fn dequeue_prepared(&mut self, id: JobId, runs: RangeInclusive<Index>) {
        let attempts = (id, *runs.start(), 0)..=(id, *runs.end(), u32::MAX);
        for attempt in Vec::from_iter(self.prepared.attempts.range(attempts).copied()) {
            self.dequeue_attempt(attempt);
        }
    }

    fn dequeue_attempt(&mut self, (id, index, number): (JobId, Index, u32)) {
        if self
            .jobs
            .run(id, index)
            .is_some_and(|run| number > run.ended)
        {
            self.dequeue(id, index);
        }
    }

    /// Queues the runs of all prepared tasks. This must precede any change of the jobs.
    pub(crate) fn discard_prepared(&mut self) {
        self.roles.outdate();
        let attempts = std::mem::take(&mut self.prepared).attempts;
        for id in BTreeSet::from_iter(attempts.iter().map(|it| it.0)) {
            self.enqueue(id);
        }
    }

    /// Reconciles the jobs with the registry's tasks, and decodes only those that are not prepared.
    pub(crate) fn reconcile_with(&mut self, now: Millis, registry: &Registry) {
        self.roles.outdate();
        let all = std::mem::take(&mut self.prepared);
        let mut rest = all.tasks.into_values().peekable();
        let (mut prepared, mut outdated) = (Vec::new(), BTreeSet::new());
        // Both are in the order of their IDs.
        let tasks = tasks_except(registry, &self.framework_id().into(), |task| {
            let is_same = |it: &Prepared| Arc::ptr_eq(&it.source, task);
            while let Some(old) = rest.next_if(|it| !is_same(it) && it.source.id <= task.id) {
                outdated.insert(old.place.job);
            }
            let found = rest.next_if(is_same);
            let is_prepared = found.is_some();
            prepared.extend(found);
            is_prepared
        });
        outdated.extend(rest.map(|it| it.place.job));
        // A task that a restore has lost can supersede the prepared ones of its job.
        let lost = tasks
            .iter()
            .filter(|it| it.has_lost_launch && !prepared.is_empty());
        outdated.extend(lost.filter_map(|it| Some(self.jobs.place(&it.info.task_id.value)?.job)));
        for id in outdated {
            self.enqueue(id);
        }
        self.reconcile_tasks(now, tasks, prepared, all.irregular);
    }

    /// Adopts the only task of each batch job that simply runs it on an undisturbed agent, and
    /// removes those from `prepared`, which is ordered by job. Returns these jobs. No other part of
    /// the reconciliation would change them, so each is read from memory once.
    pub(crate) fn adopt_plain(
        &mut self,
        prepared: &mut Vec<Prepared>,
        irregular: &BTreeSet<JobId>,
    ) -> BTreeSet<JobId> {
        let hosts = self.hosts.iter().take_while(|_| !prepared.is_empty());
        let disturbed = hosts.filter(|it| it.silent_since.is_some() || it.is_draining());
        let mut disturbed = BTreeSet::from_iter(disturbed.map(|it| it.id.to_string()));
        disturbed.extend(self.services.withdrawn().iter().cloned());

        let (mut plain, mut previous) = (Vec::new(), None);
        let mut all = std::mem::take(prepared).into_iter().peekable();
        while let Some(task) = all.next() {
            let (id, index) = (task.place.job, task.place.index);
            let is_alone = previous.replace(id) != Some(id)
                && all.peek().is_none_or(|next| next.place.job != id)
                && !irregular.contains(&id)
                && !disturbed.contains(&task.live.agent.id);
            let amounts = task.amounts.filter(|_| is_alone && self.only_lacks(&task));
            let Some(amounts) = amounts else {
                prepared.push(task);
                continue;
            };
            self.downtime.note_adopted(&task.live);
            self.jobs[(id, index)].tasks.start(*task.live);
            self.queue.remove(&self.jobs, id, index);
            self.live.insert_sized((id, index), amounts);
            plain.push(id);
        }
        plain.into_iter().collect()
    }

    /// Returns whether a batch job has one run, which lacks nothing but this task.
    fn only_lacks(&self, task: &Prepared) -> bool {
        self.jobs.get(&task.place.job).is_some_and(|job| {
            let Some(run) = job.runs.first().filter(|_| job.runs.len() == 1) else {
                return false;
            };
            job.phase == Phase::Active
                && job.spec.is_batch()
                && !job.spec.gang
                && job.pins.is_empty()
                && job.shortened_limit(&task.live).is_none()
                && task.place.index.position() == 0
                && task.place.number > run.ended
                && run.tasks().next().is_none()
                && run.outcome.is_none()
                && run.not_before.is_none()
                && run.eviction.is_none()
                && run.extension.is_none()
                && !run.is_cancelled
        })
    }
}
