//! Remembers the sandboxes that were deleted last, so that a reader of a log learns why it is gone.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::{fs, io};

use caprock_model::ContainerId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// The number of sandboxes that are remembered for each cause.
const REMEMBERED: usize = 1000;

/// Why a sandbox was deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Cause {
    Age,
    Headroom,
    Pressure,
}

/// A deleted sandbox.
#[derive(Debug, PartialEq, Eq)]
pub struct Deletion {
    pub container: ContainerId,
    pub explanation: &'static str,
}

type Sandboxes = BTreeMap<Cause, VecDeque<PathBuf>>;

#[derive(Debug)]
pub(super) struct Deletions {
    file: PathBuf,
    sandboxes: Mutex<Sandboxes>,
}

impl Deletions {
    pub fn open(work_dir: &Path) -> Self {
        let file = work_dir.join("deleted-sandboxes.json");
        // The file is missing before the first deletion, and a power failure may truncate it.
        let stored = fs::read(&file).ok();
        let stored = stored.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let sandboxes = Mutex::new(stored.unwrap_or_default());
        Self { file, sandboxes }
    }

    /// Returns whether the deletion is new. A repeated attempt keeps the cause of the first.
    pub fn add(&self, sandbox: PathBuf, cause: Cause) -> bool {
        let mut all = self.sandboxes.lock();
        let is_new = !all.values().any(|sandboxes| sandboxes.contains(&sandbox));
        if is_new {
            let sandboxes = all.entry(cause).or_default();
            sandboxes.push_front(sandbox);
            sandboxes.truncate(REMEMBERED);
        }
        is_new
    }

    /// Writes the list for the next agent.
    pub fn save(&self) -> io::Result<()> {
        let bytes = serde_json::to_vec(&*self.sandboxes.lock())?;
        fs::write(&self.file, bytes)
    }

    pub fn find(&self, sandbox: &Path) -> Option<Deletion> {
        let runs = sandbox.parent().filter(|_| sandbox.ends_with("latest"));
        let is_it = |it: &&PathBuf| *it == sandbox || it.parent() == runs;
        self.sandboxes.lock().iter().find_map(|(cause, sandboxes)| {
            let name = sandboxes.iter().find(is_it)?.file_name()?;
            let explanation = match cause {
                Cause::Age => "the agent deleted its sandbox when --gc-delay had passed",
                Cause::Headroom => {
                    "the agent deleted its sandbox early, because the disk had less free space \
                     than --gc-disk-headroom"
                }
                Cause::Pressure => {
                    "the agent deleted its sandbox early, because the disk was too full to start \
                     tasks"
                }
            };
            Some(Deletion {
                container: ContainerId::from(name.to_str()?),
                explanation,
            })
        })
    }
}
