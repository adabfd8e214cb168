//! Handles calls that are retried because a failover or a broken connection lost the response.
//!
//! A gateway gives each call an idempotency key. Each launch of an ACCEPT is logged under a key
//! derived from it, so `Registry::apply` applies it only once. Operations that are already in the
//! log are only reported again. A different ACCEPT with the same key is rejected. Other calls are
//! safe to repeat, and their keys are ignored.

use std::collections::BTreeSet;
use std::sync::Arc;

use caprock_model::task::state_for;
use caprock_model::{FrameworkId, Millis, TaskId};
use caprock_proto::Protobuf;
use caprock_proto::caprock::registry::Receipt;
use caprock_proto::mesos::v1::offer::{Operation, operation::Type};
use caprock_proto::mesos::v1::scheduler::{Call, call::Accept};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{TaskInfo, TaskState, TaskStatus};
use caprock_registry::{Framework, Registry, Remembered, request_digest};
use prost::bytes::Bytes;

use super::launch::rejection;
use super::{runs, tasks_of};
use crate::context::StepContext;
use crate::input::RequestId;
use crate::metrics;
use crate::offers::handler::OfferHandler;

/// Identifies one ACCEPT across all its retries.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallKey {
    name: Arc<str>,
    digest: Bytes,
}

impl CallKey {
    /// Creates the key for a framework's call. Keys of different frameworks cannot collide. The
    /// digest is of the decoded call, because a gateway may encode each attempt differently.
    pub fn new(framework: &FrameworkId, key: &str, accept: &Accept) -> Self {
        Self {
            digest: request_digest(&[&accept.to_protobuf()]),
            ..Self::unique(framework, key)
        }
    }

    /// Creates a key that no different call can have. It saves the cost of a digest, and matches
    /// every retry.
    pub fn unique(framework: &FrameworkId, key: &str) -> Self {
        Self {
            name: format!("{framework}/{key}").into(),
            digest: Bytes::new(),
        }
    }

    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Returns the receipt of an entry that contains the whole call.
    pub fn whole(&self) -> Receipt {
        self.receipt(self.name.to_string())
    }

    /// Returns the receipt of the entry that starts at this operation of the call.
    pub fn part(&self, operation: usize) -> Receipt {
        self.receipt(format!("{}/{operation}", self.name))
    }

    fn receipt(&self, key: String) -> Receipt {
        Receipt {
            key,
            request_digest: self.digest.clone(),
            response: Bytes::new(),
        }
    }

    /// Iterates over the logged entries whose keys this call would use.
    fn logged<'a>(
        &'a self,
        registry: &'a Registry,
        accept: &Accept,
    ) -> impl Iterator<Item = &'a Remembered> + use<'a> {
        let parts = runs::numbers(accept).map(|run| self.part(run));
        let receipts = std::iter::once(self.whole()).chain(parts);
        receipts.filter_map(|receipt| registry.remembered(&receipt.key).map(|it| &**it))
    }
}

/// The operations of an ACCEPT that have not been executed yet.
#[derive(Debug, Default)]
pub(super) struct Todo {
    pub operations: Vec<Operation>,
    /// For each operation, the number of its run. A run becomes one log entry.
    pub runs: Vec<usize>,
    /// Whether some operations are already in the log.
    pub repeated: bool,
}

impl Todo {
    /// Skips the operations that are already in the log. Their rejected tasks are reported again,
    /// because the scheduler may not have received the first report.
    pub fn new(
        cx: &StepContext<'_>,
        framework: &Framework,
        key: Option<&CallKey>,
        operations: Vec<Operation>,
        rejected: &mut Vec<TaskStatus>,
    ) -> Self {
        let mut todo = Self::default();
        let logged = |receipt: Receipt| {
            let first = cx.registry.remembered(&receipt.key);
            first.filter(|first| first.is_for(&receipt.request_digest))
        };
        let whole = key.and_then(|key| logged(key.whole()));
        for piece in runs::divide(operations) {
            let (operation, run) = (piece.operation, piece.run);
            let part = |run| key.and_then(|key| logged(key.part(run)));
            // Older leaders wrote a whole block, or all consecutive launches, as one entry.
            let within = |larger| {
                let larger = part(larger).filter(|_| larger != run)?;
                has_launched(framework, &operation, larger).then_some(larger)
            };
            let known = whole.or_else(|| part(run));
            let known = known.or_else(|| [piece.block, piece.first].into_iter().find_map(within));
            if let Some(remembered) = known {
                todo.repeated = true;
                rejected.extend(repeated_outcome(cx, framework, &operation, remembered));
            } else {
                todo.operations.push(operation);
                todo.runs.push(run);
            }
        }
        todo
    }
}

/// Returns whether the remembered entry launched a task of this operation.
fn has_launched(framework: &Framework, operation: &Operation, entry: &Remembered) -> bool {
    let known = framework.tasks.values();
    let known = known.chain(framework.completed_tasks.iter());
    let launched = known.filter(|task| task.launch_index == entry.index);
    let launched: BTreeSet<&str> = launched.map(|task| task.id.as_str()).collect();
    let mut tasks = tasks_of(operation).iter();
    tasks.any(|task| launched.contains(task.task_id.value.as_str()))
}

fn repeated_outcome(
    cx: &StepContext<'_>,
    framework: &Framework,
    operation: &Operation,
    remembered: &Remembered,
) -> Vec<TaskStatus> {
    let tasks = tasks_of(operation);
    let invalid = match operation.r#type() {
        Type::LaunchGroup => Reason::TaskGroupInvalid,
        _ => Reason::TaskInvalid,
    };
    let status = |task: &TaskInfo| {
        let id = TaskId::from(&task.task_id);
        if let Some(text) = &remembered.rejection {
            return Some(dropped(cx.timestamp(), framework, task, text));
        }
        let refused = remembered
            .rejected_tasks
            .iter()
            .find(|(task, _)| *task == id);
        if let Some((_, text)) = refused {
            let state = TaskState::TaskError;
            return Some(rejection(cx.timestamp(), task, state, invalid, text));
        }
        // If the registry has no record of the task and did not reject it, a leader rejected it
        // before proposing the launch. Of the possible reasons, only the size does not depend on
        // the state at that time.
        if is_known(cx.registry, framework, &id) {
            return None;
        }
        let text = match cx.config.sizes.check_task("Task", task.protobuf_len()) {
            Ok(()) => "Task was rejected by a previous leader".to_owned(),
            Err(too_large) => too_large.to_string(),
        };
        Some(rejection(
            cx.timestamp(),
            task,
            TaskState::TaskError,
            invalid,
            &text,
        ))
    };
    tasks.iter().filter_map(status).collect()
}

fn is_known(registry: &Registry, framework: &Framework, task: &TaskId) -> bool {
    registry.task(&framework.id, task).is_some()
        || framework.unreachable_tasks.contains_key(task)
        || framework
            .completed_tasks
            .iter()
            .any(|done| done.id == *task)
}

/// Builds the status for a task that is dropped because its offers or agent no longer exist.
pub(super) fn dropped(
    now: Millis,
    framework: &Framework,
    task: &TaskInfo,
    text: &str,
) -> TaskStatus {
    let state = state_for(framework.capabilities, TaskState::TaskDropped);
    let message = format!("Task launched with invalid offers: {text}");
    rejection(now, task, state, Reason::InvalidOffers, &message)
}

impl OfferHandler<'_> {
    /// Returns whether part of this ACCEPT is, or may end up, in the log. If so, the call gets its
    /// original outcome even if the scheduler has since changed streams, because a rejection would
    /// misreport running tasks.
    pub(crate) fn has_begun(&self, cx: &StepContext<'_>, key: &CallKey, call: &Call) -> bool {
        let is_logged = |accept| {
            let mut logged = key.logged(cx.registry, accept);
            logged.any(|first| first.is_for(&key.digest))
        };
        self.pending_accepts.contains_key(key)
            || self.proposals.doubts_about(key)
            || call.accept.as_ref().is_some_and(is_logged)
    }

    /// Returns whether the key belongs to a different call, which is in flight or in the log.
    pub(super) fn is_reused(
        &mut self,
        cx: &StepContext<'_>,
        key: &CallKey,
        accept: &Accept,
    ) -> bool {
        let in_flight = self.pending_accepts.with_key(key);
        let in_flight = in_flight.and_then(|pending| pending.key.as_ref());
        let expired_to = self.proposals.log_age.expired_to();
        let mut logged = key.logged(cx.registry, accept);
        in_flight.is_some_and(|first| !first.digest.is_empty() && first.digest != key.digest)
            || logged.any(|first| first.index > expired_to && !first.is_for(&key.digest))
    }

    /// Returns whether an earlier attempt of this call is still undecided. If so, this attempt is
    /// either answered together with the first or must be retried.
    pub(super) fn is_in_flight(
        &mut self,
        cx: &mut StepContext<'_>,
        request: RequestId,
        key: &CallKey,
    ) -> bool {
        if let Some(pending_accept) = self.pending_accepts.with_key(key) {
            pending_accept.also.push(request);
            cx.metrics.count(metrics::REPEATED_CALLS);
            return true;
        }
        if self.proposals.doubts_about(key) {
            cx.unavailable(request);
            return true;
        }
        false
    }
}
