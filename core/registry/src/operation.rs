//! The record of a committed operation on an agent's resources, which is kept until the agent has
//! performed it and its status is acknowledged.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use caprock_model::{AgentId, FrameworkId, Millis};
use caprock_proto::caprock::registry::OperationRecord;
use caprock_proto::mesos::v1::{OperationState, OperationStatus, offer};

use crate::LogIndex;
use crate::outcome::Rejection;

/// A cluster-wide operation ID. It begins with the log index, so an agent's operations sort in the
/// order in which they must be performed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OperationUuid([u8; 16]);

impl OperationUuid {
    /// Creates the UUID of an operation that is one of several steps of an entry.
    pub(crate) fn new(at: LogIndex, step: u16, now: Millis) -> Self {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&at.to_be_bytes());
        bytes[8..10].copy_from_slice(&step.to_be_bytes());
        // The timestamp keeps UUIDs unique if the log is restarted from scratch and reuses an
        // index.
        bytes[10..].copy_from_slice(&now.0.to_be_bytes()[2..]);
        Self(bytes)
    }

    /// Parses a UUID, or returns `None` if the length is wrong.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// Returns the UUID in its wire form.
    pub fn to_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self.0)
    }
}

impl fmt::Display for OperationUuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for OperationUuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OperationUuid({self})")
    }
}

/// An operation that is not acknowledged.
#[derive(Clone, Debug, PartialEq)]
pub struct Operation {
    pub uuid: OperationUuid,
    pub agent_id: AgentId,
    /// The requesting framework, or `None` for an operator's operation.
    pub framework_id: Option<FrameworkId>,
    pub info: Arc<offer::Operation>,
    /// The status reported by the agent, or `None` while the operation is pending.
    pub status: Option<OperationStatus>,
}

impl Operation {
    /// Returns whether the log has no result from the agent yet.
    pub fn is_pending(&self) -> bool {
        self.status.is_none()
    }

    /// Returns the framework's ID for the operation. Setting one requests status updates.
    pub fn id(&self) -> Option<&str> {
        self.info.id.as_ref().map(|id| id.value.as_str())
    }

    /// Returns the latest state.
    pub fn state(&self) -> OperationState {
        self.status
            .as_ref()
            .map_or(OperationState::OperationPending, |status| status.state())
    }

    pub(crate) fn to_record(&self) -> OperationRecord {
        OperationRecord {
            agent_id: self.agent_id.to_string(),
            operation_uuid: self.uuid.to_bytes(),
            framework_id: self
                .framework_id
                .as_ref()
                .map(FrameworkId::to_string)
                .unwrap_or_default(),
            info: Some(offer::Operation::clone(&self.info)),
            status: self.status.clone(),
        }
    }

    pub(crate) fn from_record(record: &OperationRecord) -> Result<Self, Rejection> {
        let malformed = |text: &str| Rejection::Malformed(text.to_owned());
        let uuid = OperationUuid::from_bytes(&record.operation_uuid);
        let framework_id = Some(record.framework_id.as_str()).filter(|id| !id.is_empty());
        Ok(Self {
            uuid: uuid.ok_or_else(|| malformed("operation without a uuid"))?,
            agent_id: AgentId::from(record.agent_id.as_str()),
            framework_id: framework_id.map(FrameworkId::from),
            info: Arc::new(
                record
                    .info
                    .clone()
                    .ok_or_else(|| malformed("operation without its info"))?,
            ),
            status: record.status.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uuids_sort_in_log_order() {
        let uuid = |at, step, now| OperationUuid::new(at, step, Millis(now));
        assert!(uuid(1, 9, 500) < uuid(2, 0, 400));
        assert!(uuid(2, 0, 400) < uuid(2, 1, 400));
        assert_ne!(uuid(2, 1, 400), uuid(2, 1, 401));
        let bytes = uuid(2, 1, 400).to_bytes();
        assert_eq!(OperationUuid::from_bytes(&bytes), Some(uuid(2, 1, 400)));
        assert_eq!(OperationUuid::from_bytes(&bytes[1..]), None);
    }
}
