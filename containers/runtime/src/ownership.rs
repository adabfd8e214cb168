//! Changes the owner of the sandbox and of persistent volumes to the image's user. The agent cannot
//! do this, because the user is only known once the image's `/etc/passwd` is mounted.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, Dir, FileType, Gid, Mode, OFlags, ResolveFlags, Uid, chownat, fchown, openat2, statat,
};

use crate::container::{Account, Mount, Ownership};
use crate::error::Error;

/// Changes the owner of the writable mounts, except for root, which can use the files as they are.
pub fn apply(mounts: &[Mount], account: &Account) -> Result<(), Error> {
    if account.uid == 0 {
        return Ok(());
    }
    let (uid, gid) = (Uid::from_raw(account.uid), Gid::from_raw(account.gid));
    for mount in mounts.iter().filter(|mount| !mount.read_only) {
        let source = &mount.source;
        let changed = match mount.ownership {
            Ownership::Unchanged => Ok(()),
            Ownership::Directory => {
                std::os::unix::fs::lchown(source, Some(account.uid), Some(account.gid))
            }
            Ownership::Recursive => chown_tree(source, uid, gid),
        };
        changed.map_err(|error| {
            let (source, uid) = (source.display(), account.uid);
            Error::io(format!("change the owner of {source} to user {uid}"), error)
        })?;
    }
    Ok(())
}

/// Changes the owner of a tree without following symbolic links, because an archive may have put
/// one anywhere in it.
fn chown_tree(root: &Path, uid: Uid, gid: Gid) -> io::Result<()> {
    let root = File::open(root)?;
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    let mut pending = vec![PathBuf::from(".")];
    while let Some(path) = pending.pop() {
        let directory = openat2(&root, &path, flags, Mode::empty(), resolve)?;
        fchown(&directory, Some(uid), Some(gid))?;
        for entry in Dir::read_from(&directory)? {
            let entry = entry?;
            let name = entry.file_name();
            if name == c"." || name == c".." {
                continue;
            }
            let stat = statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW)?;
            if FileType::from_raw_mode(stat.st_mode) == FileType::Directory {
                pending.push(path.join(OsStr::from_bytes(name.to_bytes())));
            } else if stat.st_nlink == 1 {
                // A file with several hard links may also have a name outside the tree.
                chownat(
                    &directory,
                    name,
                    Some(uid),
                    Some(gid),
                    AtFlags::SYMLINK_NOFOLLOW,
                )?;
            }
        }
    }
    Ok(())
}
