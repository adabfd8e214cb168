//! Removes cgroups.

use std::fs;
use std::io;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use rustix::io::Errno;

use crate::cgroup::{self, Cgroup, LEAF};
use crate::files::{errno, is_gone, named};
use crate::kill::KILL_TIMEOUT;

const PAUSE: Duration = Duration::from_millis(5);

impl Cgroup {
    /// Kills all processes, and removes the cgroup and its descendants from all hierarchies.
    /// Idempotent. Fails if the cgroup is still busy after a minute.
    pub fn remove(&self) -> io::Result<()> {
        if self.remove_if_unused()? {
            return Ok(());
        }
        let deadline = Instant::now() + KILL_TIMEOUT;
        loop {
            self.kill()?;
            match self.remove_dirs() {
                // An exiting process can hold its cgroup briefly, and the last one may have created
                // another cgroup.
                Err(error) if is_busy(&error) && Instant::now() < deadline => thread::sleep(PAUSE),
                done => return done,
            }
        }
    }

    /// Handles the usual cases, no child or only an empty leaf, without listing any directory. The
    /// kernel refuses to remove a cgroup that has processes or children.
    fn remove_if_unused(&self) -> io::Result<bool> {
        let removes = |dir: &Path| {
            fs::remove_dir(dir)
                .err()
                .is_none_or(|error| is_gone(&error))
        };
        let mut dirs = self.dirs()?.into_iter();
        Ok(dirs.all(|(_, dir)| removes(&dir) || (removes(&dir.join(LEAF)) && removes(&dir))))
    }

    /// Removes the cgroup and its descendants, which fails if they contain a process.
    pub(crate) fn remove_dirs(&self) -> io::Result<()> {
        for (_, dir) in self.dirs()? {
            for group in cgroup::subtree(&dir)? {
                match fs::remove_dir(&group).map_err(|error| named("remove", &group, error)) {
                    Err(error) if !is_gone(&error) => return Err(error),
                    _ => {}
                }
            }
        }
        Ok(())
    }
}

fn is_busy(error: &io::Error) -> bool {
    matches!(errno(error), Some(Errno::BUSY | Errno::NOTEMPTY))
}
