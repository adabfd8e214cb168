//! An agent's disk, modelled as a byte log of batches, each with its length and a checksum. A crash
//! can leave unsynced data partially written, and synced data can be corrupted.

use std::collections::BTreeMap;

use bytes::Bytes;
use caprock_agent_core::{Key, Write};

use crate::rng::Rng;

/// The records of an agent.
#[derive(Debug, Default)]
pub struct Disk {
    /// The merged contents of all synced batches, as they would be after a compaction.
    records: BTreeMap<Bytes, Bytes>,
    /// Batches in the page cache, which survive a crash of the process but not a power loss.
    cached: Vec<u8>,
    /// The batch that is being written.
    tail: Vec<u8>,
    /// Whether that batch must be synced.
    pub needs_sync: bool,
    /// The maximum duration of a sync, in milliseconds.
    pub slow_ms: i64,
    pub full: bool,
}

/// The records that an agent finds at startup.
pub type Records = Vec<(Bytes, Bytes)>;

impl Disk {
    /// Writes a batch; it is not durable before [`Disk::finish`] has synced it.
    pub fn append(&mut self, writes: &[Write]) {
        self.needs_sync |= writes.iter().any(|write| write.outlasts_power);
        let mut payload = Vec::new();
        for write in writes {
            put(&mut payload, &write.key.encode());
            match &write.value {
                None => payload.push(0),
                Some(value) => {
                    payload.push(1);
                    put(&mut payload, value);
                }
            }
        }
        self.tail
            .extend_from_slice(&(payload.len() as u32).to_be_bytes());
        self.tail
            .extend_from_slice(&checksum(&payload).to_be_bytes());
        self.tail.extend_from_slice(&payload);
    }

    /// Completes the write, and returns whether everything is synced.
    pub fn finish(&mut self) -> bool {
        self.cached.append(&mut self.tail);
        if std::mem::take(&mut self.needs_sync) {
            self.sync_cached();
        }
        self.cached.is_empty()
    }

    fn sync_cached(&mut self) {
        let cached = std::mem::take(&mut self.cached);
        self.take(&cached);
    }

    /// Makes the next [`Disk::crash`] affect the page cache too.
    pub fn lose_power(&mut self) {
        self.cached.append(&mut self.tail);
        self.tail = std::mem::take(&mut self.cached);
    }

    /// Simulates a crash: only a prefix of the unfinished write survives, and its end may be
    /// garbage.
    pub fn crash(&mut self, rng: &mut Rng) {
        self.sync_cached();
        self.needs_sync = false;
        let mut tail = std::mem::take(&mut self.tail);
        if !tail.is_empty() {
            tail.truncate(rng.index(tail.len() + 1));
            if rng.chance(30)
                && let Some(last) = tail.last_mut()
            {
                *last ^= 0x55;
            }
        }
        self.take(&tail);
    }

    /// Reads complete batches up to the first incomplete one.
    fn take(&mut self, mut bytes: &[u8]) {
        while let Some((header, rest)) = bytes.split_at_checked(12) {
            let length = u32::from_be_bytes(header[..4].try_into().unwrap_or_default());
            let expected = u64::from_be_bytes(header[4..].try_into().unwrap_or_default());
            let Some((payload, rest)) = rest.split_at_checked(length as usize) else {
                return;
            };
            if checksum(payload) != expected {
                return;
            }
            self.merge(payload);
            bytes = rest;
        }
    }

    fn merge(&mut self, mut payload: &[u8]) {
        while let Some(key) = get(&mut payload) {
            let Some((kind, rest)) = payload.split_first() else {
                return;
            };
            payload = rest;
            if *kind == 0 {
                self.records.remove(&key);
            } else if let Some(value) = get(&mut payload) {
                self.records.insert(key, value);
            }
        }
    }

    /// Flips a bit of a synced record so that no checksum detects it, and returns the record's key.
    pub fn damage(&mut self, rng: &mut Rng) -> Option<Key> {
        self.sync_cached();
        let at = rng.index(self.records.len());
        let (key, value) = self.records.iter_mut().nth(at)?;
        let mut bytes = value.to_vec();
        bytes.truncate(rng.index(bytes.len()));
        // Append a field tag and a length, but not the body that they announce.
        bytes.extend_from_slice(&[0x0a, 0x7f]);
        *value = bytes.into();
        Key::decode(key)
    }

    pub fn wipe(&mut self) {
        self.records.clear();
        self.cached.clear();
        self.tail.clear();
    }

    pub fn records(&self) -> Records {
        let records = self.records.iter();
        records
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect()
    }
}

fn put(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(&(bytes.len() as u32).to_be_bytes());
    out.extend_from_slice(bytes);
}

fn get(from: &mut &[u8]) -> Option<Bytes> {
    let (length, rest) = from.split_at_checked(4)?;
    let length = u32::from_be_bytes(length.try_into().ok()?) as usize;
    let (bytes, rest) = rest.split_at_checked(length)?;
    *from = rest;
    Some(Bytes::copy_from_slice(bytes))
}

/// Computes an FNV-1a checksum.
fn checksum(bytes: &[u8]) -> u64 {
    let mix = |sum: u64, byte: &u8| (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, mix)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fence(value: &'static [u8]) -> Write {
        Write {
            key: Key::Fence,
            value: Some(Bytes::from_static(value)),
            outlasts_power: true,
        }
    }

    #[test]
    fn synced_batches_survive_and_unsynced_ones_are_atomic() {
        let mut seen = std::collections::BTreeSet::new();
        for seed in 0..200 {
            let mut rng = Rng::new(seed, 0);
            let mut disk = Disk::default();
            disk.append(&[fence(b"one")]);
            disk.finish();
            disk.append(&[
                fence(b"two"),
                Write {
                    key: Key::Drain,
                    ..fence(b"too")
                },
            ]);
            disk.crash(&mut rng);
            let records = disk.records();
            seen.insert(
                records
                    .iter()
                    .map(|(_, value)| value.clone())
                    .collect::<Vec<_>>(),
            );
        }
        let whole = vec![Bytes::from_static(b"two"), Bytes::from_static(b"too")];
        let none = vec![Bytes::from_static(b"one")];
        assert_eq!(seen, [none, whole].into());
    }

    #[test]
    fn write_without_a_sync_survives_a_crash_but_not_a_power_loss() {
        for loses_power in [false, true] {
            let survives = |seed| {
                let mut disk = Disk::default();
                disk.append(&[Write {
                    outlasts_power: false,
                    ..fence(b"one")
                }]);
                assert!(!disk.finish());
                if loses_power {
                    disk.lose_power();
                }
                disk.crash(&mut Rng::new(seed, 0));
                !disk.records().is_empty()
            };
            assert_eq!((0..20).all(survives), !loses_power);
        }
    }

    #[test]
    fn a_deleted_record_stays_deleted() {
        let mut disk = Disk::default();
        disk.append(&[fence(b"one")]);
        disk.append(&[Write {
            key: Key::Fence,
            value: None,
            outlasts_power: true,
        }]);
        disk.finish();
        assert_eq!(disk.records(), []);
    }

    #[test]
    fn damage_changes_a_record_into_one_that_cannot_be_read() {
        let mut disk = Disk::default();
        disk.append(&[fence(b"one")]);
        disk.finish();
        assert_eq!(disk.damage(&mut Rng::new(1, 1)), Some(Key::Fence));
        let (_, value) = &disk.records()[0];
        assert!(caprock_agent_core::checkpoint::decode(value).is_err());
    }
}
