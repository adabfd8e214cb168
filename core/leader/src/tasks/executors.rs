//! Handles executor exits (Mesos: Master::exitedExecutor).

use std::collections::{BTreeSet, VecDeque};

use caprock_model::{AgentId, ExecutorId, FrameworkId};
use caprock_proto::caprock::registry::{ExecutorKey, ForgetExecutor, entry::Command};
use caprock_proto::caprock::session::ExecutorExited;

use crate::context::StepContext;
use crate::event;
use crate::faults::{self, Fault};
use crate::proposals::{Pending, Verdict};
use crate::tasks::TaskHandler;

/// The wait status of an executor that exited unobserved.
pub(crate) const UNKNOWN_STATUS: i32 = -1;
/// Number of exit statuses that are kept for schedulers that are reconnecting.
const RECENT_MAX: usize = 4_096;

/// Identifies an executor by its agent, framework and ID.
pub(crate) type Key = (AgentId, FrameworkId, ExecutorId);

/// Executors that have exited but are still in the log.
#[derive(Debug, Default)]
pub(crate) struct Exits {
    ended: BTreeSet<Key>,
    /// Exits that could not be committed, and will be retried.
    unfinished: Vec<PendingExit>,
    /// Wait statuses that were reported, oldest first.
    recent: VecDeque<(Key, i32)>,
}

impl Exits {
    /// Returns whether the executor has exited although it is still in the log.
    pub fn has_ended(&self, key: &Key) -> bool {
        self.ended.contains(key)
    }

    /// Returns the wait status of an executor, if this leader saw it exit recently.
    pub fn recent_status(&self, key: &Key) -> Option<i32> {
        let mut recent = self.recent.iter().rev();
        recent.find_map(|(exited, status)| (exited == key).then_some(*status))
    }
}

/// An exit that is waiting to be committed.
#[derive(Debug)]
pub(crate) struct PendingExit {
    key: Key,
    /// The raw wait(2) status for the FAILURE event, or `None` if no event is sent.
    wait_status: Option<i32>,
    /// Whether an earlier attempt to commit this exit may have been applied.
    in_doubt: bool,
}

impl TaskHandler<'_> {
    pub(crate) fn executor_exited(
        &mut self,
        cx: &mut StepContext<'_>,
        agent: &AgentId,
        exited: &ExecutorExited,
    ) {
        if faults::is(Fault::IgnoreExits) {
            return;
        }
        let framework = FrameworkId::from(exited.framework_id.as_str());
        let executor = ExecutorId::from(exited.executor_id.as_str());
        let known = cx.registry.agent(agent);
        // The executors of command tasks are not tracked, and their exits are not reported.
        if known.is_some_and(|known| known.executor(&framework, &executor).is_some()) {
            let wait_status = Some(exited.wait_status);
            self.forget_executor(cx, &framework, agent, &executor, wait_status);
        }
    }

    pub(crate) fn forget_executor(
        &mut self,
        cx: &mut StepContext<'_>,
        framework: &FrameworkId,
        agent: &AgentId,
        executor: &ExecutorId,
        wait_status: Option<i32>,
    ) {
        let key = (agent.clone(), framework.clone(), executor.clone());
        if self.exits.ended.insert(key.clone()) {
            let exit = PendingExit {
                key,
                wait_status,
                in_doubt: false,
            };
            self.propose_exit(cx, exit);
        }
    }

    fn propose_exit(&mut self, cx: &mut StepContext<'_>, exit: PendingExit) {
        let (agent, framework, executor) = &exit.key;
        let key = ExecutorKey {
            framework_id: framework.to_string(),
            agent_id: agent.to_string(),
            executor_id: executor.to_string(),
        };
        let command = Command::ForgetExecutor(ForgetExecutor {
            executor: Some(key),
        });
        self.proposals
            .propose(cx, command, Pending::ForgetExecutor(exit));
    }

    pub(crate) fn executor_forgotten(
        &mut self,
        cx: &mut StepContext<'_>,
        mut exit: PendingExit,
        verdict: &Verdict,
    ) {
        match verdict {
            // It was already removed, together with its framework or agent.
            Verdict::Rejected(_) if !exit.in_doubt => {
                self.exits.ended.remove(&exit.key);
            }
            Verdict::Applied(..) | Verdict::Rejected(_) => {
                self.exits.ended.remove(&exit.key);
                self.allocation.mark_dirty(cx, &exit.key.0);
                if let Some(wait_status) = exit.wait_status {
                    self.report_exit(cx, exit.key, wait_status);
                }
            }
            // Retry, or its resources would stay in use.
            Verdict::NotCommitted | Verdict::Unknown => {
                exit.in_doubt |= matches!(verdict, Verdict::Unknown);
                self.exits.unfinished.push(exit);
            }
        }
    }

    /// Sends the FAILURE event of an executor that the registry has forgotten.
    pub(crate) fn report_exit(&mut self, cx: &mut StepContext<'_>, key: Key, wait_status: i32) {
        let (agent, framework, executor) = &key;
        let event = event::executor_failure(agent, executor, wait_status);
        self.sessions.send(cx, framework, event);
        if self.exits.recent.len() == RECENT_MAX {
            self.exits.recent.pop_front();
        }
        self.exits.recent.push_back((key, wait_status));
    }

    /// Retries the exits that are not committed yet.
    pub(crate) fn sweep_exits(&mut self, cx: &mut StepContext<'_>) {
        for exit in std::mem::take(&mut self.exits.unfinished) {
            self.propose_exit(cx, exit);
        }
    }
}
