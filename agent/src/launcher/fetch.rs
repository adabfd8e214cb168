//! The fetcher process: switches to the task's user, then fetches the task's URIs.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, CWD, access};
use rustix::mount::{MountFlags, MoveMountFlags, OpenTreeFlags, mount, move_mount, open_tree};

use super::error::Error;
use crate::container::account::Account;
use crate::container::sandbox::create_directories;
use crate::fetcher::{self, FetchSpec};

/// Reads the work from stdin, and prints an error to stdout for the agent.
pub(super) fn run() -> Result<(), Error> {
    fetch().inspect_err(|error| println!("{error}"))
}

fn fetch() -> Result<(), Error> {
    let spec = serde_json::from_reader(io::stdin().lock());
    let mut spec: FetchSpec = spec.map_err(|error| Error::io("read the URIs to fetch", error))?;
    if let Some(account) = &spec.account {
        let directories = [Some(&mut spec.directory), spec.cache.as_mut()];
        make_reachable(directories.into_iter().flatten(), account).map_err(|error| {
            Error::io(format!("let user {} reach the sandbox", account.uid), error)
        })?;
        let switched = account.switch_to();
        switched.map_err(|error| Error::io(format!("switch to user {}", account.uid), error))?;
    }
    Ok(fetcher::fetch(&spec)?)
}

/// Lets the user reach directories below one that it may not enter, such as a work directory in
/// `/root`. In a private mount namespace, that ancestor is covered with an empty file system
/// that contains only these directories, so the user gains access to nothing else.
///
/// A file descriptor is not sufficient, because the archive libraries resolve absolute paths.
fn make_reachable<'a>(
    directories: impl Iterator<Item = &'a mut PathBuf>,
    account: &Account,
) -> io::Result<()> {
    let mut hidden = Vec::new();
    let mut barriers = BTreeSet::new();
    for directory in directories {
        *directory = directory.canonicalize()?;
        if let Some(barrier) = barrier(directory, account)? {
            barriers.insert(barrier);
            hidden.push(directory);
        }
    }
    if hidden.is_empty() {
        return Ok(());
    }
    caprock_runtime::unshare_mounts()?;
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_RECURSIVE;
    let clones = hidden
        .iter()
        .map(|path| open_tree(CWD, path.as_path(), flags));
    let clones = clones.collect::<Result<Vec<_>, _>>()?;
    for barrier in barriers {
        mount("tmpfs", barrier, "tmpfs", MountFlags::empty(), c"mode=755")?;
    }
    for (path, clone) in hidden.into_iter().zip(clones) {
        create_directories(path)?;
        move_mount(
            clone,
            "",
            CWD,
            path.as_path(),
            MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH,
        )?;
    }
    Ok(())
}

/// Returns the outermost ancestor that the user may not enter. Credentials are per thread, so a
/// short-lived thread can ask the kernel as that user.
fn barrier(directory: &Path, account: &Account) -> io::Result<Option<PathBuf>> {
    let check = || {
        account.switch_to()?;
        let ancestors = directory.ancestors().skip(1);
        let closed = ancestors.filter(|path| access(*path, Access::EXEC_OK).is_err());
        Ok(closed.last().map(Path::to_path_buf))
    };
    let checked = std::thread::scope(|scope| scope.spawn(check).join());
    checked.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
