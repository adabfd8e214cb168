//! Encodes the record of a task without decoding its packed info and statuses, which would be most
//! of the cost of a snapshot or a digest.
//!
//! The result must equal prost's encoding of the whole record, with the fields in the order of
//! their numbers, because members of different versions compare digests.

use caprock_proto::Protobuf;
use caprock_proto::caprock::registry::TaskRecord;
use caprock_proto::mesos::v1::TaskState;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};

use crate::Task;

/// The numbers of the packed fields of `TaskRecord`.
const INFO: u32 = 1;
const STATUSES: u32 = 5;

/// The list that holds a task, with the number of its field in `SnapshotChunk`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TaskList {
    Live = 4,
    Completed = 7,
    Unreachable = 8,
}

/// Returns the task's chunk with its length prefix.
pub(super) fn encode(task: &Task, list: TaskList) -> Vec<u8> {
    let info = task.info.encoding();
    let before_statuses = TaskRecord {
        framework_id: task.framework_id.to_string(),
        state: task.state.into(),
        latest_state: task.latest_state.into(),
        ..TaskRecord::default()
    };
    // All fields are listed, so that a new one cannot be forgotten. Defaults are not encoded.
    let after_statuses = TaskRecord {
        info: None,
        framework_id: String::new(),
        state: TaskState::default().into(),
        latest_state: TaskState::default().into(),
        statuses: Vec::new(),
        status_uuid: task.status_uuid.clone(),
        launch_index: task.launch_index,
        launched_ms: task.launched_at.0,
        kill_requested: task.kill.is_some(),
        kill_policy: task.kill.as_ref().and_then(|kill| kill.policy),
        group: task.group,
        unreachable: list == TaskList::Unreachable,
        executor_id: task.executor_id.to_string(),
        kill_requested_by: task.killer().map(str::to_owned),
    };
    let info_len = info.iter().map(|part| part.len()).sum();
    let statuses = task
        .statuses
        .iter()
        .map(|it| field_len(STATUSES, it.size()));
    let record_len = field_len(INFO, info_len)
        + before_statuses.protobuf_len()
        + statuses.sum::<usize>()
        + after_statuses.protobuf_len();
    let chunk_len = field_len(list as u32, record_len);

    let mut out = Vec::with_capacity(prost::length_delimiter_len(chunk_len) + chunk_len);
    encode_varint(chunk_len as u64, &mut out);
    begin_field(list as u32, record_len, &mut out);
    begin_field(INFO, info_len, &mut out);
    for part in info {
        out.extend_from_slice(part);
    }
    before_statuses.write_protobuf(&mut out);
    for status in &task.statuses {
        begin_field(STATUSES, status.size(), &mut out);
        out.extend_from_slice(status.encoding());
    }
    after_statuses.write_protobuf(&mut out);
    out
}

fn field_len(number: u32, value_len: usize) -> usize {
    key_len(number) + encoded_len_varint(value_len as u64) + value_len
}

fn begin_field(number: u32, value_len: usize, out: &mut Vec<u8>) {
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint(value_len as u64, out);
}
