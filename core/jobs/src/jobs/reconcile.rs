//! Compares the runs with the tasks that the registry has: after a change of leader, and now and
//! then, so that nothing that got lost on the way stays so.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_model::faults::{self, Fault};
use caprock_model::task::is_terminal;
use caprock_model::{Millis, Resources};
use caprock_proto::mesos::v1::{TaskInfo, TaskState};

use super::Jobs;
use super::end::End;
use crate::job::{Agent, Index, JobId, Killed, Live, Phase};
use crate::task::{self, Place};

/// A task of this framework, as the registry has it.
#[derive(Clone, Debug)]
pub struct KnownTask {
    pub info: Arc<TaskInfo>,
    pub agent: Agent,
    /// The newest state.
    pub state: TaskState,
    /// Of the newest status.
    pub message: String,
    pub launched_at: Millis,
    /// Since when it runs, if it does.
    pub running_since: Option<Millis>,
    pub healthy: Option<bool>,
}

impl KnownTask {
    fn live(self, place: &Place, now: Millis) -> Live {
        // The master has read them before.
        let resources = Resources::from_protos(&self.info.resources).unwrap_or_default();
        Live {
            number: place.number,
            version: task::version(&self.info),
            task: self.info.task_id.value.clone(),
            agent: self.agent,
            ports: task::ports(&resources),
            state: self.state,
            launched_at: self.launched_at,
            running_since: self.running_since,
            healthy: self.healthy,
            unreachable_since: (self.state == TaskState::TaskUnreachable).then_some(now),
            killed: None,
            seen_whole: false,
        }
    }
}

impl Jobs {
    /// Takes up every task that there is, and ends what is not there any more. No launch may be
    /// under way.
    pub fn look(&mut self, now: Millis, tasks: Vec<KnownTask>) {
        let mut seen = BTreeSet::new();
        let mut ended: BTreeMap<(JobId, Index), (Place, KnownTask)> = BTreeMap::new();
        // Newest first: it is the live one, and an older one is what it replaces.
        let mut placed: Vec<(Place, KnownTask)> = tasks
            .into_iter()
            .filter_map(|task| Some((task::place(&task.info.task_id.value)?, task)))
            .collect();
        placed.sort_by_key(|(place, _)| (place.job, place.index, u32::MAX - place.number));
        for (place, task) in placed {
            if is_terminal(task.state) {
                ended
                    .entry((place.job, place.index))
                    .or_insert((place, task));
            } else {
                seen.insert(task.info.task_id.value.clone());
                self.take_up(now, &place, task);
            }
        }
        let gone = self.gone(&seen);
        for (id, index, task) in gone {
            let last = ended.get(&(id, index));
            let last = last.filter(|(_, known)| known.info.task_id.value == task);
            let end = last.map_or(
                End {
                    state: TaskState::TaskLost,
                    message: "the master does not know it any more".to_owned(),
                },
                |(_, known)| end_of(known),
            );
            self.take_end(now, id, index, &task, &end);
        }
        for ((id, index), (place, task)) in ended {
            self.take_unseen_end(now, id, index, &place, &task);
        }
        self.kill_again(now);
    }

    fn take_up(&mut self, now: Millis, place: &Place, task: KnownTask) {
        if faults::is(Fault::LaunchAgain) {
            return;
        }
        let id = task.info.task_id.value.clone();
        let Some(job) = self.jobs.get_mut(&place.job) else {
            return self.kill(&id, &Some(task.agent.id.into()));
        };
        let (is_service, is_over) = (job.is_service(), job.phase.is_over());
        let Some(run) = job.runs.get_mut(place.index as usize) else {
            return self.kill(&id, &Some(task.agent.id.into()));
        };
        if run.tasks().any(|known| known.task == id) {
            return;
        }
        let live = task.live(place, now);
        // A batch job gave it up while its agent was unreachable.
        let is_given_up = !is_service && place.number <= run.ended;
        let is_wanted = !is_over && run.outcome.is_none() && !is_given_up;
        if is_wanted && run.live.is_none() {
            run.live = Some(live);
            self.dequeue(place.job, place.index);
            self.live.insert((place.job, place.index));
        } else if is_wanted && is_service && run.former.is_none() {
            run.former = Some(live);
        } else {
            self.kill(&id, &Some(live.agent.id.into()));
        }
    }

    /// The tasks that runs are thought to have, and that are not among these.
    fn gone(&self, seen: &BTreeSet<String>) -> Vec<(JobId, Index, String)> {
        let mut gone = Vec::new();
        for job in self.jobs.values().filter(|job| !job.phase.is_over()) {
            for (index, run) in (0..).zip(&job.runs) {
                let missing = run.tasks().filter(|task| !seen.contains(&task.task));
                gone.extend(missing.map(|task| (job.id, index, task.task.clone())));
            }
        }
        gone
    }

    /// A task has ended, and its end needed no acknowledgement, so nobody says it again.
    fn take_unseen_end(
        &mut self,
        now: Millis,
        id: JobId,
        index: Index,
        place: &Place,
        task: &KnownTask,
    ) {
        let Some(run) = self.run_mut(id, index) else {
            return;
        };
        if place.number <= run.ended || run.outcome.is_some() || run.live.is_some() {
            return;
        }
        let live = task.clone().live(place, now);
        self.dequeue(id, index);
        self.task_ended(now, id, index, &live, &end_of(task));
        self.instance_ended(now, id, index, live.version);
    }

    /// Whoever was to be killed and still lives is killed again: the call may have been lost.
    fn kill_again(&mut self, now: Millis) {
        let cancelling = self
            .jobs
            .values()
            .filter(|job| job.phase == Phase::Cancelling);
        let ids: Vec<JobId> = cancelling.map(|job| job.id).collect();
        for id in ids {
            self.end_runs(id);
            self.settle(now, id);
        }
        let replaced = self.jobs.values().flat_map(|job| job.live());
        let replaced = replaced.filter(|live| live.killed == Some(Killed::Replaced));
        let tasks: Vec<(String, String)> = replaced
            .map(|live| (live.task.clone(), live.agent.id.clone()))
            .collect();
        for (task, agent) in tasks {
            self.kill(&task, &Some(agent.into()));
        }
    }
}

fn end_of(task: &KnownTask) -> End {
    End {
        state: task.state,
        message: task.message.clone(),
    }
}
