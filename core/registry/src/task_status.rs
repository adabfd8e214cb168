//! Stores a task's statuses as encoded protobuf. A decoded status with its container's networks
//! takes about 2 kB, and its UUID would keep the whole buffer of its log entry allocated.

use std::fmt;
use std::sync::Arc;

use caprock_proto::Protobuf;
use caprock_proto::mesos::v1::{TaskState, TaskStatus};
use prost::Message;

/// An encoded `TaskStatus` without `data`, and copies of the fields that are read for all tasks at
/// once. It is cheap to clone.
#[derive(Clone)]
pub struct PackedStatus {
    bytes: Arc<[u8]>,
    pub state: i32,
    pub timestamp: Option<f64>,
    pub healthy: Option<bool>,
    pub has_unreachable_time: bool,
}

impl PackedStatus {
    /// Drops the status's data, which may be large (Mesos: Master::updateTask).
    pub(crate) fn new(status: &TaskStatus) -> Self {
        if status.data.is_some() {
            return Self::new(&TaskStatus {
                data: None,
                ..status.clone()
            });
        }
        Self {
            bytes: status.to_protobuf().into(),
            state: status.state,
            timestamp: status.timestamp,
            healthy: status.healthy,
            has_unreachable_time: status.unreachable_time.is_some(),
        }
    }

    /// Returns the state, like [`TaskStatus::state`].
    pub fn state(&self) -> TaskState {
        TaskState::try_from(self.state).unwrap_or_default()
    }

    /// Returns the size of the encoding.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn encoding(&self) -> &[u8] {
        &self.bytes
    }

    /// Decodes the complete status.
    pub fn whole(&self) -> TaskStatus {
        TaskStatus::from_protobuf(&*self.bytes).expect("`new` has encoded it")
    }

    /// Decodes only the message, which is fast enough to search all tasks of a large cluster.
    pub fn message(&self) -> String {
        let outline = StatusOutline::decode(&*self.bytes);
        outline.expect("`new` has encoded it").message
    }
}

/// One field of `TaskStatus`. The decoder skips the others.
#[derive(Message)]
struct StatusOutline {
    #[prost(string, tag = "4")]
    message: String,
}

impl fmt::Debug for PackedStatus {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.whole().fmt(formatter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packed_status_round_trips_without_its_data() {
        let status = TaskStatus {
            task_id: "t".into(),
            state: TaskState::TaskFailed.into(),
            message: Some("größe".to_owned()),
            uuid: Some(vec![0, 255].into()),
            healthy: Some(false),
            ..TaskStatus::default()
        };
        let packed = PackedStatus::new(&TaskStatus {
            data: Some("much".into()),
            ..status.clone()
        });
        assert_eq!(packed.whole(), status);
        assert_eq!(packed.state(), TaskState::TaskFailed);
        assert_eq!(packed.message(), "größe");
    }
}
