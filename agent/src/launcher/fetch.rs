//! The fetcher process: switches to the task's user, then fetches the task's URIs.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use fork::Fork;
use rustix::fs::{Access, Mode, access};
use rustix::mount::{MountFlags, mount};
use rustix::process::{WaitOptions, wait};
use rustix::thread::UnshareFlags;

use super::error::Error;
use crate::container::account::Account;
use crate::container::view;
use crate::fetcher::{self, FetchSpec};

const PROC: &str = "/proc";

/// Reads the work from stdin, and prints an error to stdout for the agent.
pub(super) fn run() -> Result<(), Error> {
    fetch().inspect_err(|error| println!("{error}"))
}

fn fetch() -> Result<(), Error> {
    let spec = serde_json::from_reader(io::stdin().lock());
    let mut spec: FetchSpec = spec.map_err(|error| Error::io("read the URIs to fetch", error))?;
    // A JVM cannot start without `/proc`, so it gets one that shows no other processes.
    let hides_proc = spec.account.is_some() && spec.hidden.contains(&PROC.into());
    if hides_proc && spec.needs_hadoop() {
        continue_in_pid_namespace().map_err(|error| Error::io("create a PID namespace", error))?;
        spec.hidden.retain(|it| it != Path::new(PROC));
    }
    if let Some(account) = &spec.account {
        let directories = [Some(&mut spec.directory), spec.cache.as_mut()];
        make_reachable(directories.into_iter().flatten(), &spec.hidden, account).map_err(
            |error| Error::io(format!("let user {} reach the sandbox", account.uid), error),
        )?;
        let switched = account.switch_to();
        switched.map_err(|error| Error::io(format!("switch to user {}", account.uid), error))?;
    }
    Ok(fetcher::fetch(&spec)?)
}

/// Returns in a child that has its own PID namespace and `/proc`. This process exits with the
/// child's status.
fn continue_in_pid_namespace() -> io::Result<()> {
    view::unshare(UnshareFlags::NEWPID)?;
    if let Fork::Parent(_) = fork::fork()? {
        let status = wait(WaitOptions::empty())?.and_then(|(_, status)| status.exit_status());
        std::process::exit(status.unwrap_or(1));
    }
    caprock_runtime::unshare_mounts()?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    Ok(mount("proc", PROC, "proc", flags, None)?)
}

/// Lets the user reach directories below one that it may not enter, such as a work directory in
/// `/root`. In a private mount namespace, that ancestor is covered with an empty file system
/// that contains only these directories, so the user gains access to nothing else. The
/// directories in `closed` are covered in any case.
///
/// A file descriptor is not sufficient, because the archive libraries resolve absolute paths.
fn make_reachable<'a>(
    directories: impl Iterator<Item = &'a mut PathBuf>,
    closed: &[PathBuf],
    account: &Account,
) -> io::Result<()> {
    let mut hidden = Vec::new();
    let mut barriers = BTreeSet::from_iter(closed.iter().cloned());
    for directory in directories {
        *directory = directory.canonicalize()?;
        barriers.extend(barrier(directory, account)?);
        if barriers.iter().any(|it| directory.starts_with(it)) {
            hidden.push(directory);
        }
    }
    if barriers.is_empty() {
        return Ok(());
    }
    caprock_runtime::unshare_mounts()?;
    rustix::process::umask(Mode::from_raw_mode(0o022));
    let clones = hidden.iter().map(|path| view::detached(path));
    let clones = clones.collect::<Result<Vec<_>, _>>()?;
    for barrier in barriers {
        view::cover(&barrier, "mode=755".into())?;
    }
    let mut shown = clones.iter().zip(hidden);
    shown.try_for_each(|(clone, path)| view::attach(clone, path))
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
