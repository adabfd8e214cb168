//! Chooses the home directory of a task that does not set `HOME`.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::time::{Duration, Instant};

use caprock_proto::mesos::v1::container_info::Type;
use caprock_runtime::Login;
use parking_lot::Mutex;

use super::container_config::ContainerConfig;
use super::settings::Settings;
use super::supported;
use crate::container::account;
use crate::container::view::View;

/// How long a launch waits for the file server of a home directory.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The lookups that have timed out. They cannot be cancelled, so each is repeated only after it
/// has returned.
static BLOCKED: Mutex<BTreeMap<PathBuf, Receiver<bool>>> = Mutex::new(BTreeMap::new());

/// For how long a home directory that was found counts as present. Each lookup needs a thread,
/// which is a noticeable part of a short command.
const FOUND_LIFETIME: Duration = Duration::from_secs(1);
/// The home directory that was found last, and when.
static FOUND: Mutex<Option<(PathBuf, Instant)>> = Mutex::new(None);

/// Where `HOME` comes from.
#[derive(Debug, Clone, Default)]
pub(super) enum Home {
    /// As in Mesos and Docker.
    #[default]
    Unchanged,
    Directory(PathBuf),
    /// The image decides, if the user can write to the directory that it names.
    OfImage(Login),
}

impl Home {
    /// Without an image, only a task that sets `LOGNAME` gets a home, as jobs do. The sandbox
    /// stands in for a directory that does not exist for the task.
    pub fn of(settings: &Settings, config: &ContainerConfig, view: Option<&View>) -> Self {
        let uid = config.account.as_ref().map(|it| it.uid);
        let is_docker = config.info.r#type() == Type::Docker;
        if is_docker && !config.has_job_defaults() {
            return Self::Unchanged;
        }
        if supported::has_image(&config.info) {
            let entry = uid.filter(|_| !is_docker).and_then(account::entry_of);
            return Self::OfImage(Login {
                name: entry.map(|it| it.name),
                spare_home: settings.tools.allowed.defaults.sandbox_directory.clone(),
                keeps_home: is_docker,
            });
        }
        if !has(&config.environment, "LOGNAME") || has(&config.environment, "HOME") {
            return Self::Unchanged;
        }
        let uid = uid.unwrap_or_else(|| rustix::process::geteuid().as_raw());
        let home = account::entry_of(uid).map(|user| user.dir);
        let home = home.filter(|home| view.is_none_or(|it| !it.covers(home)));
        let home = home.filter(|home| is_usable(home, config.account.is_some()));
        Self::Directory(home.unwrap_or_else(|| config.sandbox.path.clone()))
    }

    /// Completes the task's variables, whose templates must be filled in.
    pub fn add_to(&self, variables: &mut Vec<(String, String)>) {
        if let (Self::Directory(home), false) = (self, has(variables, "HOME")) {
            variables.push(("HOME".to_owned(), home.to_string_lossy().into_owned()));
        }
    }

    /// Returns how an OCI container with these variables completes its image.
    pub fn login(&self, variables: &[(String, String)]) -> Option<Login> {
        let Self::OfImage(login) = self else {
            return None;
        };
        Some(Login {
            keeps_home: login.keeps_home || has(variables, "HOME"),
            ..login.clone()
        })
    }
}

/// Asks [`may_exist`], unless it has just agreed. A file server that is down counts as agreement.
fn is_usable(home: &Path, is_other_user: bool) -> bool {
    let found = || FOUND.lock();
    let is_recent = |(path, at): &(PathBuf, Instant)| path == home && at.elapsed() < FOUND_LIFETIME;
    if found().as_ref().is_some_and(is_recent) {
        return true;
    }
    let lookup = move |path: &Path| may_exist(path, is_other_user);
    let is_usable = within(LOOKUP_TIMEOUT, home, lookup).unwrap_or(true);
    *found() = is_usable.then(|| (home.to_owned(), Instant::now()));
    is_usable
}

/// Returns false only if a task certainly cannot use the directory.
fn may_exist(home: &Path, is_other_user: bool) -> bool {
    match home.metadata().map_err(|error| error.kind()) {
        Ok(found) => found.is_dir(),
        Err(ErrorKind::NotFound | ErrorKind::NotADirectory) => false,
        // NFS with root squashing or Kerberos denies root what it allows the user.
        Err(ErrorKind::PermissionDenied) => is_other_user,
        Err(_) => true,
    }
}

/// Runs a lookup that blocks while a file server is down. Returns `None` if it takes too long.
fn within(
    timeout: Duration,
    home: &Path,
    lookup: impl FnOnce(&Path) -> bool + Send + 'static,
) -> Option<bool> {
    let blocked = || BLOCKED.lock();
    blocked().retain(|_, result| result.try_recv() == Err(TryRecvError::Empty));
    if blocked().contains_key(home) {
        return None;
    }
    let ((sender, result), path) = (mpsc::channel(), home.to_owned());
    if let Err(error) = std::thread::Builder::new().spawn(move || sender.send(lookup(&path))) {
        tracing::warn!(%error, path = %home.display(), "cannot look up a home directory");
        return None;
    }
    let found = result.recv_timeout(timeout).ok();
    if found.is_none() {
        tracing::warn!(path = %home.display(), "the lookup of a home directory timed out");
        blocked().insert(home.to_owned(), result);
    }
    found
}

fn has(variables: &[(String, String)], wanted: &str) -> bool {
    variables.iter().any(|(name, _)| name == wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_directory_or_a_file_is_no_home() {
        assert!(may_exist(Path::new("/"), true));
        for path in ["", "/proc/missing", "/dev/null", "/dev/null/home"] {
            assert!(!may_exist(Path::new(path), true), "{path}");
        }
    }

    #[test]
    fn home_that_was_missing_is_found_as_soon_as_it_exists() {
        let dir = tempfile::tempdir().unwrap();
        let home = dir.path().join("home");
        assert!(is_usable(dir.path(), true) && !is_usable(&home, true));
        std::fs::create_dir(&home).unwrap();
        assert!(is_usable(&home, true));
    }

    #[test]
    fn blocked_lookup_is_not_repeated_and_delays_no_other_directory() {
        let (_server, response) = mpsc::channel::<()>();
        let (home, long) = (Path::new("/blocked"), Duration::from_secs(600));
        let blocks = move |_: &Path| response.recv().is_ok();
        assert_eq!(within(Duration::ZERO, home, blocks), None);
        assert_eq!(within(long, home, |_| false), None);
        assert_eq!(within(long, Path::new("/other"), |_| false), Some(false));
    }
}
