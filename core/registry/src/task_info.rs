//! Stores a task's `TaskInfo` as encoded protobuf. The struct takes over 5 kB even when nearly
//! empty, which would dominate the memory of a large cluster, and few readers need it.

use std::fmt;

use bytes::Bytes;
use caprock_proto::Protobuf;
use caprock_proto::mesos::v1::{Labels, TaskInfo};
use prost::Message;

/// The encoded `TaskInfo` with which a task was launched. It is cheap to clone.
#[derive(Clone)]
pub struct PackedTaskInfo {
    /// Two concatenated messages, which protobuf decodes as one: the resources, then all other
    /// fields.
    bytes: Bytes,
    rest_at: usize,
}

impl PackedTaskInfo {
    pub(crate) fn new(mut rest: TaskInfo) -> Self {
        let resources = TaskInfo {
            resources: std::mem::take(&mut rest.resources),
            ..TaskInfo::default()
        };
        let rest_at = resources.protobuf_len();
        let mut bytes = Vec::with_capacity(rest_at + rest.protobuf_len());
        for part in [&resources, &rest] {
            part.write_protobuf(&mut bytes);
        }
        let bytes = bytes.into();
        Self { bytes, rest_at }
    }

    /// Returns the size of the encoding.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the parts that together equal prost's encoding of the complete `TaskInfo`.
    pub(crate) fn encoding(&self) -> [&[u8]; 3] {
        let (resources, rest) = self.bytes.split_at(self.rest_at);
        let (required, others) = split_after_required(rest);
        [required, split_after_required(resources).1, others]
    }

    /// Decodes the complete `TaskInfo`.
    pub fn whole(&self) -> TaskInfo {
        self.unpack(0)
    }

    /// Decodes everything but the resources, which is faster for callers that use
    /// [`Task::resources`](crate::Task::resources).
    pub fn without_resources(&self) -> TaskInfo {
        self.unpack(self.rest_at)
    }

    /// Decodes only the name, which is fast enough to search all tasks of a large cluster.
    pub fn name(&self) -> String {
        self.outline().name
    }

    /// Decodes only the user that the task or its executor names.
    pub fn user(&self) -> Option<String> {
        let outline = self.outline();
        let own = outline.command.and_then(|command| command.user);
        own.or_else(|| outline.executor?.command?.user)
    }

    /// Decodes only the labels.
    pub fn labels(&self) -> Option<Labels> {
        let decoded = TaskLabels::decode(&self.bytes[self.rest_at..]);
        decoded.expect("`new` has encoded it").labels
    }

    fn outline(&self) -> TaskOutline {
        TaskOutline::decode(&self.bytes[self.rest_at..]).expect("`new` has encoded it")
    }

    fn unpack(&self, from: usize) -> TaskInfo {
        TaskInfo::from_protobuf(&self.bytes.slice(from..)).expect("`new` has encoded it")
    }
}

/// Splits an encoded `TaskInfo` after its name, task ID and agent ID. These required fields are
/// always present, each with a key of one byte, and only they precede the resources.
fn split_after_required(encoded: &[u8]) -> (&[u8], &[u8]) {
    let mut rest = encoded;
    for _ in 0..3 {
        rest = &rest[1..];
        let length = prost::decode_length_delimiter(&mut rest).expect("`new` has encoded it");
        rest = &rest[length..];
    }
    encoded.split_at(encoded.len() - rest.len())
}

/// A few fields of `TaskInfo`. The decoder skips the others.
#[derive(Message)]
struct TaskOutline {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, optional, tag = "5")]
    executor: Option<ExecutorOutline>,
    #[prost(message, optional, tag = "7")]
    command: Option<CommandOutline>,
}

#[derive(Message)]
struct TaskLabels {
    #[prost(message, optional, tag = "10")]
    labels: Option<Labels>,
}

#[derive(Message)]
struct ExecutorOutline {
    #[prost(message, optional, tag = "7")]
    command: Option<CommandOutline>,
}

#[derive(Message)]
struct CommandOutline {
    #[prost(string, optional, tag = "5")]
    user: Option<String>,
}

impl fmt::Debug for PackedTaskInfo {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.whole().fmt(formatter)
    }
}

#[cfg(test)]
mod tests {
    use caprock_model::Resources;
    use caprock_proto::mesos::v1::{CommandInfo, ExecutorInfo};

    use super::*;

    #[test]
    fn user_of_the_task_precedes_that_of_its_executor() {
        let command = |user: Option<&str>| CommandInfo {
            user: user.map(str::to_owned),
            ..CommandInfo::default()
        };
        let user = |own, of_executor| {
            let packed = PackedTaskInfo::new(TaskInfo {
                name: "größe".to_owned(),
                command: Some(command(own)),
                executor: Some(ExecutorInfo {
                    command: Some(command(of_executor)),
                    ..ExecutorInfo::default()
                }),
                ..TaskInfo::default()
            });
            assert_eq!(packed.name(), "größe");
            packed.user()
        };
        assert_eq!(user(Some("a"), Some("b")).as_deref(), Some("a"));
        assert_eq!(user(None, Some("b")).as_deref(), Some("b"));
        assert_eq!(user(None, None), None);
    }

    #[test]
    fn packed_task_info_round_trips() {
        let resources = |text| Resources::parse(text, "*").unwrap().to_protos();
        let rest = TaskInfo {
            name: "größe".repeat(30),
            task_id: "t".into(),
            agent_id: "a".into(),
            data: Some(Bytes::from_static(b"\0\xff")),
            command: Some(CommandInfo::default()),
            executor: Some(ExecutorInfo {
                resources: resources("cpus:0.1"),
                ..ExecutorInfo::default()
            }),
            ..TaskInfo::default()
        };
        for text in ["", "cpus:1;mem:64;ports:[1-2,7-9]"] {
            let info = TaskInfo {
                resources: resources(text),
                ..rest.clone()
            };
            let packed = PackedTaskInfo::new(info.clone());
            assert_eq!(packed.whole(), info);
            assert_eq!(packed.encoding().concat(), info.to_protobuf());
            assert_eq!(packed.without_resources(), rest);
        }
    }
}
