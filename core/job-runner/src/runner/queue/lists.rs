//! Puts the short tasks of an array into [lists](caprock_model::job_task::list), so that a launch
//! and its commits serve many of them.
//!
//! A round sees a list as one task: only the first that has not ended holds resources, and the
//! others [wait](Live::is_waiting). The length follows from how long the job's last list took on
//! its agent's clock, so it includes the cost of starting containers. A new leader measures again.

use std::collections::{BTreeMap, BTreeSet};

use caprock_jobs::record::Key;
use caprock_jobs::{Index, JobId};
use caprock_model::job_task::list;
use caprock_model::{AgentId, DurationMs, Millis, Resource, marks};
use caprock_proto::mesos::v1::TaskState;

use super::need::Allotment;
use super::round::Start;
use crate::job::{Job, Live, Outcome, Phase, Run};
use crate::runner::lifecycle::end::End;
use crate::runner::{JobTable, Jobs, runs_of};

/// The work that a list should hold. The rest of its span absorbs variation, because a task that is
/// returned costs a second launch.
const WORK: DurationMs = DurationMs(list::SPAN.0 * 4 / 5);
const LENGTH_MAX: usize = 64;
/// A list is at most this many times as long as the one that was measured.
const GROWTH: usize = 4;

/// The further runs of the lists that begin with these runs.
pub(super) type Followers = BTreeMap<(JobId, Index), Vec<Index>>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Lists {
    /// The lists with tasks that have not ended, by the ID of their first task.
    open: BTreeMap<Box<str>, List>,
    /// The length of the next list of each waiting job whose tasks are short.
    lengths: BTreeMap<JobId, usize>,
}

#[derive(Clone, Debug, Default)]
struct List {
    /// The runs whose tasks have not ended, in the order in which they start.
    runs: Vec<Index>,
    measure: Measure,
}

/// What the tasks of a list have taken.
#[derive(Clone, Copy, Debug, Default)]
struct Measure {
    succeeded: usize,
    /// From the start of the first of them to the exit of the last.
    period: Option<(Millis, Millis)>,
    /// Whether any task has not succeeded.
    is_cut: bool,
}

impl Measure {
    fn add(&mut self, end: Option<&End>) {
        let success = end.filter(|it| it.state == TaskState::TaskFinished);
        let Some((at, ran_for)) = success.and_then(|it| it.times) else {
            self.is_cut = true;
            return;
        };
        let (from, to) = self.period.unwrap_or((at, at));
        self.period = Some((from.min(at - ran_for), to.max(at)));
        self.succeeded += 1;
    }

    /// Returns the length for the next list, if this one allows a conclusion.
    fn next_length(&self) -> Option<usize> {
        let (from, to) = self.period?;
        let fitting = self.succeeded as i64 * WORK.0 / to.since(from).0.max(1);
        let growth = if self.is_cut { 1 } else { GROWTH };
        Some(
            (fitting as usize)
                .min(self.succeeded * growth)
                .min(LENGTH_MAX),
        )
    }
}

impl Lists {
    /// Adds a task that is about to become the main task of its run.
    pub fn join(&mut self, index: Index, task: &mut Live) {
        if let Some(first) = &task.list {
            let list = self.open.entry(first.clone()).or_default();
            task.is_waiting = !list.runs.is_empty();
            list.runs.push(index);
        }
    }

    /// Passes the resources of a task that its run no longer has to the next one of its list.
    /// `end` is absent if the task has not started.
    pub fn leave(&mut self, jobs: &mut JobTable, id: JobId, task: &Live, end: Option<&End>) {
        let mut measure = Measure::default();
        if let Some(first) = &task.list
            && let Some(list) = self.open.get_mut(first)
        {
            let is_in_list = |run: &Run| run.live().is_some_and(|it| it.list == task.list);
            (list.runs).retain(|index| jobs.run(id, *index).is_some_and(is_in_list));
            list.measure.add(end);
            if let Some(next) = list.runs.first() {
                let next = jobs.run_mut(id, *next).and_then(|run| run.tasks.live_mut());
                return next.into_iter().for_each(|it| it.is_waiting = false);
            }
            measure = list.measure;
            self.open.remove(first);
        } else if jobs.get(&id).is_some_and(may_have_lists) {
            measure.add(end);
        }
        match measure.next_length() {
            Some(length @ 2..) => drop(self.lengths.insert(id, length)),
            Some(_) => drop(self.lengths.remove(&id)),
            None => {}
        }
    }
}

fn may_have_lists(job: &Job) -> bool {
    let spec = &job.spec;
    // A reboot interrupts all tasks of a list, which would fail those that have never started.
    let may_requeue = !spec.slurm.as_ref().is_some_and(|it| it.no_requeue);
    job.runs.len() > 1 && spec.is_batch() && !spec.gang && spec.sidecars.is_empty() && may_requeue
}

/// Returns whether the next task can use a resource as soon as the previous one has exited.
fn can_be_passed_on(resource: &Resource) -> bool {
    resource.scalar().is_some() && !resource.is_revocable()
}

/// Returns whether a run may start wherever another one of its job may.
fn can_follow(run: &Run) -> bool {
    run.failed_on.is_empty() && run.crashes.is_empty() && run.tasks().next().is_none()
}

impl Jobs {
    /// Chooses the runs that follow the tasks which a round starts.
    pub(super) fn plan_lists(&mut self, starts: &[Start]) -> Followers {
        let mut lengths = std::mem::take(&mut self.queue.lists.lengths);
        lengths.retain(|id, _| self.queue.has_ready(*id));
        self.queue.lists.lengths = lengths;
        let mut followers = Followers::new();
        if self.is_dry_run {
            return followers;
        }
        let (mut started, mut firsts) = (BTreeSet::new(), BTreeMap::<_, Vec<_>>::new());
        let lengths = &self.queue.lists.lengths;
        for start in starts.iter().filter(|it| lengths.contains_key(&it.job)) {
            for (index, agent, allotment) in &start.tasks {
                started.insert((start.job, *index));
                if self.suits_list(agent, allotment) {
                    firsts.entry(start.job).or_default().push(*index);
                }
            }
        }
        for (id, firsts) in firsts {
            let running = self.live.range(runs_of(id));
            let running = running.filter_map(|run| self.jobs.batch_task(*run)).count();
            let slots = running + firsts.len();
            let ready = self.queue.ready.range(runs_of(id));
            let ready = ready.filter(|run| !started.contains(run));
            // The limit comes first, because no run may qualify after the retry of a large array.
            let ready = ready.take((lengths[&id] - 1) * slots);
            let ready = ready.filter(|run| can_follow(&self.jobs[*run]));
            let ready = Vec::from_iter(ready.map(|run| run.1));
            // Near the end, each slot leaves the others their share, so that all finish together.
            let (share, mut ready) = (ready.len() / slots, ready.into_iter());
            for first in firsts {
                followers.insert((id, first), ready.by_ref().take(share).collect());
            }
        }
        followers
    }

    fn suits_list(&self, agent: &AgentId, allotment: &Allotment) -> bool {
        (self.hosts.get(agent)).is_some_and(|host| !host.stock.is_legacy)
            && allotment.volumes.resources.is_empty()
            && allotment.resources.iter().all(can_be_passed_on)
            && allotment.resources.gpus() == Default::default()
    }

    /// Queues a run again whose task was returned, which is no attempt. The next task gets the same
    /// ID only if it `is_certain` that this one has never started.
    pub(crate) fn take_back(
        &mut self,
        now: Millis,
        (id, index): (JobId, Index),
        task: &str,
        is_certain: bool,
    ) {
        let Some((task, was_live)) = self.remove_task((id, index), task, None) else {
            return;
        };
        marks::reach("task_is_returned");
        self.queue.wake();
        // A kill may still be under way, and must not hit the next task.
        if task.killed.is_some() || !is_certain {
            let run = &mut self.jobs[(id, index)];
            run.ended = run.ended.max(task.number);
            self.changed.insert(Key::Run(id, index));
        }
        let is_cancelled =
            self.jobs[&id].phase == Phase::Cancelling || self.jobs[(id, index)].is_cancelled;
        match (was_live, is_cancelled) {
            (true, false) => return self.make_ready(id, index),
            (true, true) => self.close_run(id, index, Outcome::Cancelled),
            (false, _) => {}
        }
        self.settle(now, id);
    }
}
