//! What occupies the disk of an agent's work directory: the response of the agent's `GET /disk`.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use crate::owner::RunOwner;

/// A reader gets this many sandboxes and volumes, and the sum of the smaller ones.
const NAMED_MAX: usize = 100;

/// One measurement of a disk. The entries add up to its used space.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskUsage {
    /// The used and the free space, without the blocks that are reserved for root.
    pub total_bytes: u64,
    /// The space that tasks can still use.
    pub free_bytes: u64,
    /// The largest comes first.
    pub entries: Vec<Entry>,
}

/// A sandbox, a volume, or the sum of all files of another kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub kind: Kind,
    pub bytes: u64,
    /// The ID of the task, of its executor, or of the volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The team of a task, unless that is the default team.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
    /// The user of a task, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The role of a volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// The sandbox of a running task, its changes to its image, and its open deleted files.
    Task,
    /// The sandbox of a finished task.
    FinishedTask,
    Volume,
    Images,
    /// The fetcher cache.
    Downloads,
    /// The sandboxes and volumes that the reader may not see.
    Hidden,
    /// The sandboxes and volumes that are too small to be listed.
    Smaller,
    /// All other files on the file system. Kinds from later releases count as these too.
    #[serde(other)]
    Other,
}

impl Entry {
    /// Creates an entry without a name or an owner.
    pub fn new(kind: Kind, bytes: u64) -> Self {
        Self {
            kind,
            bytes,
            name: None,
            team: None,
            user: None,
            role: None,
        }
    }

    /// Returns the owner of a task, if it is known.
    pub fn owner(&self) -> Option<RunOwner> {
        let (team, user) = (self.team.clone(), self.user.clone()?);
        Some(RunOwner { team, user })
    }
}

impl DiskUsage {
    /// Returns what one reader gets. `may_see` is asked about every entry that has a name.
    #[must_use]
    pub fn seen_by(&self, may_see: impl Fn(&Entry) -> bool) -> Self {
        let mut all: Vec<&Entry> = self.entries.iter().filter(|it| it.bytes > 0).collect();
        all.sort_by_key(|it| Reverse(it.bytes));
        let (mut entries, mut sums) = (Vec::new(), Vec::<Entry>::new());
        for entry in all {
            let kind = match entry.name {
                None => entry.kind,
                Some(_) if !may_see(entry) => Kind::Hidden,
                Some(_) if entries.len() == NAMED_MAX => Kind::Smaller,
                Some(_) => {
                    entries.push(entry.clone());
                    continue;
                }
            };
            match sums.iter_mut().find(|sum| sum.kind == kind) {
                Some(sum) => sum.bytes = sum.bytes.saturating_add(entry.bytes),
                None => sums.push(Entry::new(kind, entry.bytes)),
            }
        }
        entries.extend(sums);
        entries.sort_by_key(|it| Reverse(it.bytes));
        Self { entries, ..*self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(team: &str, bytes: u64) -> Entry {
        Entry {
            name: Some(format!("{team}-{bytes}")),
            team: Some(team.to_owned()),
            ..Entry::new(Kind::Task, bytes)
        }
    }

    fn disk(entries: Vec<Entry>) -> DiskUsage {
        DiskUsage {
            total_bytes: 1 << 30,
            free_bytes: 0,
            entries,
        }
    }

    #[test]
    fn entries_that_the_agent_or_the_master_hides_become_one_sum() {
        let images = Entry::new(Kind::Images, 6);
        let all = [task("a", 1), task("b", 4), task("c", 5), images.clone()];
        let at_agent = disk(all.into()).seen_by(|it| it.team.as_deref() != Some("b"));
        let at_master = at_agent.seen_by(|it| it.team.as_deref() != Some("c"));
        let expected = [Entry::new(Kind::Hidden, 9), images, task("a", 1)];
        assert_eq!(at_master.entries, expected);
    }

    #[test]
    fn only_the_largest_are_named_and_no_byte_is_lost() {
        let seen = disk((1..=103).map(|it| task("a", it)).collect()).seen_by(|_| true);
        assert_eq!(seen.entries.len(), NAMED_MAX + 1);
        assert_eq!(seen.entries[0], task("a", 103));
        assert!(seen.entries.contains(&Entry::new(Kind::Smaller, 6)));
    }
}
