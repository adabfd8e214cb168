//! Registry logins that a task fetches into its sandbox, as Marathon does it with an archive that
//! contains `.docker/config.json`.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;

const FILES: [&str; 2] = [".docker/config.json", ".dockercfg"];
const MAX_BYTES: u64 = 1 << 20;

/// Reads the login without following symbolic links, which could lead to another user's logins.
pub(super) fn read(sandbox: &Path) -> io::Result<Option<Vec<u8>>> {
    let sandbox = File::open(sandbox)?;
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    for name in FILES {
        let file = match openat2(&sandbox, name, flags, Mode::empty(), resolve) {
            Err(Errno::NOENT | Errno::NOTDIR) => continue,
            other => File::from(other?),
        };
        let mut config = Vec::new();
        file.take(MAX_BYTES).read_to_end(&mut config)?;
        return Ok(Some(config));
    }
    Ok(None)
}
