//! Completes the login environment of a task with its user's home directory.

use std::path::Path;

use crate::container::account::Account;

/// Adds `HOME` if the task sets `LOGNAME`, as jobs do, but no `HOME`. As in Mesos, other tasks
/// have none. The sandbox stands in for a home directory that does not exist.
pub(super) fn add(
    variables: &mut Vec<(String, String)>,
    account: Option<&Account>,
    sandbox: &Path,
) {
    let has = |request: &str| variables.iter().any(|(name, _)| name == request);
    if !has("LOGNAME") || has("HOME") {
        return;
    }
    let uid = account.map_or_else(|| rustix::process::geteuid().as_raw(), |user| user.uid);
    // Minimal systems have no user database.
    let passwd = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let home = home_of(&passwd, uid).filter(|home| home.is_dir());
    let home = home.unwrap_or(sandbox).to_string_lossy().into_owned();
    variables.push(("HOME".to_owned(), home));
}

fn home_of(passwd: &str, uid: u32) -> Option<&Path> {
    let uid = uid.to_string();
    let mut lines = passwd.lines();
    let line = lines.find(|line| line.split(':').nth(2) == Some(uid.as_str()))?;
    line.split(':').nth(5).map(Path::new)
}
