//! Applies the size limits and the quota of the state to each part of an ACCEPT, so that one
//! oversized task does not fail the others.

use caprock_model::account::{self, CLUSTER, Share, Work};
use caprock_model::sizes::{self, SizeLimits, StateFull, TooLarge};
use caprock_model::task::state_for;
use caprock_proto::mesos::v1::offer::{Operation, operation::Type};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{ExecutorInfo, TaskInfo, TaskState};
use prost::Message;

use super::launch::rejection;
use super::plan::AcceptPlan;
use crate::call::Admitted;
use crate::context::StepContext;
use crate::limits::NotAdmitted;
use crate::proposals::Proposals;

/// The limits for one ACCEPT.
#[derive(Debug, Default)]
pub(super) struct Space {
    limits: SizeLimits,
    /// The state including the parts admitted so far, unless the caller applies the quota itself.
    state: Option<State>,
    /// The metric of each refusal.
    refusals: Vec<&'static str>,
}

/// The accounts that an ACCEPT can add to.
#[derive(Debug)]
struct State {
    owner: String,
    share: Share,
    /// The bytes of the cluster's account, which holds reservations and volumes.
    cluster: usize,
    /// The size of the framework's ended tasks that it has not replaced.
    vacated: usize,
}

impl State {
    /// Takes space for tasks that are stored with `stored` bytes, and `size` with their executor.
    fn take_for_tasks(&mut self, stored: usize, size: usize) -> Result<(), StateFull> {
        let work = match account::replaces(stored, self.vacated) {
            true => Work::Essential,
            false => Work::New,
        };
        sizes::admit(&self.owner, self.share, size, work)?;
        self.share = self.share.plus(size);
        self.vacated = self.vacated.saturating_sub(stored);
        Ok(())
    }

    fn take_for_operation(&mut self, size: usize) -> Result<(), StateFull> {
        let own = self.cluster;
        sizes::admit(CLUSTER, Share { own, ..self.share }, size, Work::New)?;
        self.cluster += size;
        self.share.used += size;
        Ok(())
    }
}

impl Space {
    pub fn new(cx: &StepContext<'_>, proposals: &Proposals, admitted: &Admitted<'_>) -> Self {
        let (framework, in_flight) = (admitted.framework, &proposals.in_flight);
        let state = || {
            let owner = account::of_framework(&framework.info).into_owned();
            let launched = in_flight.tasks_of(&framework.id);
            State {
                share: proposals.share(cx, &owner),
                // The owner's entries in flight may contain operations.
                cluster: proposals.share(cx, CLUSTER).own + in_flight.of_owner(&owner),
                vacated: framework.vacated_bytes().saturating_sub(launched),
                owner,
            }
        };
        Self {
            limits: cx.config.sizes,
            state: (!admitted.is_claim).then(state),
            refusals: Vec::new(),
        }
    }

    pub fn count_refusals(&self, cx: &mut StepContext<'_>) {
        for metric in &self.refusals {
            cx.metrics.count(metric);
        }
    }

    /// Takes space in the state for a part that is within its limit.
    fn take(
        &mut self,
        fits: Result<(), TooLarge>,
        take: impl FnOnce(&mut State) -> Result<(), StateFull>,
    ) -> Result<(), NotAdmitted> {
        let fits = fits.map_err(NotAdmitted::from);
        let taken = fits.and_then(|()| Ok(self.state.as_mut().map_or(Ok(()), take)?));
        taken.inspect_err(|refusal| self.refusals.push(refusal.metric()))
    }

    /// Checks an operation other than a launch. Only reservations and volumes add to the state.
    pub fn admit_operation(&mut self, operation: &Operation) -> Result<(), NotAdmitted> {
        if !matches!(operation.r#type(), Type::Reserve | Type::Create) {
            return Ok(());
        }
        let size = operation.encoded_len();
        let fits = self.limits.check_info("Operation", size, 0);
        self.take(fits, |state| state.take_for_operation(size))
    }
}

impl AcceptPlan<'_> {
    /// Returns whether a task is admitted. If not, its rejection is recorded.
    pub fn admits_task(&mut self, task: &TaskInfo) -> bool {
        let tasks = std::slice::from_ref(task);
        let size = task.encoded_len();
        self.admits(tasks, ("Task", Reason::TaskInvalid), (size, size))
    }

    /// Works like [`Self::admits_task`]. Each task is stored with a copy of the executor, so the
    /// copies are counted before they are made.
    pub fn admits_group(&mut self, executor: &ExecutorInfo, tasks: &[TaskInfo]) -> bool {
        let copies = 1 + tasks.iter().filter(|task| task.executor.is_none()).count();
        let own: usize = tasks.iter().map(Message::encoded_len).sum();
        let size = own.saturating_add(executor.encoded_len().saturating_mul(copies));
        let sizes = (size - executor.encoded_len(), size);
        self.admits(tasks, ("Task group", Reason::TaskGroupInvalid), sizes)
    }

    fn admits(
        &mut self,
        tasks: &[TaskInfo],
        (what, invalid): (&'static str, Reason),
        (stored, size): (usize, usize),
    ) -> bool {
        let fits = self.space.limits.check_task(what, size);
        let take = |state: &mut State| state.take_for_tasks(stored, size);
        let Err(refusal) = self.space.take(fits, take) else {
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
