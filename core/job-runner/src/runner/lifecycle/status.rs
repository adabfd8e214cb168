//! Status updates from the master, and killing tasks.

use caprock_jobs::timeline::{self, Cause, EndReason};
use caprock_jobs::{Index, JobId};
use caprock_model::Millis;
use caprock_model::job_task::{JobTaskId, list};
use caprock_model::task::is_terminal;
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{TaskState, TaskStatus};

use super::end::End;
use crate::faults::{self, Fault};
use crate::job::{Job, Killed, Live, Run};
use crate::runner::{JobTable, Jobs};

impl Job {
    /// Returns why the runner is about to kill an instance. The service may have changed again by
    /// the time the instance exits. A batch job cannot, and is explained then.
    fn cause_of_kill(&self, index: Index, task: &Live) -> Option<Box<Cause>> {
        let decide = || {
            // An earlier leader may have had a reason that this one does not see yet.
            let own = task.killed.is_none().then(|| EndReason::Replacement.into());
            self.why_stopped(index, task).or(own).map(Box::new)
        };
        (task.stop.clone()).or_else(|| self.is_service().then(decide)?)
    }
}

impl JobTable {
    /// Returns the task with this ID, if a run has it.
    pub(super) fn task_mut(&mut self, id: &str) -> Option<&mut Live> {
        let place = self.place(id)?;
        let run = self.run_mut(place.job, place.index)?;
        run.tasks_mut().find(|task| task.task == id)
    }

    /// Records that an operator was the first to kill a task.
    pub(crate) fn note_killer(&mut self, id: &str, cause: Cause) {
        if let Some(task) = self.task_mut(id) {
            task.stop = Some(Box::new(cause));
        }
    }
}

impl Jobs {
    /// Handles a status update. It is acknowledged after its consequences are written.
    pub fn update(&mut self, now: Millis, status: &TaskStatus) {
        self.apply_status(now, status);
        self.outbox.acknowledge(status);
    }

    fn apply_status(&mut self, now: Millis, status: &TaskStatus) {
        let running = self.clock.running_time(now);
        let id = status.task_id.value.as_str();
        let state = status.state();
        if state == TaskState::TaskRunning {
            self.note_check(id, status.healthy, status.message());
        }
        let Some(place) = self.jobs.place(id) else {
            return;
        };
        let (job, index) = (place.job, place.index);
        if let Some(first) = list::of_status(status) {
            let task = self.jobs.task_mut(id);
            if task.is_none_or(|task| task.list.as_deref() != Some(first)) {
                return;
            }
            if list::is_return(status) && !faults::is(Fault::CountReturns) {
                return self.take_back(now, (job, index), id, true);
            }
        }
        // The master reports TASK_UNKNOWN for a task that never started or is long gone.
        let has_ended = is_terminal(state) || state == TaskState::TaskUnknown;
        let run = self.jobs.run_mut(job, index);
        let Some(live) = run.and_then(|run| run.tasks_mut().find(|task| task.task == id)) else {
            // The task was replaced while its agent was unreachable, or its job was deleted.
            if has_ended {
                let end = End::of_status(status);
                self.note_crash((job, index), place.number, &end);
                self.accept_late_success(now, &place, &end);
            } else if state != TaskState::TaskUnreachable {
                let agent = status.agent_id.as_ref();
                self.outbox
                    .kill(id, agent.map_or("", |agent| agent.value.as_str()));
            }
            return;
        };
        live.state = state;
        live.saving = Live::saving_of(status.message());
        live.healthy = status.healthy.or(live.healthy);
        if state == TaskState::TaskRunning {
            live.running_since.get_or_insert(now);
        }
        live.unreachable_since = match state {
            TaskState::TaskUnreachable => live.unreachable_since.or(Some(running)),
            _ => None,
        };
        if !live.is_healthy() {
            live.forget_health();
        }
        self.hosts.have_changed |= state == TaskState::TaskUnreachable;
        self.wake_service(job);
        if status.reason == Some(Reason::ContainerPreempted as i32) {
            self.evicted_by_agent(now, &place, &timeline::describe(status));
        }
        if has_ended {
            self.end_task(now, (job, index), id, &End::of_status(status));
        }
    }

    /// Records the result of the health check of a running task or sidecar.
    pub(crate) fn note_check(&mut self, id: &str, healthy: Option<bool>, message: &str) {
        let main = JobTaskId::main_of(id).unwrap_or(id);
        let Some(place) = self.jobs.place(main) else {
            return;
        };
        let run = self.jobs.run_mut(place.job, place.index);
        if let Some(live) = run.and_then(|run| run.tasks_mut().find(|it| it.task == main)) {
            live.note_check(id, healthy, message);
            if !live.failing_sidecars.is_empty() {
                live.forget_health();
            }
            self.wake_service(place.job);
        }
    }

    /// Kills the live task of a run. The run continues only when that task is terminal.
    pub(crate) fn kill_live(&mut self, id: JobId, index: Index, why: Killed) {
        let live = self.jobs.run(id, index).and_then(|run| run.live());
        let stop = live.and_then(|live| self.jobs[&id].cause_of_kill(index, live));
        let run = self.jobs.run_mut(id, index);
        if let Some(live) = run.and_then(|run| run.tasks.live_mut()) {
            (live.killed, live.stop, live.stable) = (Some(why), stop, false);
            let (task, agent) = (live.task.clone(), live.agent.id.clone());
            self.outbox.kill(&task, &agent);
        }
    }

    /// Kills the live task of a run, and allows its successor to start immediately.
    pub(crate) fn stop_live(&mut self, id: JobId, index: Index) {
        let live = self.jobs.run(id, index).and_then(Run::live);
        if let Some(task) = live.map(|it| it.task.clone()) {
            self.live.remove(&(id, index));
            self.stop(id, index, &task);
        }
    }

    pub(crate) fn stop_previous(&mut self, id: JobId, index: Index) {
        let previous = self.jobs.run(id, index).into_iter().flat_map(Run::previous);
        for task in Vec::from_iter(previous.map(|it| it.task.clone())) {
            self.stop(id, index, &task);
        }
    }

    /// Kills a task of a run. Its successor does not wait for the exit.
    pub(crate) fn stop(&mut self, id: JobId, index: Index, task: &str) {
        let found = self.jobs[(id, index)].tasks().find(|it| it.task == task);
        let cause = found.and_then(|it| self.jobs[&id].cause_of_kill(index, it));
        if let Some(task) = self.jobs[(id, index)].tasks.stop(task) {
            self.outbox.kill(&task.task, &task.agent.id);
            self.hosts.have_changed |= task.lost_since().is_some();
            task.stop = cause;
            task.killed = Some(Killed::Replaced);
            task.stable = false;
        }
    }
}
