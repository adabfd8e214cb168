//! Reports the files of run directories that exist but cannot be read. The agent continues without
//! such a file, so that one container cannot keep it from managing the others.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

/// The paths that were reported. Some are polled every few milliseconds, which would flood the log.
static REPORTED: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
const REPORTED_MAX: usize = 10_000;

/// Returns what was read from a path. Logs any error other than that the path does not exist.
pub(super) fn ok_or_report<T>(path: &Path, read: io::Result<T>) -> Option<T> {
    if let Err(error) = &read
        && error.kind() != io::ErrorKind::NotFound
        && is_first_report(path)
    {
        let path = path.display();
        tracing::warn!(%path, %error, "cannot read a container's record; continuing without it");
    }
    read.ok()
}

fn is_first_report(path: &Path) -> bool {
    let mut reported = REPORTED.lock();
    if reported.len() >= REPORTED_MAX {
        reported.clear();
    }
    reported.insert(path.to_owned())
}

#[cfg(test)]
mod tests {
    use super::super::*;
    use super::REPORTED;

    /// Calls every reader after `prepare` has made each file, and returns the files that were
    /// reported and those that were not.
    fn read_all(prepare: fn(&Path)) -> (Vec<&'static str>, Vec<&'static str>) {
        let names = [
            BELOW, COMMAND, ENDED, ENGINE, GRACE, GROUP, LIMITATION, PROCESSES, SANDBOX, SPEC,
            STATUS,
        ];
        let temporary = tempfile::tempdir().unwrap();
        let run = RunDir::of_spec(&temporary.path().join(SPEC));
        for name in names {
            prepare(&run.path.join(name));
        }
        assert!(run.names_below().is_empty());
        assert!(run.command().is_none() && run.processes().is_none());
        assert!(run.engine().is_none() && run.group().is_none());
        assert!(run.limitation().is_none() && !run.has_terminated());
        assert_eq!(run.grace().is_some(), run.directory().is_some());
        let reported = REPORTED.lock();
        let is_reported = |name: &&str| reported.contains(&run.path.join(name));
        names.into_iter().partition(is_reported)
    }

    #[test]
    fn missing_records_are_not_reported() {
        let (reported, _) = read_all(|_| {});
        assert!(reported.is_empty(), "{reported:?}");
    }

    #[test]
    fn unreadable_records_are_reported() {
        // Even root cannot read a link to itself.
        let (_, silent) = read_all(|path| std::os::unix::fs::symlink(path, path).unwrap());
        assert!(silent.is_empty(), "{silent:?}");
    }

    #[test]
    fn malformed_records_are_reported() {
        let (_, silent) = read_all(|path| fs::write(path, "{").unwrap());
        assert_eq!(silent, [GRACE, SANDBOX], "only these may hold any text");
    }
}
