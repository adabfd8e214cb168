//! Stores the owner of a sandbox in an extended attribute of its directory. A sandbox outlives the
//! agent's memory of its executor, and the attribute disappears with it.

use std::path::Path;

use caprock_model::owner::RunOwner;
use rustix::fs::{XattrFlags, lgetxattr, lsetxattr};

const VALUE_BYTES_MAX: usize = 1024;

/// Only root can change a `trusted` attribute. The tasks of any other agent run as its own user,
/// and can read each other's files anyway.
fn attribute() -> &'static str {
    match rustix::process::geteuid().is_root() {
        true => "trusted.caprock.owner",
        false => "user.caprock.owner",
    }
}

/// Stores the owner if the file system supports that. Otherwise only administrators can read the
/// sandbox once the agent has forgotten the executor.
pub fn write(sandbox: &Path, owner: &RunOwner) {
    let value = owner.to_string();
    if let Err(error) = lsetxattr(sandbox, attribute(), value.as_bytes(), XattrFlags::empty()) {
        tracing::debug!(sandbox = %sandbox.display(), %error, "cannot store a sandbox's owner");
    }
}

/// Returns the owner, unless none was stored.
pub fn read(sandbox: &Path) -> Option<RunOwner> {
    let mut value = [0; VALUE_BYTES_MAX];
    let length = lgetxattr(sandbox, attribute(), &mut value[..]).ok()?;
    RunOwner::parse(str::from_utf8(&value[..length]).ok()?)
}
