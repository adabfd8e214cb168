//! Permanent shutdown of an agent: it kills all tasks, notifies the leader, wipes its checkpoints
//! and exits (Mesos: Slave::shutdown and Slave::finalize).

use bytes::Bytes;
use caprock_model::{DurationMs, Millis};
use caprock_proto::caprock::session::{Unregister, from_agent};

use crate::agent::Agent;
use crate::checkpoint::Key;
use crate::effect::Effect;
use crate::faults::{self, Fault};
use crate::input::TimerKey;
use crate::view::Phase;

/// The extra time, beyond the executors' grace period, for their containers to exit.
const MARGIN: DurationMs = DurationMs(1000);

/// A permanent shutdown in progress.
#[derive(Debug, Clone)]
pub(crate) struct Retirement {
    deadline: Millis,
    /// The final message to the leader, or `None` if the leader requested the shutdown.
    farewell: Option<String>,
    error: Option<String>,
}

impl Agent {
    /// Starts the shutdown for SIGUSR1.
    pub(crate) fn retire(&mut self) {
        self.begin_retirement(Some("the agent unregistered".to_string()), None);
    }

    pub(crate) fn shut_down_by_leader(&mut self, reason: &str) {
        self.begin_retirement(
            None,
            Some(format!("asked to shut down by the leader: {reason}")),
        );
    }

    /// Starts the shutdown for `--recover=cleanup`.
    pub(crate) fn clean_up(&mut self) {
        self.begin_retirement(None, None);
    }

    fn begin_retirement(&mut self, farewell: Option<String>, error: Option<String>) {
        if matches!(self.phase, Phase::Retiring | Phase::Ended) {
            return;
        }
        self.phase = Phase::Retiring;
        let deadline = self.after(self.config.executor_shutdown_grace_period + MARGIN);
        self.retirement = Some(Retirement {
            deadline,
            farewell,
            error,
        });
        self.wake(deadline, TimerKey::Retirement);
        let frameworks: Vec<_> = self.frameworks.keys().cloned().collect();
        for framework in frameworks {
            self.shut_down_framework(&framework);
        }
        self.continue_retiring();
    }

    /// Completes the shutdown once nothing is running.
    pub(crate) fn continue_retiring(&mut self) {
        let idle = self.owners.is_empty() && self.orphans.is_empty() && self.savings.is_empty();
        if self.phase == Phase::Retiring && idle {
            self.end_retirement();
        }
    }

    pub(crate) fn retirement_timeout(&mut self) {
        let deadline = self
            .retirement
            .as_ref()
            .map(|retirement| retirement.deadline);
        if self.phase != Phase::Retiring || !self.is_due(deadline, TimerKey::Retirement) {
            return;
        }
        let containers: Vec<_> = self
            .owners
            .keys()
            .chain(self.orphans.keys())
            .cloned()
            .collect();
        for container in containers {
            self.kill_container(&container);
        }
        self.end_retirement();
    }

    fn end_retirement(&mut self) {
        self.phase = Phase::Ended;
        let Some(retirement) = self.retirement.take() else {
            return;
        };
        if let Some(message) = retirement.farewell {
            self.send_to_leader(from_agent::Message::Unregister(Unregister { message }));
        }
        self.detach();
        self.wipe();
        self.emit(Effect::Exit {
            error: retirement.error,
        });
    }

    /// Deletes everything except the fence, the reservations and the volumes, so that a restart
    /// with the same directory creates a new agent that has them.
    pub(crate) fn wipe(&mut self) {
        let mut keys = vec![Key::Identity, Key::Converted, Key::Drain];
        for (id, framework) in &self.frameworks {
            keys.push(Key::Framework(id.clone()));
            for (executor, found) in &framework.executors {
                keys.push(Key::Run(id.clone(), executor.clone()));
                keys.extend(
                    found
                        .tasks
                        .keys()
                        .map(|task| Key::Task(id.clone(), task.clone())),
                );
            }
        }
        keys.extend(self.finished.keys());
        keys.extend(
            self.orphans
                .keys()
                .map(|container| Key::Orphan(container.clone())),
        );
        let operations = self.operations.keys();
        keys.extend(operations.map(|uuid| Key::Operation(Bytes::copy_from_slice(uuid))));
        let streams: Vec<_> = self.streams.keys().cloned().collect();
        for (framework, task) in streams {
            self.drop_stream(&framework, &task);
        }
        self.identity = Default::default();
        self.frameworks.clear();
        self.owners.clear();
        self.savings.clear();
        self.connections.clear();
        self.finished = Default::default();
        self.lists = Default::default();
        self.orphans.clear();
        self.operations.clear();
        let has_data = self.has_reservations() || self.ledger.volumes().next().is_some();
        self.converted = has_data && !faults::is(Fault::ForgetVolumes);
        self.drain = None;
        for key in keys {
            self.mark(key);
        }
    }
}
