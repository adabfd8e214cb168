//! Runs the tasks of a [list](caprock_model::job_task::list) one after another, with one sync for
//! all their launches, and one for all their results.
//!
//! A task that waits is stored as a finished launch that was returned. Only the memory of this
//! module permits it to start, which replaces that record. Every other path therefore returns it:
//! the end of its list, a kill, a launch that is resent, and a restart of the agent. A power loss
//! can undo the replacement, so after a reboot these tasks are lost attempts instead.
//!
//! Nothing of a task is synced or sent until the next report, which follows the end of a list.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use caprock_model::job_task::list;
use caprock_model::{DurationMs, ExecutorId, FrameworkId, Millis, TaskId, job_runner, marks};
use caprock_proto::caprock::session::{self, from_agent};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{TaskState, TaskStatus};

use crate::agent::Agent;
use crate::checkpoint::Key;
use crate::executor::REBOOTED;
use crate::faults::{self, Fault};
use crate::input::TimerKey;
use crate::launch::LaunchRequest;
use crate::view::{ExecutorKind, Phase};

/// How long a list that has ended waits for half of all lists to end. Each report costs the masters
/// three commits, and each list that waits for one leaves its resources idle.
const REPORT_DELAY: DurationMs = DurationMs(50);
const RETURNED: &str = "Returned to the queue before it has started";

/// A task, or the list that it begins.
type TaskKey = (FrameworkId, TaskId);

#[derive(Debug, Default)]
pub(crate) struct Lists {
    open: BTreeMap<TaskKey, List>,
    /// The lists whose task has ended in this step, or whose time is up.
    due: BTreeSet<TaskKey>,
    /// The tasks with changes since the last report.
    unreported: BTreeSet<TaskKey>,
    /// The tasks that the next report returns.
    returns: Vec<TaskKey>,
    /// The number of lists that have ended since the last report.
    ended: usize,
    report_at: Option<Millis>,
}

#[derive(Debug)]
struct List {
    running: TaskId,
    waiting: VecDeque<(TaskId, LaunchRequest)>,
    ends_at: Millis,
    /// Unlike the timer, this includes pauses. The runner may retry the tasks of a frozen agent.
    began_at: Millis,
}

impl Lists {
    pub fn is_unreported(&self, framework: &FrameworkId, task: &TaskId) -> bool {
        !self.unreported.is_empty() && self.unreported.contains(&(framework.clone(), task.clone()))
    }

    /// Returns whether a task of the list that begins with `first` may still start or be returned.
    pub fn may_return(&self, task: &TaskKey, first: &str) -> bool {
        self.open.contains_key(&(task.0.clone(), first.into())) || self.returns.contains(task)
    }

    /// Returns whether the next report syncs a record.
    pub fn defers_sync(&self, key: &Key) -> bool {
        match key {
            Key::Task(framework, task) | Key::Update(framework, task, _) => {
                self.is_unreported(framework, task)
            }
            Key::Run(framework, executor) => {
                self.is_unreported(framework, &TaskId::from(executor.as_str()))
            }
            _ => false,
        }
    }
}

impl Agent {
    /// Adds a new launch to its list. Returns it if it has to start now.
    pub(crate) fn join_list(
        &mut self,
        framework: &FrameworkId,
        request: LaunchRequest,
    ) -> Option<LaunchRequest> {
        let is_job =
            request.kind == ExecutorKind::Command && job_runner::describes(&request.framework);
        let info = request.tasks.first().filter(|_| is_job);
        let Some((info, first)) =
            info.and_then(|it| Some((it, list::named_by(it.labels.as_ref())?)))
        else {
            return Some(request);
        };
        let task = TaskId::from(&info.task_id);
        let key = (framework.clone(), TaskId::from(first));
        if task == key.1 {
            let ends_at = self.after(list::SPAN);
            self.wake(ends_at, TimerKey::List(key.0.clone(), key.1.clone()));
            let list = List {
                running: task,
                waiting: VecDeque::new(),
                ends_at,
                began_at: self.timestamp(),
            };
            self.lists.open.insert(key, list);
            return Some(request);
        }
        if faults::is(Fault::StartListsAtOnce) {
            return Some(request);
        }
        let executor = ExecutorId::from(task.as_str());
        let (state, reason) = (TaskState::TaskDropped, Reason::Reconciliation);
        let mut status = self.agent_status(framework, &executor, &task, state, reason, RETURNED);
        // Without a record of the framework, the agent does not know that it supports this state.
        status.set_state(state);
        status.reason = None;
        list::restrict(&mut status, &key.1);
        self.remember_finished(framework, &task, request.launch_index, Some(status));
        match self.lists.open.get_mut(&key) {
            Some(list) => list.waiting.push_back((task, request)),
            None => drop(self.return_task(framework, &task)),
        }
        None
    }

    /// Returns whether the updates of a task wait for the next report.
    pub(crate) fn hold_back(&mut self, framework: &FrameworkId, id: &TaskId) -> bool {
        let task = self.frameworks.get(framework).and_then(|it| it.task(id));
        if let Some(task) = task
            && let Some(first) = task.job.as_ref().and_then(|it| it.list.as_deref())
            && let key = (framework.clone(), TaskId::from(first))
            && self.lists.open.contains_key(&key)
        {
            self.lists.due.extend(task.is_terminal().then_some(key));
            (self.lists.unreported).insert((framework.clone(), id.clone()));
        }
        self.lists.is_unreported(framework, id)
    }

    pub(crate) fn list_timeout(&mut self, framework: FrameworkId, first: TaskId) {
        let key = (framework, first);
        let deadline = self.lists.open.get(&key).map(|list| list.ends_at);
        let deadline = deadline.filter(|_| !faults::is(Fault::ProlongLists));
        if self.is_due(deadline, TimerKey::List(key.0.clone(), key.1.clone())) {
            self.lists.due.insert(key);
        }
    }

    pub(crate) fn report_timeout(&mut self) {
        if self.is_due(self.lists.report_at, TimerKey::ListReport) {
            self.report_lists();
        }
    }

    /// Continues or ends the lists that are due, and reports if enough of them have ended.
    pub(crate) fn advance_lists(&mut self) {
        while let Some(key) = self.lists.due.pop_first() {
            self.advance_list(&key);
        }
        let lists = &self.lists;
        if lists.ended == 0 {
            return;
        }
        if lists.ended >= lists.open.len() {
            self.report_lists();
        } else if lists.report_at.is_none() {
            let at = self.after(REPORT_DELAY);
            self.lists.report_at = Some(at);
            self.wake(at, TimerKey::ListReport);
        }
    }

    fn advance_list(&mut self, key: &TaskKey) {
        let now = self.timestamp();
        let (framework, Some(list)) = (&key.0, self.lists.open.get_mut(key)) else {
            return;
        };
        let owner = self.frameworks.get(framework).filter(|it| !it.terminating);
        let previous = owner.and_then(|it| it.task(&list.running));
        // Whatever has stopped or failed a task probably concerns the following ones too.
        let continues = previous.is_some_and(|it| it.state == TaskState::TaskFinished)
            && (now < list.began_at + list::SPAN || faults::is(Fault::ProlongLists))
            && self.phase == Phase::Ready
            && self.drain.is_none();
        let Some((task, request)) = list.waiting.pop_front_if(|_| continues) else {
            marks::reach_if("list_ends_early", !list.waiting.is_empty());
            let rest = list.waiting.drain(..);
            (self.lists.returns).extend(rest.map(|(task, _)| (framework.clone(), task)));
            self.lists.open.remove(key);
            self.lists.ended += 1;
            return;
        };
        marks::reach("list_continues");
        list.running = task.clone();
        self.finished.remove(framework, &task);
        self.mark(Key::Finished(framework.clone(), task.clone()));
        self.lists.unreported.insert((framework.clone(), task));
        self.begin_launch(framework, request);
    }

    /// Syncs and sends everything that is held back.
    pub(crate) fn report_lists(&mut self) {
        (self.lists.ended, self.lists.report_at) = (0, None);
        for (framework, task) in std::mem::take(&mut self.lists.unreported) {
            self.release_updates(&framework, &task);
        }
        for (framework, task) in std::mem::take(&mut self.lists.returns) {
            self.return_task(&framework, &task);
        }
    }

    /// Reports a task of a list that has not started, and ensures that it never does. Returns false
    /// for any other task. A report that is lost is repeated when the agent attaches again, because
    /// the leader then asks about every task that the agent does not run.
    pub(crate) fn return_task(&mut self, framework: &FrameworkId, task: &TaskId) -> bool {
        let over = self.finished.get(framework, task);
        let Some((status, first)) = over.and_then(|it| it.status.as_ref().zip(it.list())) else {
            return false;
        };
        let key = (framework.clone(), TaskId::from(first));
        if let Some(list) = self.lists.open.get_mut(&key)
            && !faults::is(Fault::KeepReturnedTasks)
        {
            list.waiting.retain(|(waiting, _)| waiting != task);
        }
        (self.lists.returns).retain(|(owner, id)| (owner, id) != (framework, task));
        let update = session::StatusUpdate {
            framework_id: framework.to_string(),
            executor_id: task.to_string(),
            latest_state: status.state,
            status: Some(TaskStatus {
                timestamp: Some(self.timestamp().seconds_f64()),
                ..status.clone()
            }),
        };
        self.send_to_leader(from_agent::Message::Update(update));
        true
    }

    /// Gives up the tasks that may have started just before a power loss.
    pub(crate) fn lose_waiting_tasks(&mut self) {
        if faults::is(Fault::ReturnAfterReboot) {
            return;
        }
        let mut keys = Vec::new();
        for ((framework, task), status) in self.finished.returns_mut() {
            status.set_state(TaskState::TaskGone);
            status.set_reason(Reason::AgentRestarted);
            status.message = Some(REBOOTED.to_owned());
            keys.push(Key::Finished(framework.clone(), task.clone()));
        }
        keys.into_iter().for_each(|key| self.mark(key));
    }
}
