//! Keys of the checkpoint store. The encoding preserves the order of the typed keys: one byte for
//! the kind, each ID with 0x00 escaped and a terminator that sorts below every other byte, and
//! big-endian numbers.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use caprock_model::{ContainerId, ExecutorId, FrameworkId, TaskId};

/// The key of one record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// The agent's identity.
    Identity,
    /// The highest term that the agent has accepted.
    Fence,
    /// A framework that has executors here or pending updates.
    Framework(FrameworkId),
    /// The run of an executor.
    Run(FrameworkId, ExecutorId),
    /// A task that is active, or terminal but unacknowledged.
    Task(FrameworkId, TaskId),
    /// One entry of the update stream of a task: a pending update or an acknowledged uuid.
    Update(FrameworkId, TaskId, u64),
    /// A task that is terminal and acknowledged.
    Finished(FrameworkId, TaskId),
    /// A container without an executor that is being destroyed.
    Orphan(ContainerId),
    /// An operation on the agent's resources, by its uuid.
    Operation(Bytes),
    /// The agent's total resources after operations.
    Converted,
    /// The agent is being drained.
    Drain,
}

const END: [u8; 2] = [0x00, 0x01];
const ESCAPED_ZERO: [u8; 2] = [0x00, 0xff];

impl Key {
    /// Encodes the key for the store.
    pub fn encode(&self) -> Bytes {
        // This capacity fits typical IDs without reallocating.
        let mut out = BytesMut::with_capacity(128);
        match self {
            Key::Identity => out.put_u8(0x01),
            Key::Fence => out.put_u8(0x02),
            Key::Framework(framework) => {
                out.put_u8(0x10);
                put_text(&mut out, framework);
            }
            Key::Run(framework, executor) => {
                out.put_u8(0x11);
                put_text(&mut out, framework);
                put_text(&mut out, executor);
            }
            Key::Task(framework, task) => {
                out.put_u8(0x12);
                put_text(&mut out, framework);
                put_text(&mut out, task);
            }
            Key::Update(framework, task, sequence) => {
                out.put_u8(0x13);
                put_text(&mut out, framework);
                put_text(&mut out, task);
                out.put_u64(*sequence);
            }
            Key::Finished(framework, task) => {
                out.put_u8(0x14);
                put_text(&mut out, framework);
                put_text(&mut out, task);
            }
            Key::Orphan(container) => {
                out.put_u8(0x15);
                put_text(&mut out, container);
            }
            Key::Operation(uuid) => {
                out.put_u8(0x20);
                put_bytes(&mut out, uuid);
            }
            Key::Converted => out.put_u8(0x21),
            Key::Drain => out.put_u8(0x22),
        }
        out.freeze()
    }

    /// Decodes a key, or returns `None` if its kind is unknown to this version.
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let from = &mut bytes;
        let key = match from.try_get_u8().ok()? {
            0x01 => Key::Identity,
            0x02 => Key::Fence,
            0x10 => Key::Framework(get_text(from)?.into()),
            0x11 => Key::Run(get_text(from)?.into(), get_text(from)?.into()),
            0x12 => Key::Task(get_text(from)?.into(), get_text(from)?.into()),
            0x13 => {
                let (framework, task) = (get_text(from)?, get_text(from)?);
                Key::Update(framework.into(), task.into(), from.try_get_u64().ok()?)
            }
            0x14 => Key::Finished(get_text(from)?.into(), get_text(from)?.into()),
            0x15 => Key::Orphan(get_text(from)?.into()),
            0x20 => Key::Operation(get_bytes(from)?.into()),
            0x21 => Key::Converted,
            0x22 => Key::Drain,
            _ => return None,
        };
        from.is_empty().then_some(key)
    }
}

fn put_text(out: &mut BytesMut, text: &str) {
    put_bytes(out, text.as_bytes());
}

fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    for &byte in bytes {
        if byte == 0 {
            out.put_slice(&ESCAPED_ZERO);
        } else {
            out.put_u8(byte);
        }
    }
    out.put_slice(&END);
}

fn get_text(from: &mut &[u8]) -> Option<String> {
    String::from_utf8(get_bytes(from)?).ok()
}

fn get_bytes(from: &mut &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    loop {
        let byte = from.try_get_u8().ok()?;
        if byte != 0 {
            bytes.push(byte);
            continue;
        }
        match [0, from.try_get_u8().ok()?] {
            END => return Some(bytes),
            ESCAPED_ZERO => bytes.push(0),
            _ => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn any_key() -> impl Strategy<Value = Key> {
        let id = "[ab\u{0}\u{1}/]{0,3}";
        prop_oneof![
            Just(Key::Identity),
            Just(Key::Fence),
            Just(Key::Converted),
            Just(Key::Drain),
            id.prop_map(|f| Key::Framework(f.into())),
            (id, id).prop_map(|(f, e)| Key::Run(f.into(), e.into())),
            (id, id).prop_map(|(f, t)| Key::Task(f.into(), t.into())),
            (id, id, 0u64..600).prop_map(|(f, t, n)| Key::Update(f.into(), t.into(), n)),
            (id, id).prop_map(|(f, t)| Key::Finished(f.into(), t.into())),
            id.prop_map(|c| Key::Orphan(c.into())),
            proptest::collection::vec(0u8..3, 0..3).prop_map(|b| Key::Operation(b.into())),
        ]
    }

    proptest! {
        #[test]
        fn encoding_preserves_key_order(a in any_key(), b in any_key()) {
            prop_assert_eq!(a.cmp(&b), a.encode().cmp(&b.encode()));
        }

        #[test]
        fn key_round_trips(key in any_key(), bytes in any::<Vec<u8>>()) {
            prop_assert_eq!(Key::decode(&key.encode()), Some(key));
            if let Some(key) = Key::decode(&bytes) {
                prop_assert_eq!(&key.encode()[..], &bytes[..]);
            }
        }
    }
}
