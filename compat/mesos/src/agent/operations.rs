//! Reservations and volumes on a Mesos agent. The agent applies a repeated operation again, and
//! aborts if an operation does not fit its resources, so the adapter tracks both.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use caprock_model::Resources;
use caprock_model::operation::conversion;
use caprock_proto::caprock::session::{AcknowledgeOperation, ApplyOperation, OperationUpdate};
use caprock_proto::mesos::v1::{FrameworkId, OperationState, OperationStatus, Uuid};

use super::wire::{self, Outgoing};

/// The byte of a UUID whose high half is the version.
const VERSION_AT: usize = 6;
const VERSION_4: u8 = 0x40;

/// Returns whether Mesos accepts these bytes as a UUID. An agent aborts on others.
pub(super) fn is_mesos_uuid(bytes: &[u8]) -> bool {
    bytes.len() == 16 && (1..=5).contains(&(bytes[VERSION_AT] >> 4))
}

/// Converts an operation's UUID to one with a valid version. A Caprock UUID starts with a log
/// index, so its first byte is zero. The mapping is a bijection, so UUIDs that Mesos masters
/// created survive a round trip unchanged.
pub(super) fn to_mesos_uuid(uuid: &[u8]) -> Option<Uuid> {
    let mut bytes: [u8; 16] = uuid.try_into().ok()?;
    bytes.swap(0, VERSION_AT);
    bytes[VERSION_AT] ^= VERSION_4;
    let value = Bytes::copy_from_slice(&bytes);
    is_mesos_uuid(&value).then_some(Uuid { value })
}

/// Reverses [`to_mesos_uuid`].
pub(super) fn from_mesos_uuid(uuid: &[u8]) -> Option<Bytes> {
    let mut bytes: [u8; 16] = uuid.try_into().ok()?;
    bytes[VERSION_AT] ^= VERSION_4;
    bytes.swap(0, VERSION_AT);
    Some(Bytes::copy_from_slice(&bytes))
}

/// What to do with an operation.
pub(super) enum Decision {
    Send(Outgoing),
    Fail(Box<OperationUpdate>),
    /// The agent has already applied the operation, and repeats its status until it is
    /// acknowledged.
    Skip,
}

/// The operations of one agent, by their Caprock UUIDs.
#[derive(Debug, Default)]
pub(super) struct Operations {
    /// The agent's resources once it has applied everything that was sent.
    total: Resources,
    applied: BTreeSet<Bytes>,
    /// Operations that were sent and have no status yet.
    in_flight: BTreeSet<Bytes>,
    /// The statuses of operations that were not sent, until they are acknowledged.
    failed: BTreeMap<Bytes, OperationUpdate>,
}

impl Operations {
    pub fn new(total: Resources, applied: &[Bytes]) -> Self {
        Self {
            total,
            applied: applied.iter().cloned().collect(),
            ..Self::default()
        }
    }

    pub fn has_any_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }

    pub fn note_status(&mut self, uuid: &Bytes) {
        self.in_flight.remove(uuid);
    }

    pub fn failures(&self) -> impl Iterator<Item = &OperationUpdate> {
        self.failed.values()
    }

    pub fn apply(&mut self, order: ApplyOperation) -> Decision {
        let uuid = order.operation_uuid;
        let (Some(operation), Some(operation_uuid)) = (order.operation, to_mesos_uuid(&uuid))
        else {
            return Decision::Skip;
        };
        if self.applied.contains(&uuid) || self.failed.contains_key(&uuid) {
            return Decision::Skip;
        }
        let converted = conversion(&operation).ok();
        let Some(total) = converted.and_then(|it| it.unallocated().apply(&self.total)) else {
            let status = OperationStatus {
                operation_id: operation.id,
                state: OperationState::OperationError.into(),
                message: Some("The agent does not have the resources of this operation".into()),
                uuid: Some(operation_uuid),
                ..OperationStatus::default()
            };
            let update = OperationUpdate {
                framework_id: order.framework_id,
                status: Some(status),
                latest_status: None,
                operation_uuid: uuid.clone(),
            };
            self.failed.insert(uuid, update.clone());
            return Decision::Fail(Box::new(update));
        };
        self.total = total;
        self.applied.insert(uuid.clone());
        self.in_flight.insert(uuid);
        let framework = Some(order.framework_id).filter(|id| !id.is_empty());
        let message = wire::ApplyOperation {
            framework_id: framework.map(|value| FrameworkId { value }),
            operation,
            // The resource version is required, but only resource providers read it.
            resource_version: wire::ResourceVersion {
                uuid: operation_uuid.clone(),
            },
            operation_uuid,
        };
        Decision::Send(Outgoing::new("ApplyOperationMessage", &message))
    }

    pub fn acknowledge(&mut self, order: AcknowledgeOperation) -> Option<Outgoing> {
        if self.failed.remove(&order.operation_uuid).is_some() {
            return None;
        }
        self.applied.remove(&order.operation_uuid);
        let message = wire::AcknowledgeOperation {
            operation_uuid: to_mesos_uuid(&order.operation_uuid)?,
            status_uuid: Uuid {
                value: order.status_uuid,
            },
        };
        Some(Outgoing::new("AcknowledgeOperationStatusMessage", &message))
    }
}
