//! Removes cgroups.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::io::Errno;

use crate::cgroup::{self, Cgroup, LEAF};
use crate::files::{errno, is_gone, named};
use crate::kill::KILL_TIMEOUT;
use crate::share::LAUNCHERS;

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

    /// Removes orphaned children: those without processes, unchanged for `age`, and not accepted by
    /// `is_known`. Returns their number.
    pub fn remove_forgotten(
        &self,
        age: Duration,
        is_known: impl Fn(&str) -> bool,
    ) -> io::Result<usize> {
        let mut names = BTreeSet::new();
        for (_, dir) in self.dirs()? {
            let entries = fs::read_dir(&dir).into_iter().flatten().flatten();
            let directories =
                entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
            names.extend(directories.filter_map(|entry| entry.file_name().into_string().ok()));
        }
        let ours = [LAUNCHERS, LEAF];
        names.retain(|name| !ours.contains(&name.as_str()) && !is_known(name));
        let mut removed = 0;
        for name in names {
            let group = self.child(&name);
            let dirs = group.dirs()?;
            let is_old = dirs.iter().all(|(_, dir)| is_older(dir, age));
            // This is safe against a new process, because only empty cgroups can be removed.
            if is_old && group.processes()?.is_empty() && group.remove_dirs().is_ok() {
                removed += 1;
            }
        }
        Ok(removed)
    }

    /// Handles the usual case, an empty leaf and no other child, without listing any directory. The
    /// kernel refuses to remove a cgroup that has processes or children.
    fn remove_if_unused(&self) -> io::Result<bool> {
        let removes = |dir: &Path| {
            fs::remove_dir(dir)
                .err()
                .is_none_or(|error| is_gone(&error))
        };
        let mut dirs = self.dirs()?.into_iter();
        Ok(dirs.all(|(_, dir)| removes(&dir.join(LEAF)) && removes(&dir)))
    }

    fn remove_dirs(&self) -> io::Result<()> {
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

/// Returns whether a cgroup has been unchanged for `age`. A cgroup that does not exist in this
/// hierarchy counts as old.
fn is_older(dir: &Path, age: Duration) -> bool {
    let Ok(found) = fs::metadata(dir) else {
        return true;
    };
    let changed = UNIX_EPOCH + Duration::from_secs(found.mtime().try_into().unwrap_or(0));
    SystemTime::now()
        .duration_since(changed)
        .is_ok_and(|since| since >= age)
}

fn is_busy(error: &io::Error) -> bool {
    matches!(errno(error), Some(Errno::BUSY | Errno::NOTEMPTY))
}
