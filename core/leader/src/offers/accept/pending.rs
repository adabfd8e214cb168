//! ACCEPT calls that are waiting for their launches to be committed.

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_model::{DurationMs, FrameworkId, Millis, TaskId};
use caprock_proto::mesos::v1::TaskStatus;

use super::operations::Failure;
use super::repeat::CallKey;
use super::reported::{Report, Reports};
use crate::call::Admitted;
use crate::context::StepContext;
use crate::event;
use crate::input::RequestId;
use crate::metrics;
use crate::offers::Taken;
use crate::offers::handler::OfferHandler;
use crate::tasks::updates::count_end;

/// The ACCEPT calls that are waiting for the results of their log entries.
#[derive(Debug, Default)]
pub(crate) struct PendingAccepts {
    by_request: BTreeMap<RequestId, PendingAccept>,
    /// An index of the calls that have an idempotency key.
    by_key: BTreeMap<Arc<str>, RequestId>,
    /// The rejections of the calls that have been answered.
    reports: Reports,
}

impl PendingAccepts {
    pub fn expire_reports(&mut self, now: Millis, window: DurationMs) {
        self.reports.expire(now, window);
    }

    pub fn insert(&mut self, request: RequestId, pending_accept: PendingAccept) {
        // Only the result of a part answers the call.
        assert!(
            pending_accept.parts_left > 0,
            "{request:?} waits for nothing"
        );
        if let Some(key) = &pending_accept.key {
            self.by_key.insert(Arc::clone(key.name()), request);
        }
        self.by_request.insert(request, pending_accept);
    }

    fn remove(&mut self, request: RequestId) -> Option<PendingAccept> {
        let pending_accept = self.by_request.remove(&request)?;
        if let Some(key) = &pending_accept.key {
            self.by_key.remove(key.name());
        }
        Some(pending_accept)
    }

    pub fn contains_key(&self, key: &CallKey) -> bool {
        self.by_key.contains_key(key.name())
    }

    /// Returns the call that was sent with this key.
    pub fn with_key(&mut self, key: &CallKey) -> Option<&mut PendingAccept> {
        self.by_request.get_mut(self.by_key.get(key.name())?)
    }

    /// Iterates over all requests that are waiting for a reply.
    pub fn requests(&self) -> impl Iterator<Item = RequestId> {
        let first = self.by_request.keys();
        let repeated = self.by_request.values().flat_map(|accept| &accept.also);
        first.chain(repeated).copied()
    }
}

/// The reply to an ACCEPT and its accompanying statuses, as far as they are known.
#[derive(Debug)]
pub(crate) struct PendingAccept {
    pub framework: FrameworkId,
    pub key: Option<CallKey>,
    /// Retries of this call that arrived while it was in flight.
    pub also: Vec<RequestId>,
    pub parts_left: usize,
    /// Tasks that were rejected individually.
    pub rejected: Vec<TaskStatus>,
    pub failed: Vec<Failure>,
    /// Tasks that were not launched because their entry was not committed.
    pub not_committed: Vec<TaskStatus>,
    /// Whether the operations were not committed.
    pub operations_not_committed: bool,
    /// Whether any part is in the log.
    pub applied: bool,
    /// Whether the outcome of any part is unknown.
    pub doubtful: bool,
    /// The offers that were accepted.
    pub taken: Vec<Taken>,
    /// Whether the call is a claim of the job runner.
    pub is_claim: bool,
}

impl PendingAccept {
    pub fn new(framework: &FrameworkId) -> Self {
        Self {
            framework: framework.clone(),
            key: None,
            also: Vec::new(),
            parts_left: 0,
            rejected: Vec::new(),
            failed: Vec::new(),
            not_committed: Vec::new(),
            operations_not_committed: false,
            applied: false,
            doubtful: false,
            taken: Vec::new(),
            is_claim: false,
        }
    }

    /// Returns whether the scheduler must treat the whole call as failed.
    fn has_failed_entirely(&self) -> bool {
        let refused = self.operations_not_committed || !self.not_committed.is_empty();
        self.doubtful || (refused && !self.applied)
    }
}

impl OfferHandler<'_> {
    pub(crate) fn part_done(
        &mut self,
        cx: &mut StepContext<'_>,
        request: RequestId,
        note: impl FnOnce(&mut PendingAccept),
    ) {
        let Some(pending_accept) = self.pending_accepts.by_request.get_mut(&request) else {
            return;
        };
        note(pending_accept);
        pending_accept.parts_left = pending_accept.parts_left.saturating_sub(1);
        if pending_accept.parts_left == 0
            && let Some(pending_accept) = self.pending_accepts.remove(request)
        {
            self.finish_accept(cx, request, pending_accept);
        }
    }

    pub(crate) fn finish_accept(
        &mut self,
        cx: &mut StepContext<'_>,
        request: RequestId,
        pending_accept: PendingAccept,
    ) {
        self.allocation.jobs.is_supply_outdated |= pending_accept.is_claim;
        let has_failed_entirely = pending_accept.has_failed_entirely();
        let requests = std::iter::once(request).chain(pending_accept.also);
        if has_failed_entirely {
            if !pending_accept.doubtful {
                self.give_back(cx, pending_accept.taken);
            }
            return requests.for_each(|request| cx.unavailable(request));
        }
        requests.for_each(|request| cx.accepted(request));
        let framework = &pending_accept.framework;
        let mut tasks = pending_accept.rejected;
        tasks.extend(pending_accept.not_committed);
        for status in &tasks {
            count_end(cx, framework, status);
            let update = event::update(status.clone());
            self.sessions.send(cx, framework, update);
        }
        for (kind, status) in &pending_accept.failed {
            cx.metrics.count_operation_end(*kind, status.state());
            let update = event::operation_status(status.clone());
            self.sessions.send(cx, framework, update);
        }
        if let Some(key) = pending_accept.key {
            let report = Report {
                tasks,
                operations: pending_accept.failed,
                stream: self.sessions.of(framework).map(|session| session.id),
            };
            self.pending_accepts.reports.insert(cx.now, key, report);
        }
    }

    /// Answers the retry of a call whose rejections this leader has reported, and returns whether
    /// it is one. They are sent again only on another stream, because the first may have lost them.
    pub(super) fn repeat_report(
        &mut self,
        cx: &mut StepContext<'_>,
        admitted: &Admitted<'_>,
        key: &CallKey,
    ) -> bool {
        let Some(report) = self.pending_accepts.reports.get_mut(key) else {
            return false;
        };
        cx.metrics.count(metrics::REPEATED_CALLS);
        cx.accepted(admitted.request);
        let framework = admitted.framework;
        if let Some(session) = self.sessions.of(&framework.id)
            && report.stream.replace(session.id) != Some(session.id)
        {
            for status in &report.tasks {
                // Another call may have launched a task with this ID.
                if framework.task(&TaskId::from(&status.task_id)).is_none() {
                    cx.event(session.id, event::update(status.clone()));
                }
            }
            for (_, status) in &report.operations {
                cx.event(session.id, event::operation_status(status.clone()));
            }
        }
        true
    }
}
