//! Makes sure that `--store-dir` belongs to this master. It deletes whatever its log does not
//! record, so the directory of another cluster would lose everything. All functions block.
//!
//! The marks are empty directories, which cannot be torn and outlast a cleanup of files.
//! `cluster-ID-epoch-N-member-N` names the last user, and `log-ID` its log. `inherited` says that a
//! master has started without a log since.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::Path;

use parking_lot::Mutex;

use crate::files::OWNER_PREFIX;

const MARK_PREFIX: &str = "cluster-";
const LOG_PREFIX: &str = "log-";
const INHERITED: &str = "inherited";
const FIRST_EPOCH: u64 = 1;

/// Why a master must not use a directory.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DirectoryError {
    #[error("another process uses it: give each master a --store-dir of its own")]
    InUse,
    #[error(
        "it has the workspaces and results of another cluster, which this one would delete. To \
         get that cluster back, run `caprock snapshot restore` with an empty --data-dir. Otherwise \
         move the directory away, or choose another one"
    )]
    Foreign,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The master that uses a directory.
#[derive(Clone, Debug)]
pub(crate) struct User {
    pub cluster: String,
    pub epoch: u64,
    pub member: u64,
    /// The random ID of its data directory.
    pub log: String,
}

/// Notes that a master starts without a log, and may find the files of its predecessor. If it
/// `forms_alone`, those cannot be its own, and the refusal leaves its data directory to a restore.
///
/// # Errors
/// Fails if the master must not start.
pub fn inherit(root: &Path, forms_alone: bool) -> anyhow::Result<()> {
    mark_inherited(root, forms_alone).map_err(|error| unusable(root, error))
}

pub(crate) fn unusable(root: &Path, error: DirectoryError) -> anyhow::Error {
    anyhow::Error::new(error).context(format!("cannot use --store-dir {}", root.display()))
}

fn mark_inherited(root: &Path, forms_alone: bool) -> Result<(), DirectoryError> {
    if !root.is_dir() || !has_chunks(root)? {
        return Ok(());
    }
    let _lock = lock(root)?;
    if forms_alone {
        return Err(DirectoryError::Foreign);
    }
    Ok(create(&root.join(INHERITED))?)
}

/// Creates the directory, and keeps other processes out of it until the result is dropped.
pub(crate) fn lock(root: &Path) -> Result<File, DirectoryError> {
    create(root)?;
    let directory = File::open(root)?;
    match directory.try_lock() {
        Ok(()) => Ok(directory),
        Err(TryLockError::WouldBlock) => Err(DirectoryError::InUse),
        // Some network file systems cannot lock a directory.
        Err(TryLockError::Error(error)) => {
            tracing::warn!(%error, "cannot lock --store-dir; let no other master use it");
            Ok(directory)
        }
    }
}

/// Returns whether a lock is still that of the directory, which may have been replaced.
pub(crate) fn is_locked_by(root: &Path, lock: &File) -> bool {
    let both = root.metadata().ok().zip(lock.metadata().ok());
    both.is_some_and(|(named, open)| (named.dev(), named.ino()) == (open.dev(), open.ino()))
}

/// Marks the directory as that of a master, unless it has the chunks of another cluster.
pub(crate) fn claim(root: &Path, user: &User) -> Result<(), DirectoryError> {
    // The first use of the store and its guard may claim at the same time.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock();
    create(root)?;
    let of_cluster = format!("{MARK_PREFIX}{}-epoch-", user.cluster);
    let own = format!("{of_cluster}{}-member-{}", user.epoch, user.member);
    let marks = names_in(root, MARK_PREFIX)?;
    let marks = Vec::from_iter(marks.iter().filter(|it| it.contains("-member-")));
    let is_inherited = root.join(INHERITED).exists();
    let (logs, own_log) = (
        names_in(root, LOG_PREFIX)?,
        format!("{LOG_PREFIX}{}", user.log),
    );
    // The log may only have been absent for one start, as when its disk was not mounted.
    let has_same_log = logs.contains(&own_log);
    if marks == [&own] && has_same_log && !is_inherited {
        return Ok(());
    }
    // A token for a new cluster gives the same ID to each cluster that it forms. But epochs and
    // the IDs of members only grow, and no member returns under its ID without its log. Version
    // 0.9.0 has left no mark.
    let is_not_older = |mark: &&String| {
        let numbers = mark.strip_prefix(&of_cluster).and_then(epoch_and_member);
        numbers.is_some_and(|it| it >= (user.epoch, user.member))
    };
    let is_formed_again = marks.contains(&&own)
        || user.epoch == FIRST_EPOCH && (marks.is_empty() || marks.iter().any(is_not_older));
    let is_foreign = marks.iter().any(|it| !it.starts_with(&of_cluster))
        || is_inherited && !has_same_log && is_formed_again;
    if is_foreign && has_chunks(root)? {
        return Err(DirectoryError::Foreign);
    }
    if is_inherited {
        fs::remove_dir(root.join(INHERITED))?;
    }
    create(&root.join(&own))?;
    create(&root.join(&own_log))?;
    let others = marks.into_iter().chain(&logs);
    for other in others.filter(|it| **it != own && **it != own_log) {
        fs::remove_dir(root.join(other))?;
    }
    Ok(File::open(root)?.sync_all()?)
}

fn epoch_and_member(mark: &str) -> Option<(u64, u64)> {
    let (epoch, member) = mark.split_once("-member-")?;
    epoch.parse().ok().zip(member.parse().ok())
}

/// Creates a private directory durably, unless it exists.
pub(crate) fn create(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    File::open(path.join(".."))?.sync_all()
}

fn has_chunks(root: &Path) -> io::Result<bool> {
    for owner in names_in(root, OWNER_PREFIX)? {
        match fs::read_dir(root.join(owner)).map(|mut it| it.next()) {
            Ok(Some(_)) => return Ok(true),
            Err(error) if error.kind() != ErrorKind::NotADirectory => return Err(error),
            _ => {}
        }
    }
    Ok(false)
}

fn names_in(root: &Path, prefix: &str) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(root)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        names.extend(name.starts_with(prefix).then_some(name));
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn user(cluster: &str, epoch: u64, member: u64) -> User {
        let cluster = cluster.to_owned();
        User {
            cluster,
            epoch,
            member,
            log: "first".to_owned(),
        }
    }

    /// Returns a directory with a chunk, which this master has used, or else version 0.9.0.
    fn used_by(earlier: Option<&User>) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        if let Some(earlier) = earlier {
            claim(root.path(), earlier).unwrap();
        }
        fs::create_dir(root.path().join("owner-61")).unwrap();
        fs::write(root.path().join("owner-61/chunk"), "data").unwrap();
        root
    }

    #[test]
    fn only_the_cluster_that_has_written_the_chunks_gets_them() {
        let (first, restored, returned) = (user("a", 1, 1), user("a", 2, 1), user("a", 1, 4));
        for (case, earlier, has_log, mut next, is_accepted) in [
            (
                "same token after a restore",
                Some(&restored),
                false,
                user("a", 1, 1),
                false,
            ),
            (
                "same token after a return",
                Some(&returned),
                false,
                user("a", 1, 1),
                false,
            ),
            ("restart", Some(&first), true, user("a", 1, 1), true),
            ("upgrade", None, true, user("a", 1, 1), true),
            ("restore", Some(&first), true, user("a", 2, 1), true),
            (
                "after a restore",
                Some(&first),
                false,
                user("a", 2, 1),
                true,
            ),
            ("0.9.0 after a restore", None, false, user("a", 2, 1), true),
            ("return", Some(&first), false, user("a", 1, 4), true),
            ("wrong flag", Some(&first), true, user("b", 1, 1), false),
            ("new cluster", Some(&first), false, user("b", 1, 2), false),
            ("same token", Some(&first), false, user("a", 1, 1), false),
            (
                "0.9.0 and a new cluster",
                None,
                false,
                user("b", 1, 1),
                false,
            ),
        ] {
            let root = used_by(earlier);
            if !has_log {
                inherit(root.path(), false).unwrap();
                next.log = "second".to_owned();
            }
            // The next start has a log, and must decide the same.
            for _ in 0..2 {
                assert_eq!(claim(root.path(), &next).is_ok(), is_accepted, "{case}");
            }
        }
    }

    #[test]
    fn master_keeps_its_chunks_after_one_start_without_its_log() {
        let root = used_by(Some(&user("a", 1, 1)));
        inherit(root.path(), false).unwrap();
        claim(root.path(), &user("a", 1, 1)).unwrap();
        assert!(!root.path().join(INHERITED).exists());
    }

    #[test]
    fn sole_master_without_a_log_starts_only_without_chunks() {
        let root = used_by(Some(&user("a", 1, 1)));
        assert_matches!(
            mark_inherited(root.path(), true),
            Err(DirectoryError::Foreign)
        );
        claim(root.path(), &user("a", 2, 1)).unwrap();
        fs::remove_file(root.path().join("owner-61/chunk")).unwrap();
        inherit(root.path(), true).unwrap();
        claim(root.path(), &user("b", 1, 1)).unwrap();
    }

    #[test]
    fn second_master_cannot_use_or_mark_a_directory() {
        let root = used_by(None);
        let first = lock(root.path()).unwrap();
        assert!(is_locked_by(root.path(), &first));
        assert_matches!(lock(root.path()), Err(DirectoryError::InUse));
        assert_matches!(
            mark_inherited(root.path(), false),
            Err(DirectoryError::InUse)
        );
    }
}
