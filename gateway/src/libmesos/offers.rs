//! The offers that a driver holds. They become invalid when the stream ends, which the driver does
//! not notice, so the next stream rescinds them, even after a restart.
//!
//! The file has a line `+ID` or `-ID` for each change. It is not synced, because the leader rejects
//! a launch on an offer that was not rescinded.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::PathBuf;

use caprock_proto::mesos::v1::OfferId;

pub(super) const EXTENSION: &str = "offers";
/// The file is compacted when its number of lines exceeds twice the number of offers by this much.
const SLACK: usize = 1_000;

pub(super) struct HeldOffers {
    ids: BTreeSet<String>,
    path: PathBuf,
    lines: usize,
}

impl HeldOffers {
    pub fn load(path: PathBuf) -> Self {
        let text = fs::read_to_string(&path).unwrap_or_else(|error| {
            if error.kind() != ErrorKind::NotFound {
                tracing::warn!(?path, %error, "cannot read a driver's offers to rescind them");
            }
            String::new()
        });
        let mut ids = BTreeSet::new();
        for (sign, id) in text.lines().filter_map(|line| line.split_at_checked(1)) {
            match sign {
                "+" => ids.insert(id.to_owned()),
                _ => ids.remove(id),
            };
        }
        Self {
            ids,
            path,
            lines: text.lines().count(),
        }
    }

    pub fn all(&self) -> Vec<OfferId> {
        self.ids
            .iter()
            .cloned()
            .map(|value| OfferId { value })
            .collect()
    }

    pub fn add<'a>(&mut self, ids: impl Iterator<Item = &'a OfferId>) {
        let new = ids.filter(|id| self.ids.insert(id.value.clone()));
        let lines = new.map(|id| format!("+{}\n", id.value)).collect();
        self.append(lines);
    }

    pub fn remove<'a>(&mut self, ids: impl Iterator<Item = &'a OfferId>) {
        let held = ids.filter(|id| self.ids.remove(&id.value));
        let lines = held.map(|id| format!("-{}\n", id.value)).collect();
        self.append(lines);
    }

    fn append(&mut self, mut lines: Vec<String>) {
        if lines.is_empty() {
            return;
        }
        let compacts = self.lines > 2 * self.ids.len() + SLACK;
        if compacts {
            lines = self.ids.iter().map(|id| format!("+{id}\n")).collect();
            self.lines = 0;
        }
        self.lines += lines.len();
        let file = File::options()
            .create(true)
            .write(true)
            .append(!compacts)
            .truncate(compacts)
            .open(&self.path);
        if let Err(error) = file.and_then(|mut file| file.write_all(lines.concat().as_bytes())) {
            // Writing the driver's record to the same directory has already logged a warning.
            tracing::debug!(path = ?self.path, %error, "cannot store a driver's offers");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_records_held_offers_and_is_compacted() {
        let dir = tempfile::tempdir().unwrap();
        let id = |number: usize| {
            [OfferId {
                value: number.to_string(),
            }]
        };
        let mut held = HeldOffers::load(dir.path().join("f"));
        held.add(id(0).iter());
        for number in 1..3 * SLACK {
            held.add(id(number).iter());
            held.remove(id(number).iter());
        }
        let loaded = HeldOffers::load(dir.path().join("f"));
        assert_eq!(loaded.all(), id(0));
        assert!(loaded.lines < 2 * SLACK);
    }
}
