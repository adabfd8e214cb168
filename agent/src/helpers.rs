//! The processes that work for the agent and have no launcher: fetchers, checks, sessions and
//! network plugins. They outlive an agent that is killed, and would continue after the next agent
//! has cleaned up behind them. So each is recorded in `helpers/`, and the next agent kills it.
//!
//! A helper also runs if it cannot be recorded, because a failing disk must not fail the checks of
//! healthy tasks.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use caprock_networks::{PluginTracker, Tracking};
use tokio::sync::{mpsc, oneshot};

use crate::container::command_tree::{CommandTree, Reach};
use crate::processes::Identity;

/// How long a helper waits for its record.
const RECORD_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
enum Change {
    Write(u64, CommandTree, oneshot::Sender<()>),
    Remove(u64),
}

/// A handle to the thread that keeps the records.
#[derive(Debug, Clone)]
pub struct Helpers {
    changes: mpsc::UnboundedSender<Change>,
    /// Whether the thread is blocked on the disk, so that waiting for it is pointless.
    is_stuck: Arc<AtomicBool>,
}

/// The record of a helper. It stays unless it is removed, because the agent may be exiting.
#[derive(Debug)]
pub struct Record {
    number: u64,
    changes: mpsc::UnboundedSender<Change>,
}

impl Record {
    /// Removes the record of a helper that has exited or was killed.
    pub fn remove(&self) {
        // The thread runs for as long as a sender exists.
        let _ = self.changes.send(Change::Remove(self.number));
    }
}

/// Removes the record of a child process that is killed when it is dropped.
#[derive(Debug)]
pub struct Guard(Record);

impl Drop for Guard {
    fn drop(&mut self) {
        self.0.remove();
    }
}

impl Helpers {
    /// Kills the helpers of a previous agent, waits until they have exited, and starts the thread.
    pub fn start(work_dir: &Path) -> io::Result<Self> {
        let dir = work_dir.join("helpers");
        if let Err(error) = kill_leftovers(&dir) {
            tracing::warn!(%error, "cannot kill the helper processes of the previous agent");
        }
        let (changes, received) = mpsc::unbounded_channel();
        let is_stuck = Arc::new(AtomicBool::new(false));
        let stuck = Arc::clone(&is_stuck);
        let thread = std::thread::Builder::new().name("helpers".into());
        thread.spawn(move || keep_records(&dir, received, &stuck))?;
        Ok(Self { changes, is_stuck })
    }

    /// Records a helper. The future completes when the record is written.
    pub fn record(&self, tree: CommandTree) -> (Record, impl Future<Output = ()> + use<>) {
        static LAST: AtomicU64 = AtomicU64::new(0);
        let number = LAST.fetch_add(1, Ordering::Relaxed);
        let (done, written) = oneshot::channel();
        // The thread runs for as long as a sender exists.
        let _ = self.changes.send(Change::Write(number, tree, done));
        let is_stuck = Arc::clone(&self.is_stuck);
        let written = async move {
            if !is_stuck.load(Ordering::Relaxed) {
                let is_late = tokio::time::timeout(RECORD_TIMEOUT, written).await.is_err();
                is_stuck.fetch_or(is_late, Ordering::Relaxed);
            }
        };
        let changes = self.changes.clone();
        (Record { number, changes }, written)
    }

    /// Records a child that leads a process group.
    pub async fn guard(&self, leader: Identity) -> Guard {
        let (record, written) = self.record(CommandTree::new(leader, Reach::Group));
        let guard = Guard(record);
        written.await;
        guard
    }
}

impl PluginTracker for Helpers {
    fn track(&self, pid: u32) -> Tracking {
        let (this, leader) = (self.clone(), Identity::of(pid));
        Box::pin(async move {
            let guard: Box<dyn Send> = match leader {
                Ok(leader) => Box::new(this.guard(leader).await),
                Err(error) => {
                    tracing::warn!(%error, "cannot record a helper process");
                    Box::new(())
                }
            };
            guard
        })
    }
}

fn keep_records(dir: &Path, mut changes: mpsc::UnboundedReceiver<Change>, is_stuck: &AtomicBool) {
    let mut has_failed = false;
    while let Some(change) = changes.blocking_recv() {
        let result = match &change {
            Change::Write(number, tree, _) => write(dir, *number, tree),
            Change::Remove(number) => match fs::remove_file(dir.join(number.to_string())) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                removed => removed,
            },
        };
        is_stuck.store(false, Ordering::Relaxed);
        if let (Err(error), false) = (&result, has_failed) {
            tracing::warn!(%error, "cannot record helper processes");
        }
        has_failed = result.is_err();
        if let Change::Write(.., done) = change {
            // The helper may have stopped waiting.
            let _ = done.send(());
        }
    }
}

fn write(dir: &Path, number: u64, tree: &CommandTree) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    fs::write(dir.join(number.to_string()), serde_json::to_vec(tree)?)
}

fn kill_leftovers(dir: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other?,
    };
    let paths: Vec<PathBuf> = entries
        .map(|it| Ok(it?.path()))
        .collect::<io::Result<_>>()?;
    for path in paths {
        // A record is truncated if the agent was killed while it wrote it.
        if let Ok(tree) = serde_json::from_slice::<CommandTree>(&fs::read(&path)?) {
            tree.kill_recorded();
        }
        fs::remove_file(path)?;
    }
    Ok(())
}
