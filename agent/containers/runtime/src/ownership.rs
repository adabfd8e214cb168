//! Changes the owner of the sandbox and of persistent volumes to the image's user. The agent cannot
//! do this, because the user is only known once the image's `/etc/passwd` is mounted.

use std::io;

use crate::container::{Account, Mount, Ownership};
use crate::error::Error;

/// Changes the owner of the writable mounts, except for root, which can use the files as they are.
pub fn apply(mounts: &[Mount], account: &Account) -> Result<(), Error> {
    if account.uid == 0 {
        return Ok(());
    }
    for mount in mounts.iter().filter(|mount| !mount.read_only) {
        let source = &mount.source;
        let changed = match mount.ownership {
            Ownership::Unchanged => Ok(()),
            Ownership::Directory => {
                std::os::unix::fs::lchown(source, Some(account.uid), Some(account.gid))
            }
            Ownership::Recursive => {
                caprock_process::tree::change_owner(source, account.uid, account.gid)
                    .map_err(io::Error::from)
            }
        };
        changed.map_err(|error| {
            let (source, uid) = (source.display(), account.uid);
            Error::io(format!("change the owner of {source} to user {uid}"), error)
        })?;
    }
    Ok(())
}
