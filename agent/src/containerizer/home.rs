//! Completes the login environment of a task with its user's home directory.

use std::path::Path;

use crate::container::account::{self, Account};
use crate::container::view::View;

/// Adds `HOME` if the task sets `LOGNAME`, as jobs do, but no `HOME`. As in Mesos, other tasks
/// have none. The sandbox stands in for a home directory that does not exist for the task.
pub(super) fn add(
    variables: &mut Vec<(String, String)>,
    account: Option<&Account>,
    sandbox: &Path,
    view: Option<&View>,
) {
    let has = |request: &str| variables.iter().any(|(name, _)| name == request);
    if !has("LOGNAME") || has("HOME") {
        return;
    }
    let uid = account.map_or_else(|| rustix::process::geteuid().as_raw(), |user| user.uid);
    let home = account::entry_of(uid).map(|user| user.dir);
    let home = home.filter(|home| home.is_dir() && view.is_none_or(|view| !view.covers(home)));
    let home = home.as_deref().unwrap_or(sandbox).to_string_lossy();
    variables.push(("HOME".to_owned(), home.into_owned()));
}
