//! Operations on the agent's resources. The log is authoritative. The agent checkpoints the result
//! and resends its status until it is acknowledged, as for tasks.

use bytes::Bytes;
use caprock_model::log_line::LogLine;
use caprock_model::operation::conversion;
use caprock_model::{DurationMs, Millis, Resources};
use caprock_proto::caprock::checkpoint;
use caprock_proto::caprock::session::{self, from_agent};
use caprock_proto::mesos::v1::offer::Operation as OfferOperation;
use caprock_proto::mesos::v1::{self, OperationState, OperationStatus};

use crate::agent::Agent;
use crate::checkpoint::Key;
use crate::conditions::Kind;
use crate::input::TimerKey;

/// An operation whose status is not acknowledged.
#[derive(Debug, Clone)]
pub(crate) struct PendingOperation {
    framework_id: String,
    uuid: Bytes,
    info: OfferOperation,
    status: OperationStatus,
    pause: DurationMs,
    resend_at: Option<Millis>,
}

impl PendingOperation {
    pub fn key(&self) -> Vec<u8> {
        self.uuid.to_vec()
    }

    pub fn to_record(&self) -> checkpoint::Operation {
        checkpoint::Operation {
            framework_id: self.framework_id.clone(),
            uuid: self.uuid.clone(),
            info: Some(self.info.clone()),
            latest_status: Some(self.status.clone()),
        }
    }

    /// Returns the operation if it has succeeded.
    pub fn applied(&self) -> Option<&OfferOperation> {
        (self.status.state() == OperationState::OperationFinished).then_some(&self.info)
    }

    pub fn from_record(record: checkpoint::Operation) -> Option<Self> {
        Some(Self {
            framework_id: record.framework_id,
            uuid: record.uuid,
            info: record.info?,
            status: record.latest_status?,
            pause: DurationMs::ZERO,
            resend_at: None,
        })
    }
}

/// An operation cannot be applied to the agent's resources.
#[derive(Debug, thiserror::Error)]
enum ConversionError {
    #[error(transparent)]
    Invalid(#[from] caprock_model::ResourceError),
    #[error("The agent does not have {0}")]
    Missing(Resources),
}

impl Agent {
    pub(crate) fn apply_operation(&mut self, order: session::ApplyOperation) {
        let key = order.operation_uuid.to_vec();
        if self.operations.contains_key(&key) {
            return self.send_operation(&key, self.config.status_update_retry_min);
        }
        let Some(info) = order.operation else {
            self.warn("ignoring operation order without an operation");
            return;
        };
        let mut status = OperationStatus {
            operation_id: info.id.clone(),
            state: OperationState::OperationFinished as i32,
            uuid: Some(v1::Uuid {
                value: self.ids.uuid(),
            }),
            agent_id: self.agent_id().map(|id| id.to_proto()),
            ..OperationStatus::default()
        };
        match self.convert(&info) {
            Ok(converted) => {
                status.converted_resources = converted.to_protos();
                self.follow_up(&info);
            }
            Err(error) => {
                status.state = OperationState::OperationFailed as i32;
                status.message = Some(error.to_string());
            }
        }
        let pending = PendingOperation {
            framework_id: order.framework_id,
            uuid: order.operation_uuid,
            info,
            status,
            pause: DurationMs::ZERO,
            resend_at: None,
        };
        self.mark(Key::Operation(pending.uuid.clone()));
        self.operations.insert(key.clone(), pending);
        self.send_operation(&key, self.config.status_update_retry_min);
    }

    fn convert(&mut self, info: &OfferOperation) -> Result<Resources, ConversionError> {
        let conversion = conversion(info)?;
        let conversion = conversion.unallocated();
        match conversion.apply(&self.total) {
            Some(total) => {
                match self.health.conditions.holds(Kind::ResourcesMissing) {
                    // Resources that the agent does not have must not become free.
                    true => self.carry_over(&total)?,
                    false => self.total = total,
                }
                self.converted = true;
                self.mark(Key::Converted);
            }
            // This is a repeated order that was already applied.
            None if self.total.contains(&conversion.converted) => {}
            None => return Err(ConversionError::Missing(conversion.consumed)),
        }
        Ok(conversion.converted)
    }

    pub(crate) fn acknowledge_operation(&mut self, order: &session::AcknowledgeOperation) {
        let key = order.operation_uuid.to_vec();
        let waiting = self
            .operations
            .get(&key)
            .and_then(|found| found.status.uuid.as_ref());
        if waiting.is_none_or(|uuid| uuid.value != order.status_uuid) {
            self.log(LogLine::info(
                "ignoring unexpected operation status acknowledgement",
            ));
            return;
        }
        let done = self.operations.remove(&key);
        self.mark(Key::Operation(order.operation_uuid.clone()));
        // The log counts missing resources for as long as reservations need them. It learns from a
        // new registration that they are no longer needed.
        let has_failed =
            done.is_some_and(|it| it.status.state() == OperationState::OperationFailed);
        if has_failed || self.health.conditions.holds(Kind::ResourcesMissing) {
            self.detach();
            self.try_attach();
        }
    }

    /// Returns the applied but unacknowledged operations, for the leader to reconcile.
    pub(crate) fn applied_operations(&self) -> Vec<Bytes> {
        let operations = self.operations.values();
        operations.map(|pending| pending.uuid.clone()).collect()
    }

    pub(crate) fn resend_operations(&mut self) {
        let keys: Vec<_> = self.operations.keys().cloned().collect();
        for key in keys {
            self.send_operation(&key, self.config.status_update_retry_min);
        }
    }

    /// Sends the statuses that have waited for the disk.
    pub(crate) fn send_held_operations(&mut self) {
        let all = self.operations.iter();
        let held = all.filter(|(_, it)| it.resend_at.is_none());
        for key in held.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.send_operation(&key, self.config.status_update_retry_min);
        }
    }

    pub(crate) fn retry_operation(&mut self, key: &[u8]) {
        let Some(found) = self.operations.get(key) else {
            return;
        };
        let (deadline, pause) = (found.resend_at, found.pause);
        if self.is_due(deadline, TimerKey::RetryOperation(key.to_vec())) {
            let longest = self.config.status_update_retry_max;
            self.send_operation(key, DurationMs((pause.0 * 2).min(longest.0)));
        }
    }

    fn send_operation(&mut self, key: &[u8], pause: DurationMs) {
        let applied = self.operations.get(key).and_then(PendingOperation::applied);
        let is_due = self.is_attached() && !applied.is_some_and(|info| self.awaits_disk(info));
        let again_at = self.after(pause);
        let Some(found) = self.operations.get_mut(key) else {
            return;
        };
        found.pause = pause;
        found.resend_at = is_due.then_some(again_at);
        if !is_due {
            return;
        }
        let update = session::OperationUpdate {
            framework_id: found.framework_id.clone(),
            status: Some(found.status.clone()),
            latest_status: Some(found.status.clone()),
            operation_uuid: found.uuid.clone(),
        };
        self.send_to_leader(from_agent::Message::OperationUpdate(update));
        self.wake(again_at, TimerKey::RetryOperation(key.to_vec()));
    }

    pub(crate) fn operations_view(&self) -> Vec<v1::Operation> {
        let operations = self.operations.values().map(|pending| v1::Operation {
            framework_id: (!pending.framework_id.is_empty()).then(|| v1::FrameworkId {
                value: pending.framework_id.clone(),
            }),
            agent_id: self.agent_id().map(|id| id.to_proto()),
            info: pending.info.clone(),
            latest_status: pending.status.clone(),
            statuses: vec![pending.status.clone()],
            uuid: v1::Uuid {
                value: pending.uuid.clone(),
            },
        });
        operations.collect()
    }
}
