//! More time for running tasks.
//!
//! The record of a run stores the extension, and the agent enforces it. Agents do not confirm the
//! order, so the runner repeats it whenever it could have been lost.

use std::collections::BTreeMap;

use caprock_jobs::record::Key;
use caprock_jobs::{Index, JobId};
use caprock_leader_api::{JobCall, LeaderView};
use caprock_model::{DurationMs, Millis, TaskId};
use caprock_proto::mesos::v1::TaskState;

use crate::job::{Kind, Live, Run};
use crate::runner::{Jobs, runs_of};

/// The runs with an extended task. Each has the time at which its agent had attached, and the state
/// of the task, when the order was last repeated.
#[derive(Clone, Debug, Default)]
pub(crate) struct Extensions(BTreeMap<(JobId, Index), Option<(Millis, TaskState)>>);

impl Run {
    fn extended_task(&self) -> Option<(&Live, DurationMs)> {
        let ((number, limit), task) = self.extension.zip(self.live())?;
        (task.number == number).then_some((task, limit))
    }
}

impl Jobs {
    /// Gives the running tasks of a job its present limit, if that is longer than theirs. Returns a
    /// warning if the order may not reach all of them.
    pub(crate) fn extend_tasks(&mut self, now: Millis, id: JobId) -> Option<&'static str> {
        let job = &mut self.jobs[&id];
        let (limit, mut warning) = (job.spec.time_limit?.0, None);
        for index in job.runs.indexes_with(Kind::Placed) {
            let run = &mut job.runs[index.position()];
            let Some(task) = run.tasks.live_mut() else {
                continue;
            };
            let Some(own) = task.time_limit.filter(|own| *own < limit) else {
                continue;
            };
            let host = self.hosts.get(&task.agent.id);
            if task.killed.is_some() || task.ran_for(now) >= own {
                warning = Some("a task that is already stopping cannot get more time");
            } else if host.is_some_and(|it| it.stock.is_legacy) {
                warning = Some("a Mesos agent or an outdated one cannot give a task more time");
            } else {
                if !task.has_contact() {
                    warning = Some("an agent without contact keeps the old limit until it returns");
                }
                (task.time_limit, run.extension) = (Some(limit), Some((task.number, limit)));
                self.changed.insert(Key::Run(id, index));
            }
        }
        warning
    }

    /// Sends the extensions of a job to the agents, and applies them to tasks that were adopted.
    pub(super) fn send_extensions(&mut self, id: JobId) {
        let mut limits = Vec::new();
        for run in self.live.range(runs_of(id)) {
            let extended = self.jobs.run(id, run.1).and_then(Run::extended_task);
            if let Some((task, limit)) = extended {
                limits.push((TaskId::from(task.task.as_str()), limit));
                self.extensions.0.entry(*run).or_default();
                if let Some(task) = self.jobs[*run].tasks.live_mut() {
                    task.time_limit = Some(limit);
                }
            }
        }
        (self.outbox.claims).extend((!limits.is_empty()).then_some(JobCall::Extend(limits)));
    }

    /// Repeats the order if an agent has attached again, or if it may have overtaken the launch.
    pub(crate) fn repeat_extensions(&mut self, view: &LeaderView) {
        let mut limits = Vec::new();
        self.extensions.0.retain(|(id, index), sent| {
            let Some((task, limit)) = self.jobs.run(*id, *index).and_then(Run::extended_task)
            else {
                return false;
            };
            let attached_at = view.attached_at.get(task.agent.id.as_str());
            let present = attached_at.map(|at| (*at, task.state));
            if std::mem::replace(sent, present) != present {
                limits.push((TaskId::from(task.task.as_str()), limit));
            }
            true
        });
        (self.outbox.claims).extend((!limits.is_empty()).then_some(JobCall::Extend(limits)));
    }
}
