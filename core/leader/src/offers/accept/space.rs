//! Applies the size limits and the quota of the state to each part of an ACCEPT, so that one
//! oversized task does not fail the others.

use caprock_model::sizes::{SizeLimits, StateSpace};
use caprock_model::task::state_for;
use caprock_proto::mesos::v1::offer::{Operation, operation::Type};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{ExecutorInfo, TaskInfo, TaskState};
use prost::Message;

use super::launch::rejection;
use super::plan::AcceptPlan;
use crate::admission::NotAdmitted;
use crate::call::Admitted;
use crate::context::StepContext;
use crate::proposals::Proposals;

/// The limits for one ACCEPT.
#[derive(Debug, Default)]
pub(super) struct Space {
    limits: SizeLimits,
    /// The state including the parts admitted so far, unless the caller applies the quota itself.
    state: Option<StateSpace>,
    refusals: Vec<NotAdmitted>,
}

impl Space {
    pub fn new(cx: &StepContext<'_>, proposals: &Proposals, admitted: &Admitted<'_>) -> Self {
        Self {
            limits: cx.config.sizes,
            state: (!admitted.is_claim).then(|| proposals.state_space(cx)),
            refusals: Vec::new(),
        }
    }

    pub fn count_refusals(&self, cx: &mut StepContext<'_>) {
        for refusal in &self.refusals {
            cx.metrics.count(refusal.metric());
        }
    }

    /// Takes space in the state for a part that is within its limit.
    fn take(&mut self, size: usize, fits: Result<(), NotAdmitted>) -> Result<(), NotAdmitted> {
        let taken = fits.and_then(|()| {
            if let Some(state) = &mut self.state {
                state.admit(size)?;
                state.used += size;
            }
            Ok(())
        });
        self.refusals.extend(taken.err());
        taken
    }

    /// Checks an operation other than a launch. Only reservations and volumes add to the state.
    pub fn admit_operation(&mut self, operation: &Operation) -> Result<(), NotAdmitted> {
        if !matches!(operation.r#type(), Type::Reserve | Type::Create) {
            return Ok(());
        }
        let size = operation.encoded_len();
        let fits = self.limits.check_info("Operation", size, 0);
        self.take(size, fits.map_err(NotAdmitted::from))
    }
}

impl AcceptPlan<'_> {
    /// Returns whether a task is admitted. If not, its rejection is recorded.
    pub fn admits_task(&mut self, task: &TaskInfo) -> bool {
        let tasks = std::slice::from_ref(task);
        self.admits(tasks, ("Task", Reason::TaskInvalid), task.encoded_len())
    }

    /// Works like [`Self::admits_task`]. Each task is stored with a copy of the executor, so the
    /// copies are counted before they are made.
    pub fn admits_group(&mut self, executor: &ExecutorInfo, tasks: &[TaskInfo]) -> bool {
        let copies = 1 + tasks.iter().filter(|task| task.executor.is_none()).count();
        let own: usize = tasks.iter().map(Message::encoded_len).sum();
        let size = own.saturating_add(executor.encoded_len().saturating_mul(copies));
        self.admits(tasks, ("Task group", Reason::TaskGroupInvalid), size)
    }

    fn admits(
        &mut self,
        tasks: &[TaskInfo],
        (what, invalid): (&'static str, Reason),
        size: usize,
    ) -> bool {
        let fits = self.space.limits.check_task(what, size);
        let Err(refusal) = self.space.take(size, fits.map_err(NotAdmitted::from)) else {
            return true;
        };
        // A scheduler gives up on an invalid task, and launches a dropped one again.
        let (state, reason) = match refusal {
            NotAdmitted::TooLarge(_) => (TaskState::TaskError, invalid),
            _ => (TaskState::TaskDropped, Reason::InvalidOffers),
        };
        let state = state_for(self.framework.capabilities, state);
        let (now, text) = (self.now, refusal.to_string());
        let status = |task| rejection(now, task, state, reason, &text);
        self.rejected.extend(tasks.iter().map(status));
        false
    }
}
