//! The members' data directories. Each incarnation of a member has its own: a crash copies the
//! disk's current contents, and the next incarnation starts from the copy.
//!
//! The database keeps unsynced writes in memory, so the copy has the synced data. Depending on the
//! type of crash, the operating system has also flushed some or all of the rest.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use caprock_raft_store::MemberId;
use caprock_raft_store::simulation::database_path;
use tempfile::TempDir;

use crate::rng::Rng;
use crate::world::World;

/// The size of the empty record with which RocksDB starts each log. Losing it is harmless.
const EMPTY_LOG_BYTES: usize = 19;

/// The data that a crash loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// All unsynced writes.
    Unsynced,
    /// The unsynced writes after a random offset.
    Torn,
    /// Nothing, because only the process died.
    Nothing,
    /// Synced data, because a bit of the log is flipped.
    Damaged,
    /// Everything since the image that `Disks::take_image` made.
    RolledBack,
    /// Everything, because the machine was replaced.
    Everything,
}

/// Creates a temporary directory, in memory if the system supports that.
pub fn place() -> io::Result<TempDir> {
    let memory = Path::new("/dev/shm");
    let mut builder = tempfile::Builder::new();
    builder.prefix("caprock-raft-sim-");
    if memory.is_dir() {
        builder.tempdir_in(memory)
    } else {
        builder.tempdir()
    }
}

/// All directories of a run; deleted at its end.
#[derive(Debug)]
pub struct Disks {
    root: TempDir,
    world: World,
    rng: Rng,
}

impl Disks {
    /// Creates the directories under `within`, or else in `place`.
    pub fn new(world: World, within: Option<&Path>) -> io::Result<Self> {
        let root = match within {
            Some(within) => tempfile::tempdir_in(within)?,
            None => place()?,
        };
        let rng = Rng::new(world.plan().seed).fork(4);
        Ok(Self { root, world, rng })
    }

    fn directory(&self, id: MemberId, life: u64) -> PathBuf {
        self.root.path().join(format!("m{id}-{life}"))
    }

    /// Creates an empty disk for a member's first start.
    pub fn create(&self, id: MemberId) -> io::Result<()> {
        let (_, life) = self.world.life(id);
        let directory = self.directory(id, life + 1);
        fs::create_dir_all(&directory)?;
        self.world.begin_life(id, directory);
        Ok(())
    }

    fn image(&self, id: MemberId) -> PathBuf {
        self.root.path().join(format!("image-{id}"))
    }

    /// Copies what a member has synced, as a snapshot of a virtual machine's disk does.
    pub fn take_image(&mut self, id: MemberId) -> io::Result<()> {
        let (directory, _) = self.world.life(id);
        let (from, to) = (database_path(&directory), self.image(id));
        self.copy(id, &from, &to, Loss::Unsynced).map(drop)
    }

    /// Prepares the disk that a crash at this moment leaves, and describes what was lost. Call it
    /// before stopping the process, which flushes its writes on exit.
    pub fn crash(&mut self, id: MemberId, loss: Loss) -> io::Result<String> {
        let (old, life) = self.world.life(id);
        let next = self.directory(id, life + 1);
        fs::create_dir_all(&next)?;
        let text = match loss {
            Loss::Everything => "its disk is lost".to_owned(),
            Loss::RolledBack => {
                self.copy(id, &self.image(id), &database_path(&next), Loss::Unsynced)?;
                "its disk is rolled back".to_owned()
            }
            _ if !database_path(&old).exists() => "it had nothing yet".to_owned(),
            _ => self.copy(id, &database_path(&old), &database_path(&next), loss)?,
        };
        self.world.begin_life(id, next);
        Ok(text)
    }

    fn copy(&mut self, id: MemberId, from: &Path, to: &Path, loss: Loss) -> io::Result<String> {
        fs::create_dir_all(to)?;
        let mut names = Vec::new();
        for entry in fs::read_dir(from)? {
            names.push(entry?.file_name());
        }
        names.sort();
        for name in &names {
            fs::copy(from.join(name), to.join(name))?;
        }
        match loss {
            Loss::Unsynced => return Ok("unsynced writes are lost".to_owned()),
            Loss::Damaged => return self.damage(to, &names),
            Loss::Torn | Loss::Nothing | Loss::RolledBack | Loss::Everything => {}
        }
        if let Some(disk) = self.world.disk(id) {
            disk.write_back()?;
        }
        let mut kept = 0;
        let mut rest = 0;
        for name in names.iter().filter(|name| is_write_ahead_log(name)) {
            let before = fs::metadata(to.join(name))?.len();
            let more = fs::metadata(from.join(name))?.len().saturating_sub(before);
            let keep = match loss {
                Loss::Torn => self.rng.between(0, more),
                _ => more,
            };
            append(&from.join(name), &to.join(name), before, keep)?;
            kept += keep;
            rest += more;
        }
        Ok(format!("{kept} of {rest} unsynced bytes are kept"))
    }

    /// Flips a bit in the first half of the newest log, which makes the rest unreadable.
    fn damage(&mut self, directory: &Path, names: &[OsString]) -> io::Result<String> {
        let newest = names.iter().rfind(|name| is_write_ahead_log(name));
        let path = newest.map(|name| directory.join(name));
        let mut bytes = path.as_ref().map_or(Ok(Vec::new()), fs::read)?;
        if bytes.len() <= EMPTY_LOG_BYTES {
            bytes.clear();
        }
        let place = self.rng.between(0, bytes.len() as u64 / 2);
        let damaged = usize::try_from(place).ok().and_then(|at| bytes.get_mut(at));
        let (Some(path), Some(byte)) = (path, damaged) else {
            fs::remove_dir_all(directory)?;
            return Ok("its disk is lost".to_owned());
        };
        *byte ^= 1 << self.rng.between(0, 7);
        fs::write(path, bytes)?;
        Ok(format!("its log is damaged at byte {place}"))
    }

    /// Deletes the directories of previous incarnations.
    pub fn clean(&self, id: MemberId) -> io::Result<()> {
        let (_, life) = self.world.life(id);
        let old = self.directory(id, life.saturating_sub(1));
        if old.exists() {
            fs::remove_dir_all(old)?;
        }
        Ok(())
    }
}

fn is_write_ahead_log(name: &OsStr) -> bool {
    name.to_str().is_some_and(|name| name.ends_with(".log"))
}

fn append(from: &Path, to: &Path, start: u64, count: u64) -> io::Result<()> {
    let mut bytes = Vec::new();
    fs::File::open(from)?
        .take(start + count)
        .read_to_end(&mut bytes)?;
    let start = usize::try_from(start).map_err(io::Error::other)?;
    let mut target = fs::OpenOptions::new().append(true).open(to)?;
    target.write_all(bytes.get(start..).unwrap_or_default())
}
