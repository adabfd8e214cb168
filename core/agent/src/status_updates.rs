//! The status update manager: one stream per framework and task. The oldest unacknowledged
//! update is in flight, all others wait for it; it is sent again after 10 s, 20 s, ... 10 min
//! (Mesos: src/slave/task_status_update_manager.cpp).
//!
//! Once a job's task has ended, all its updates are in flight, and an acknowledgement also covers
//! the earlier ones. The log keeps a terminal state, so no repetition can then make it regress.

use std::collections::VecDeque;

use bytes::Bytes;
use caprock_model::log_line::LogLine;
use caprock_model::task::is_terminal;
use caprock_model::{DurationMs, ExecutorId, FrameworkId, Millis, TaskId};
use caprock_proto::Protobuf;
use caprock_proto::caprock::checkpoint;
use caprock_proto::caprock::session::{self, Acknowledge, from_agent};
use caprock_proto::mesos::v1::TaskStatus;

use crate::agent::Agent;
use crate::checkpoint::Key;
use crate::faults::{self, Fault};
use crate::input::TimerKey;

/// The number of acknowledged UUIDs kept per stream, to detect updates that an executor resends
/// because it missed ACKNOWLEDGED.
const MAX_ACKNOWLEDGED: usize = 64;

/// The size of all pending updates from which executors cannot add to a long stream.
const PENDING_BYTES_MAX: usize = 256 << 20;
/// A stream with fewer pending updates is never full, so one careless executor cannot block others.
const PENDING_PER_TASK_MIN: usize = 8;

/// Returns the memory that a pending update is charged for. The minimum bounds their number.
fn charge(status: &TaskStatus) -> usize {
    status.protobuf_len().max(16 << 10)
}

/// The updates of one task.
#[derive(Debug, Clone)]
pub(crate) struct Stream {
    pub executor: ExecutorId,
    /// The pending updates, oldest first.
    pending: VecDeque<(u64, TaskStatus)>,
    /// How many of them are in flight.
    sent: usize,
    acknowledged: VecDeque<(u64, Bytes)>,
    next_sequence: u64,
    pause: DurationMs,
    /// When the first update is resent, or `None` if it has not been sent yet.
    resend_at: Option<Millis>,
}

impl Stream {
    fn new(executor: ExecutorId) -> Self {
        Self {
            executor,
            pending: VecDeque::new(),
            sent: 0,
            acknowledged: VecDeque::new(),
            next_sequence: 1,
            pause: DurationMs::ZERO,
            resend_at: None,
        }
    }

    /// Returns the update in flight.
    pub fn head(&self) -> Option<&TaskStatus> {
        self.pending.front().map(|(_, status)| status)
    }

    /// Returns whether an update with this UUID was already received.
    pub fn has_seen(&self, uuid: &Bytes) -> bool {
        self.pending
            .iter()
            .any(|(_, status)| status.uuid.as_ref() == Some(uuid))
            || self.acknowledged.iter().any(|(_, seen)| seen == uuid)
    }

    pub fn to_record(
        &self,
        framework: &FrameworkId,
        task: &TaskId,
        sequence: u64,
    ) -> Option<checkpoint::Update> {
        let record = |uuid: Bytes, status: Option<TaskStatus>| checkpoint::Update {
            framework_id: framework.to_string(),
            task_id: task.to_string(),
            executor_id: self.executor.to_string(),
            sequence,
            uuid,
            status,
        };
        let pending = self.pending.iter().find(|(found, _)| *found == sequence);
        if let Some((_, status)) = pending {
            return Some(record(
                status.uuid.clone().unwrap_or_default(),
                Some(status.clone()),
            ));
        }
        let (_, uuid) = self
            .acknowledged
            .iter()
            .find(|(found, _)| *found == sequence)?;
        Some(record(uuid.clone(), None))
    }

    /// Restores a record. Records must be restored in sequence order.
    fn restore(&mut self, record: checkpoint::Update) {
        self.next_sequence = self.next_sequence.max(record.sequence + 1);
        match record.status {
            Some(status) => self.pending.push_back((record.sequence, status)),
            None => self.acknowledged.push_back((record.sequence, record.uuid)),
        }
    }

    fn sequences(&self) -> impl Iterator<Item = u64> {
        let pending = self.pending.iter().map(|(sequence, _)| *sequence);
        pending.chain(self.acknowledged.iter().map(|(sequence, _)| *sequence))
    }
}

impl Agent {
    /// Returns whether an executor's update can be queued. The end of a known task always can.
    pub(crate) fn has_room_for(&self, framework: &FrameworkId, status: &TaskStatus) -> bool {
        if self.pending_update_bytes < PENDING_BYTES_MAX {
            return true;
        }
        let task = TaskId::from(&status.task_id);
        let pending = self
            .stream(framework, &task)
            .map_or(0, |it| it.pending.len());
        self.has_task(framework, &task)
            && (is_terminal(status.state()) || pending < PENDING_PER_TASK_MIN)
    }

    /// Adds an update to its task's stream, and sends it unless it has to wait.
    pub(crate) fn enqueue_update(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        status: TaskStatus,
    ) {
        let task = TaskId::from(&status.task_id);
        let key = (framework.clone(), task.clone());
        let stream = self
            .streams
            .entry(key)
            .or_insert_with(|| Stream::new(executor.clone()));
        let sequence = stream.next_sequence;
        stream.next_sequence += 1;
        self.pending_update_bytes += charge(&status);
        stream.pending.push_back((sequence, status));
        let alone = stream.pending.len() == 1;
        self.mark(Key::Update(framework.clone(), task.clone(), sequence));
        if !self.hold_back(framework, &task) && (alone || self.sends_all(framework, &task)) {
            self.send_next(framework, &task);
        }
    }

    /// Syncs and sends the updates that a list has held back.
    pub(crate) fn release_updates(&mut self, framework: &FrameworkId, task: &TaskId) {
        let last = self
            .stream(framework, task)
            .and_then(|it| it.pending.back());
        if let Some((sequence, _)) = last {
            self.mark(Key::Update(framework.clone(), task.clone(), *sequence));
            self.send_next(framework, task);
        }
    }

    /// Returns whether the updates of a task do not wait for each other.
    fn sends_all(&self, framework: &FrameworkId, task: &TaskId) -> bool {
        let task = self.frameworks.get(framework).and_then(|it| it.task(task));
        task.is_some_and(|it| it.job.is_some() && it.is_terminal())
    }

    pub(crate) fn restore_update(&mut self, mut record: checkpoint::Update) {
        // An older release stored updates of any size.
        if let Some(status) = &mut record.status {
            self.config.sizes.fit_status(status);
            self.pending_update_bytes += charge(status);
        }
        let key = (
            record.framework_id.as_str().into(),
            TaskId::from(record.task_id.as_str()),
        );
        let executor = ExecutorId::from(record.executor_id.as_str());
        self.streams
            .entry(key)
            .or_insert_with(|| Stream::new(executor))
            .restore(record);
    }

    pub(crate) fn stream(&self, framework: &FrameworkId, task: &TaskId) -> Option<&Stream> {
        self.streams.get(&(framework.clone(), task.clone()))
    }

    /// Sends the updates of a task that may be in flight, and are not.
    fn send_next(&mut self, framework: &FrameworkId, task: &TaskId) {
        let pause = self.config.status_update_retry_min;
        self.send_with_pause(framework, task, pause);
    }

    /// Sends the updates in flight again, and repeats that after a pause.
    fn resend(&mut self, framework: &FrameworkId, task: &TaskId, pause: DurationMs) {
        if let Some(stream) = self.streams.get_mut(&(framework.clone(), task.clone())) {
            stream.sent = 0;
        }
        self.send_with_pause(framework, task, pause);
    }

    fn send_with_pause(&mut self, framework: &FrameworkId, task: &TaskId, pause: DurationMs) {
        let may_send = self.is_attached() && !self.lists.is_unreported(framework, task);
        let (again_at, sends_all) = (self.after(pause), self.sends_all(framework, task));
        let Some(stream) = self.streams.get_mut(&(framework.clone(), task.clone())) else {
            return;
        };
        stream.resend_at = may_send.then_some(again_at);
        stream.pause = pause;
        if !may_send || stream.pending.is_empty() {
            return;
        }
        let latest = self
            .frameworks
            .get(framework)
            .and_then(|found| found.task(task));
        let window = if sends_all { stream.pending.len() } else { 1 };
        if faults::is(Fault::SendOnlyEnds) {
            stream.sent = stream.sent.max(window - 1);
        }
        let unsent = stream.pending.iter().take(window).skip(stream.sent);
        let updates = Vec::from_iter(unsent.map(|(_, status)| session::StatusUpdate {
            framework_id: framework.to_string(),
            executor_id: stream.executor.to_string(),
            status: Some(status.clone()),
            latest_state: latest.map_or(status.state, |task| task.state as i32),
        }));
        stream.sent = window;
        for update in updates {
            self.send_to_leader(from_agent::Message::Update(update));
        }
        let key = TimerKey::RetryUpdate {
            framework: framework.clone(),
            task: task.to_string(),
        };
        self.wake(again_at, key);
    }

    pub(crate) fn retry_update(&mut self, framework: &FrameworkId, task: &TaskId) {
        let Some(stream) = self.stream(framework, task) else {
            return;
        };
        let (deadline, pause) = (stream.resend_at, stream.pause);
        let key = TimerKey::RetryUpdate {
            framework: framework.clone(),
            task: task.to_string(),
        };
        let idle = stream.pending.is_empty() || faults::is(Fault::TellOnce);
        if idle || !self.is_attached() || !self.is_due(deadline, key) {
            return;
        }
        let longest = self.config.status_update_retry_max;
        self.resend(framework, task, DurationMs((pause.0 * 2).min(longest.0)));
    }

    /// Resends the oldest update of every task immediately.
    pub(crate) fn resend_all(&mut self) {
        if faults::is(Fault::TellOnce) {
            return;
        }
        let keys: Vec<_> = self.streams.keys().cloned().collect();
        for (framework, task) in keys {
            self.resend(&framework, &task, self.config.status_update_retry_min);
        }
    }

    /// Resends the oldest update of each of a framework's tasks immediately.
    pub(crate) fn resend_of(&mut self, framework: &FrameworkId) {
        for task in self.tasks_with_stream(framework) {
            self.resend(framework, &task, self.config.status_update_retry_min);
        }
    }

    pub(crate) fn tasks_with_stream(&self, framework: &FrameworkId) -> Vec<TaskId> {
        let first = (framework.clone(), TaskId::default());
        let of_framework = self
            .streams
            .range(first..)
            .take_while(|((f, _), _)| f == framework);
        of_framework.map(|((_, task), _)| task.clone()).collect()
    }

    pub(crate) fn has_streams(&self, framework: &FrameworkId) -> bool {
        let first = (framework.clone(), TaskId::default());
        let next = self.streams.range(first..).next();
        next.is_some_and(|((found, _), _)| found == framework)
    }

    pub(crate) fn acknowledge(&mut self, order: &Acknowledge) {
        let framework = FrameworkId::from(order.framework_id.as_str());
        let task = TaskId::from(order.task_id.as_str());
        let sends_all = self.sends_all(&framework, &task);
        let Some(stream) = self.streams.get_mut(&(framework.clone(), task.clone())) else {
            self.log(
                LogLine::info("ignoring acknowledgement: no update is pending")
                    .framework(&framework)
                    .task(&task),
            );
            return;
        };
        let mut pending = stream.pending.iter();
        let position = pending.position(|(_, status)| status.uuid.as_ref() == Some(&order.uuid));
        let Some(position) = position.filter(|it| *it == 0 || sends_all) else {
            self.log(
                LogLine::info("ignoring acknowledgement with an unexpected UUID")
                    .framework(&framework)
                    .task(&task),
            );
            return;
        };
        if faults::is(Fault::RepeatUpdates) {
            let sequence = stream.pending[position].0;
            return self.mark(Key::Update(framework, task, sequence));
        }
        let (mut changed, mut last) = (Vec::new(), None);
        for (sequence, status) in stream.pending.drain(..=position) {
            self.pending_update_bytes -= charge(&status);
            let uuid = status.uuid.clone().unwrap_or_default();
            stream.acknowledged.push_back((sequence, uuid));
            changed.push(sequence);
            last = Some(status);
        }
        let excess = stream.acknowledged.len().saturating_sub(MAX_ACKNOWLEDGED);
        changed.extend(stream.acknowledged.drain(..excess).map(|(old, _)| old));
        (stream.sent, stream.resend_at) = (stream.sent.saturating_sub(position + 1), None);
        let idle = stream.pending.is_empty();
        for sequence in changed {
            self.mark(Key::Update(framework.clone(), task.clone(), sequence));
        }
        if let Some(status) = last.filter(|it| is_terminal(it.state())) {
            self.finish_task(&framework, &task, Some(status));
        } else if !idle {
            self.send_next(&framework, &task);
        } else if !self.has_task(&framework, &task) {
            // No executor owns this task, so no further updates will follow.
            self.drop_stream(&framework, &task);
            self.remove_framework_if_idle(&framework);
        }
    }

    /// Returns whether a terminal update of this task waits for its acknowledgement.
    pub(crate) fn has_pending_terminal_update(
        &self,
        framework: &FrameworkId,
        task: &TaskId,
    ) -> bool {
        let ended = |stream: &Stream| {
            stream
                .pending
                .iter()
                .any(|(_, status)| is_terminal(status.state()))
        };
        self.stream(framework, task).is_some_and(ended)
    }

    fn has_task(&self, framework: &FrameworkId, task: &TaskId) -> bool {
        self.frameworks
            .get(framework)
            .is_some_and(|found| found.task(task).is_some())
    }

    /// Removes a task's stream and all its updates.
    pub(crate) fn drop_stream(&mut self, framework: &FrameworkId, task: &TaskId) {
        let Some(stream) = self.streams.remove(&(framework.clone(), task.clone())) else {
            return;
        };
        for (_, status) in &stream.pending {
            self.pending_update_bytes -= charge(status);
        }
        assert!(
            self.pending_update_bytes == 0 || !self.streams.is_empty(),
            "memory is charged for pending updates, but no stream exists"
        );
        for sequence in stream.sequences() {
            self.mark(Key::Update(framework.clone(), task.clone(), sequence));
        }
    }
}
