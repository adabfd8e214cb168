//! Commits status updates from agents, and forwards them to schedulers.
//!
//! Every update is committed before it is forwarded, so the next leader knows everything that a
//! framework was told before any agent reports. One batch is in flight at a time, and later updates
//! wait for the next, so that a busy leader writes few entries.

use std::collections::{BTreeSet, VecDeque};

use caprock_model::job_task::list;
use caprock_model::log_line::LogLine;
use caprock_model::sizes::{self, LARGE_BYTES, SHORT_TEXT_BYTES};
use caprock_model::task::is_terminal;
use caprock_model::{AgentId, ExecutorId, FrameworkId, TaskId};
use caprock_proto::caprock::registry::{RecordUpdates, RecordedUpdate, entry::Command};
use caprock_proto::caprock::session::{ExecutorMessage, StatusUpdate};
use caprock_proto::mesos::v1::{TaskState, TaskStatus};
use caprock_registry::Task;
use prost::Message;

use crate::context::StepContext;
use crate::event;
use crate::faults::{self, Fault};
use crate::input::TimerKey;
use crate::metrics;
use crate::orders;
use crate::proposals::{Pending, Verdict};
use crate::tasks::TaskHandler;

/// The maximum size of a batch, unless a single update is larger. The log rejects oversized
/// entries, and a slow one delays all others.
const BATCH_BYTES: usize = 1 << 20;

/// Updates that are waiting to be committed.
pub(crate) type Batch = Vec<RecordedUpdate>;

/// The updates that are waiting to be logged.
#[derive(Debug, Default)]
pub(crate) struct Updates {
    waiting: VecDeque<RecordedUpdate>,
    /// The size of the updates in `waiting` and in flight, with their data.
    bytes: usize,
    in_flight: bool,
    /// Whether the log rejected the last batch, which a timer will retry.
    backing_off: bool,
}

impl Updates {
    fn push(&mut self, update: RecordedUpdate) {
        self.bytes += update.encoded_len();
        self.waiting.push_back(update);
    }

    /// Returns whether an update of this size may be queued. Large updates stop at half of the
    /// limit, so that they cannot keep out the others.
    fn has_space(&self, size: usize, limit: usize) -> bool {
        match size > LARGE_BYTES {
            true => self.bytes < limit / 2,
            false => self.bytes < limit,
        }
    }

    /// Removes and returns the next batch, oldest first.
    fn take_batch(&mut self) -> Batch {
        let mut bytes = 0;
        let fitting = self.waiting.iter().take_while(|update| {
            let begins = bytes == 0;
            bytes += update.encoded_len() - data_len(update);
            begins || bytes <= BATCH_BYTES
        });
        let count = fitting.count();
        self.waiting.drain(..count).collect()
    }

    /// Requeues a batch that was not committed, ahead of later updates.
    fn put_back(&mut self, batch: Batch) {
        for update in batch.into_iter().rev() {
            self.bytes += update.encoded_len();
            self.waiting.push_front(update);
        }
    }
}

/// Returns an update as it is logged, without its data. The data may be large, and the agent
/// resends it if the scheduler has not received it (Mesos: Master::updateTask). Updates are never
/// refused, so only a short form is stored of one that does not fit into its owner's share.
fn logged(update: &RecordedUpdate, fits: impl FnOnce(&RecordedUpdate) -> bool) -> RecordedUpdate {
    let mut logged = update.clone();
    if let Some(status) = &mut logged.status {
        status.data = None;
    }
    if !fits(&logged)
        && let Some(status) = &mut logged.status
    {
        sizes::shorten_status(status, SHORT_TEXT_BYTES);
    }
    logged
}

fn data_len(update: &RecordedUpdate) -> usize {
    let status = update.status.as_ref();
    let data = status.and_then(|status| status.data.as_ref());
    data.map_or(0, |data| data.len())
}

fn ends(record: &RecordedUpdate) -> bool {
    is_terminal(record.latest_state())
}

impl TaskHandler<'_> {
    /// Queues an attached agent's update until `flush_updates`, because more may follow.
    pub(crate) fn status_update(
        &mut self,
        cx: &mut StepContext<'_>,
        agent: &AgentId,
        update: StatusUpdate,
    ) {
        let latest_state = update.latest_state();
        let StatusUpdate {
            framework_id,
            status,
            ..
        } = update;
        let framework_id = FrameworkId::from(framework_id);
        // Updates are not sent to removed frameworks. If the framework is unknown, the agent would
        // have reported it when it attached, so the order to shut it down must have been lost.
        let Some(framework) = cx.registry.framework(&framework_id) else {
            cx.metrics.count(metrics::INVALID_UPDATES);
            return orders::shut_down_framework(cx, self.agents, agent, &framework_id);
        };
        let Some(mut status) = status.filter(sizes::has_plausible_ids) else {
            return cx.metrics.count(metrics::INVALID_UPDATES);
        };
        cx.metrics.count(metrics::VALID_UPDATES);
        status.agent_id.get_or_insert_with(|| agent.to_proto());
        // Mesos agents and older Caprock agents do not limit the size.
        if cx.config.sizes.fit_status(&mut status) {
            cx.metrics.count(metrics::SHORTENED_UPDATES);
        }
        let task = framework.task(&TaskId::from(&status.task_id));
        let task = task.filter(|task| task.agent_id == *agent);
        if task.is_none_or(|task| is_recorded(task, &status, latest_state)) {
            return self.forward(cx, (agent, &framework_id), status, latest_state);
        }
        // The agent resends an update with a UUID until it is acknowledged.
        let limit = cx.config.sizes.queue;
        if status.uuid.is_some() && !self.updates.has_space(status.encoded_len(), limit) {
            return cx.metrics.count(metrics::QUEUE_FULL);
        }
        let record = RecordedUpdate {
            framework_id: framework_id.to_string(),
            agent_id: agent.to_string(),
            status: Some(status),
            latest_state: latest_state as i32,
        };
        self.updates.push(record);
    }

    /// Logs an update, then forwards it.
    pub(crate) fn record_update(&mut self, cx: &mut StepContext<'_>, update: RecordedUpdate) {
        self.updates.push(update);
        self.flush_updates(cx);
    }

    /// Proposes the queued updates, unless the previous batch is still in flight.
    pub(crate) fn flush_updates(&mut self, cx: &mut StepContext<'_>) {
        let updates = &mut *self.updates;
        if updates.in_flight || updates.backing_off || updates.waiting.is_empty() {
            return;
        }
        updates.in_flight = true;
        let batch = updates.take_batch();
        let mut taken = 0;
        let mut fits =
            |update: &RecordedUpdate| self.proposals.admit_status(cx, update, &mut taken);
        let command = Command::RecordUpdates(RecordUpdates {
            updates: batch.iter().map(|it| logged(it, &mut fits)).collect(),
        });
        self.proposals.propose(cx, command, Pending::Record(batch));
    }

    pub(crate) fn flush_timer(&mut self, cx: &mut StepContext<'_>) {
        self.updates.backing_off = false;
        self.flush_updates(cx);
    }

    pub(crate) fn updates_applied(
        &mut self,
        cx: &mut StepContext<'_>,
        batch: Batch,
        verdict: &Verdict,
    ) {
        self.updates.in_flight = false;
        self.updates.bytes -= batch.iter().map(Message::encoded_len).sum::<usize>();
        match verdict {
            Verdict::Applied(..) => {
                for record in without_overtaken(cx, batch) {
                    self.update_logged(cx, record);
                }
            }
            Verdict::Rejected(rejection) => {
                cx.log(
                    LogLine::warn("the log rejected status updates")
                        .count(batch.len())
                        .detail(rejection),
                );
            }
            // Recording an update is idempotent, so the batch is retried whether it was not
            // committed or its outcome is unknown.
            Verdict::NotCommitted | Verdict::Unknown if faults::is(Fault::GiveUpUpdates) => {
                self.updates.backing_off = true;
            }
            Verdict::NotCommitted | Verdict::Unknown => {
                self.updates.put_back(batch);
                self.updates.backing_off = true;
                cx.wake(cx.now + cx.config.retry_delay, TimerKey::FlushUpdates);
            }
        }
    }

    fn update_logged(&mut self, cx: &mut StepContext<'_>, record: RecordedUpdate) {
        let framework = FrameworkId::from(record.framework_id.as_str());
        let agent = AgentId::from(record.agent_id.as_str());
        if ends(&record) {
            let ages = &self.proposals.log_age;
            self.allocation.note_end(cx, ages, &record);
            let mut held = self.offers.to_framework_of(&framework, &agent);
            if held.next().is_some() || self.launching.has_any_of(&framework) {
                self.allocation.gather(cx, &agent);
            } else {
                self.allocation.mark_dirty(cx, &agent);
            }
        }
        let latest_state = record.latest_state();
        if let Some(status) = record.status {
            match list::is_return(&status) && cx.registry.is_job_runner(&framework) {
                true => cx.metrics.count(metrics::TASKS_RETURNED),
                false => count_end(cx, &framework, &status),
            }
            self.forward(cx, (&agent, &framework), status, latest_state);
        }
    }

    /// Forwards an executor's message to its scheduler, or drops it if the scheduler is
    /// disconnected.
    pub(crate) fn executor_message(
        &mut self,
        cx: &mut StepContext<'_>,
        agent: &AgentId,
        message: ExecutorMessage,
    ) {
        if let Err(error) = cx.config.sizes.check_message(&message.data) {
            cx.metrics.count(metrics::TOO_LARGE);
            let line = LogLine::warn("dropping a message from an executor").agent(agent);
            return cx.log(line.framework(&message.framework_id).detail(error));
        }
        let executor = ExecutorId::from(message.executor_id);
        let event = event::message(agent, &executor, message.data);
        self.sessions
            .send(cx, &FrameworkId::from(message.framework_id), event);
    }
}

/// Omits the updates of jobs' tasks whose terminal update is in the same batch. The runner needs
/// only that one, and its acknowledgement covers the others.
fn without_overtaken(cx: &StepContext<'_>, mut batch: Batch) -> Batch {
    let mut ended = BTreeSet::new();
    batch.reverse();
    batch.retain(|record| {
        let status = record.status.as_ref().filter(|it| it.uuid.is_some());
        let framework = || FrameworkId::from(record.framework_id.as_str());
        let Some(status) = status.filter(|_| cx.registry.is_job_runner(&framework())) else {
            return true;
        };
        let task = TaskId::from(&status.task_id);
        if !is_terminal(status.state()) {
            return !ended.contains(&task);
        }
        ended.insert(task);
        true
    });
    batch.reverse();
    batch
}

/// Counts a task's terminal state.
pub(crate) fn count_end(cx: &mut StepContext<'_>, framework: &FrameworkId, status: &TaskStatus) {
    cx.metrics.count(match status.state() {
        TaskState::TaskFinished => metrics::TASKS_FINISHED,
        TaskState::TaskFailed => metrics::TASKS_FAILED,
        TaskState::TaskKilled => metrics::TASKS_KILLED,
        TaskState::TaskError => metrics::TASKS_ERROR,
        TaskState::TaskLost => metrics::TASKS_LOST,
        TaskState::TaskDropped => metrics::TASKS_DROPPED,
        TaskState::TaskGone => metrics::TASKS_GONE,
        TaskState::TaskGoneByOperator => metrics::TASKS_GONE_BY_OPERATOR,
        TaskState::TaskStaging
        | TaskState::TaskStarting
        | TaskState::TaskRunning
        | TaskState::TaskKilling
        | TaskState::TaskUnreachable
        | TaskState::TaskUnknown => return,
    });
    cx.metrics.count_reason(status);
    cx.metrics.count_end_of(framework, status.state());
}

/// Returns whether the update is a duplicate of one in the log.
fn is_recorded(task: &Task, status: &TaskStatus, latest_state: TaskState) -> bool {
    let uuid = status.uuid.as_deref().unwrap_or_default();
    let freed = is_terminal(task.latest_state) || !is_terminal(latest_state);
    !uuid.is_empty() && uuid == &task.status_uuid[..] && freed
}
