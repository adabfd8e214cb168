//! Moves extracted files into place, replacing those with the same name.

use std::fs::{self, DirEntry, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// Moves everything in `from` into `to`, on the same file system. Existing directories are merged,
/// unless a link leads outside `to`.
pub fn merge(from: &Path, to: &Path) -> io::Result<()> {
    merge_below(from, to, &to.canonicalize()?)
}

fn merge_below(from: &Path, to: &Path, root: &Path) -> io::Result<()> {
    let entries: Vec<DirEntry> = fs::read_dir(from)?.collect::<Result<_, _>>()?;
    for entry in entries {
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        if !entry.file_type()?.is_dir() {
            fs::rename(&source, &target).map_err(|error| {
                let text = format!("cannot replace {}: {error}", target.display());
                io::Error::new(error.kind(), text)
            })?;
        } else if is_dir(&target, root)? {
            writable(&source, &source, || {
                writable(&target, &target, || merge_below(&source, &target, root))
            })?;
            fs::remove_dir(&source)?;
        } else {
            writable(&source, &target, || fs::rename(&source, &target))?;
        }
    }
    Ok(())
}

/// Returns whether a directory exists at the target. Anything else with that name is removed.
fn is_dir(target: &Path, root: &Path) -> io::Result<bool> {
    match target.metadata() {
        Ok(found) if found.is_dir() => {
            if target.canonicalize()?.starts_with(root) {
                return Ok(true);
            }
            let text = format!("{} leads out of the sandbox", target.display());
            Err(io::Error::other(text))
        }
        _ => match fs::remove_file(target) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(false),
        },
    }
}

/// Makes a directory writable while `work` runs, because moving or changing it needs that. `after`
/// is its path once `work` is done.
fn writable(before: &Path, after: &Path, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let mode = before.metadata()?.permissions().mode();
    if mode & 0o700 == 0o700 {
        return work();
    }
    fs::set_permissions(before, Permissions::from_mode(mode | 0o700))?;
    work()?;
    fs::set_permissions(after, Permissions::from_mode(mode))
}
