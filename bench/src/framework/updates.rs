//! Classifies a status update: its task is still running, finished as expected, or was lost.

use caprock_proto::mesos::v1::{TaskState, TaskStatus, task_status::Reason};

use super::Workload;
use crate::ledger::Life;
use crate::world::count;

impl Workload {
    pub(super) fn update(&mut self, status: &TaskStatus) {
        self.caller.acknowledge(status);
        let id = status.task_id.value.as_str();
        let state = status.state();
        self.answered(id, state);
        let Some(task) = self.tasks.get_mut(id) else {
            // This is a duplicate update for a terminal task.
            return;
        };
        match state {
            TaskState::TaskStaging | TaskState::TaskStarting | TaskState::TaskKilling => {}
            TaskState::TaskRunning => {
                if task.state != TaskState::TaskRunning {
                    self.world.watch.running(task.sent);
                }
                task.state = state;
            }
            TaskState::TaskFinished if !task.steady => {
                count(&self.world.counts.finished);
                self.forget(id);
            }
            _ => self.ended_badly(id, status),
        }
    }

    fn ended_badly(&mut self, id: &str, status: &TaskStatus) {
        let started = self.world.ledger.life(id);
        let (state, reason) = (status.state(), status.reason());
        let accepted = self.tasks.get(id).is_some_and(|task| task.accepted);
        let gave_way = reason == Reason::InvalidOffers
            && matches!(state, TaskState::TaskDropped | TaskState::TaskLost);
        if started.is_none() && gave_way {
            // The task was dropped immediately and never ran, because its offer came from the
            // failed leader.
            self.world.refused(id, status.message());
        } else if started.is_none() && !accepted && state == TaskState::TaskUnknown {
            // The call failed, which is counted separately.
        } else {
            let runs = match started {
                None => "never started",
                Some(Life::Runs) => "still running on its agent",
                Some(Life::Ended) => "already finished on its agent",
            };
            let text = status.message();
            let why = format!("{} ({}): {text}; {runs}", name(state), reason.as_str_name());
            self.world.lost(id, &why);
        }
        self.forget(id);
    }
}

fn name(state: TaskState) -> &'static str {
    state.as_str_name()
}
