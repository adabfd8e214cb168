//! Uses reconciliation as a check, either of a sample until the answers are correct or of all
//! tasks.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use caprock_proto::mesos::v1::TaskState;
use tokio::sync::oneshot;

use super::{AuditResult, Workload};
use crate::world::count;

/// The number of tasks in one probe.
const SAMPLE: usize = 20;
/// The delay before unanswered tasks are reconciled again.
const ASK_AGAIN: Duration = Duration::from_millis(500);
/// The retry delay for a full audit, which takes longer and is not timed.
const AUDIT_AGAIN: Duration = Duration::from_secs(5);
/// The number of tasks that an audit reconciles at once. Asking for all would exceed its timeout.
const AUDIT_BATCH: usize = 2_000;
/// An accepted task that has not started within this time counts as lost.
const START_MAX: Duration = Duration::from_secs(30);

/// Sampled tasks whose TASK_RUNNING is awaited.
#[derive(Debug)]
pub struct Probe {
    waiting: BTreeSet<String>,
    asked: Instant,
}

/// A reconciliation of all tasks, which is repeated until each is answered.
#[derive(Debug)]
pub struct Audit {
    unasked: Vec<String>,
    waiting: BTreeSet<String>,
    asked: Instant,
    /// When the outstanding tasks were first reconciled.
    began: Instant,
    reply: oneshot::Sender<AuditResult>,
}

impl Workload {
    pub(super) fn begin_probe(&mut self) {
        let running = self
            .tasks
            .iter()
            .filter(|(_, task)| task.steady && task.state == TaskState::TaskRunning);
        let waiting: BTreeSet<String> = running.map(|(id, _)| id.clone()).take(SAMPLE).collect();
        self.caller.reconcile(waiting.iter());
        self.probe = Some(Probe {
            waiting,
            asked: Instant::now(),
        });
    }

    pub(super) fn begin_audit(&mut self, reply: oneshot::Sender<AuditResult>) {
        let known = self.tasks.iter().filter(|(_, task)| task.accepted);
        self.audit = Some(Audit {
            unasked: known.map(|(id, _)| id.clone()).collect(),
            waiting: BTreeSet::new(),
            asked: Instant::now(),
            began: Instant::now(),
            reply,
        });
        self.continue_audit();
    }

    /// Handles a status, whether or not it was requested.
    pub(super) fn answered(&mut self, id: &str, state: TaskState) {
        if let Some(probe) = self.probe.as_mut().filter(|p| p.waiting.contains(id)) {
            if state == TaskState::TaskRunning {
                probe.waiting.remove(id);
            } else {
                count(&self.world.counts.stale_answers);
                self.world.note(format!(
                    "{id} is running but was reported as {}",
                    state.as_str_name()
                ));
            }
            if probe.waiting.is_empty() {
                self.probe = None;
                self.world.watch.reconciled(self.plan.number);
            }
        }
        if let Some(audit) = &mut self.audit {
            audit.waiting.remove(id);
        }
        self.continue_audit();
    }

    pub(super) fn ask_again(&mut self) {
        if let Some(probe) = &mut self.probe {
            // Stop reconciling tasks that have been lost in the meantime.
            probe.waiting.retain(|id| self.tasks.contains_key(id));
            if probe.asked.elapsed() >= ASK_AGAIN {
                probe.asked = Instant::now();
                self.caller.reconcile(probe.waiting.iter());
            }
        }
        let timeout = self.plan.timeout;
        if let Some(audit) = &mut self.audit {
            audit.waiting.retain(|id| self.tasks.contains_key(id));
            if audit.began.elapsed() >= timeout {
                let waiting = std::mem::take(&mut audit.waiting);
                for id in waiting.into_iter().chain(audit.unasked.drain(..)) {
                    self.world.lost(&id, "no answer to RECONCILE");
                }
            } else if audit.asked.elapsed() >= AUDIT_AGAIN {
                audit.asked = Instant::now();
                self.caller.reconcile(audit.waiting.iter());
            }
        }
        self.continue_audit();
    }

    /// Reconciles the next batch or reports the result, once the current batch is answered.
    fn continue_audit(&mut self) {
        let Some(audit) = self.audit.as_mut().filter(|it| it.waiting.is_empty()) else {
            return;
        };
        let rest = audit.unasked.len().saturating_sub(AUDIT_BATCH);
        audit.waiting.extend(audit.unasked.drain(rest..));
        if !audit.waiting.is_empty() {
            (audit.began, audit.asked) = (Instant::now(), Instant::now());
            return self.caller.reconcile(audit.waiting.iter());
        }
        let Some(audit) = self.audit.take() else {
            return;
        };
        let mut result = AuditResult::default();
        for (id, task) in &self.tasks {
            result.short_open += usize::from(!task.steady);
            if task.accepted && self.world.ledger.life(id).is_none() {
                result.not_started += 1;
                if task.sent.elapsed() >= START_MAX {
                    self.world.lost(id, "accepted and never started");
                }
            }
        }
        // The run may have given up waiting.
        let _ = audit.reply.send(result);
    }
}
