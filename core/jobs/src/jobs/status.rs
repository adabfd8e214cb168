//! What the master says of tasks, and killing them.

use caprock_model::Millis;
use caprock_model::task::is_terminal;
use caprock_proto::mesos::v1::scheduler::call;
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{TaskState, TaskStatus};

use super::end::End;
use super::{Jobs, Key};
use crate::job::{Index, JobId, Killed, Live, Phase};
use crate::spec::Span;
use crate::task;

/// Tasks on an agent that was not heard of for so long are started elsewhere, if their job does not
/// say it.
const LOST_AFTER: Span = Span::secs(10 * 60);
const SERVICE_LOST_AFTER: Span = Span::secs(60);

impl Jobs {
    /// A status of a task. It is acknowledged once what follows from it is written.
    pub fn update(&mut self, now: Millis, status: &TaskStatus) {
        self.follow(now, status);
        let uuid = status.uuid.clone().filter(|uuid| !uuid.is_empty());
        if let (Some(uuid), Some(agent_id)) = (uuid, status.agent_id.clone()) {
            let mut call = self.call(call::Type::Acknowledge);
            call.acknowledge = Some(call::Acknowledge {
                agent_id,
                task_id: status.task_id.clone(),
                uuid,
            });
            self.calls.push(call);
        }
    }

    fn follow(&mut self, now: Millis, status: &TaskStatus) {
        let id = status.task_id.value.as_str();
        let state = status.state();
        let Some(place) = task::place(id) else {
            return;
        };
        let (job, index) = (place.job, place.index);
        let run = self.run_mut(job, index);
        let is_this = |task: &&mut Live| task.task == id;
        let Some(live) = run.and_then(|run| {
            let mut tasks = run.live.iter_mut().chain(&mut run.former);
            tasks.find(is_this)
        }) else {
            // It was given up, or its job is forgotten.
            if !is_terminal(state) && state != TaskState::TaskUnreachable {
                self.kill(id, &status.agent_id);
            }
            return;
        };
        live.state = state;
        if let Some(healthy) = status.healthy {
            live.healthy = Some(healthy);
        }
        match state {
            TaskState::TaskRunning => {
                live.running_since.get_or_insert(now);
                live.unreachable_since = None;
            }
            TaskState::TaskUnreachable => {
                live.unreachable_since.get_or_insert(now);
            }
            _ => live.unreachable_since = None,
        }
        // A master that does not know a task says so: then it never began, or has ended.
        if is_terminal(state) || state == TaskState::TaskUnknown {
            let end = End {
                state,
                message: message(status),
            };
            self.take_end(now, job, index, id, &end);
        }
    }

    /// One of the tasks of a run has ended.
    pub(super) fn take_end(&mut self, now: Millis, job: JobId, index: Index, id: &str, end: &End) {
        let Some(run) = self.run_mut(job, index) else {
            return;
        };
        if let Some(former) = run.former.take_if(|former| former.task == id) {
            run.ended = run.ended.max(former.number);
            self.changed.insert(Key::Run(job, index));
            return self.settle(now, job);
        }
        let Some(live) = run.live.take_if(|live| live.task == id) else {
            return;
        };
        self.live.remove(&(job, index));
        self.task_ended(now, job, index, &live, end);
        self.instance_ended(now, job, index, live.version);
    }

    /// Kills the tasks of a run.
    pub(super) fn kill_run(&mut self, id: JobId, index: Index, why: Killed) {
        let Some(run) = self.run_mut(id, index) else {
            return;
        };
        let mut killed = Vec::new();
        for task in run.live.iter_mut().chain(&mut run.former) {
            task.killed = Some(why);
            killed.push((task.task.clone(), task.agent.id.clone()));
        }
        for (task, agent) in killed {
            self.kill(&task, &Some(agent.into()));
        }
    }

    pub(super) fn kill(&mut self, task: &str, agent: &Option<caprock_proto::mesos::v1::AgentId>) {
        let mut call = self.call(call::Type::Kill);
        call.kill = Some(call::Kill {
            task_id: task.into(),
            agent_id: agent.clone(),
            ..call::Kill::default()
        });
        self.calls.push(call);
    }

    /// Starts runs elsewhere whose agents were not heard of for too long. Should one come back, its
    /// task is killed.
    pub(super) fn give_up_unreachable(&mut self, now: Millis) {
        let due: Vec<(JobId, Index)> = self
            .unreachable()
            .filter(|(at, ..)| *at <= now)
            .map(|(_, id, index)| (id, index))
            .collect();
        for (id, index) in due {
            let Some(job) = self.jobs.get_mut(&id) else {
                continue;
            };
            let is_service = job.is_service() && job.phase == Phase::Active;
            let Some(run) = job.runs.get_mut(index as usize) else {
                continue;
            };
            let Some(live) = run.live.take() else {
                continue;
            };
            self.live.remove(&(id, index));
            if is_service && run.former.is_none() {
                run.former = Some(live);
                self.wait_until(id, index, now, now);
                continue;
            }
            let end = End {
                state: TaskState::TaskUnreachable,
                message: "its agent was not heard of for too long".to_owned(),
            };
            self.task_ended(now, id, index, &live, &end);
        }
    }

    /// When the next run is given up whose agent is unreachable.
    pub(super) fn next_given_up(&self) -> Option<Millis> {
        self.unreachable().map(|(at, ..)| at).min()
    }

    fn unreachable(&self) -> impl Iterator<Item = (Millis, JobId, Index)> {
        self.live.iter().filter_map(|(id, index)| {
            let job = self.jobs.get(id)?;
            let live = job.runs.get(*index as usize)?.live.as_ref()?;
            let usual = match job.is_service() {
                true => SERVICE_LOST_AFTER,
                false => LOST_AFTER,
            };
            let patience = job.spec.lost_after.unwrap_or(usual).0;
            Some((live.unreachable_since? + patience, *id, *index))
        })
    }
}

/// What a status says to people. Agents tell how the command ended, and not always why.
fn message(status: &TaskStatus) -> String {
    let text = status.message.clone().unwrap_or_default();
    let reason = status.reason.map(|_| status.reason());
    match reason {
        Some(Reason::MaxCompletionTimeReached) => "it ran longer than its time limit".to_owned(),
        _ if status.healthy == Some(false) => format!("it was unhealthy: {text}"),
        Some(reason) if text.is_empty() => reason.as_str_name().to_owned(),
        _ => text,
    }
}
