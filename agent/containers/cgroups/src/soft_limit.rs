//! The soft memory limit in v1. New kernels accept it but do not store it. The OOM score depends on
//! it, so it is then kept in an extended attribute.

use std::io;
use std::path::Path;

use rustix::fs::{XattrFlags, getxattr, setxattr};
use rustix::io::Errno;

use crate::files;

const FILE: &str = "memory.soft_limit_in_bytes";
const ATTRIBUTE: &str = "user.caprock.soft_limit";

/// Sets the soft limit to a number of bytes, or to `-1` for no limit.
pub(crate) fn write(dir: &Path, value: &str) -> io::Result<()> {
    files::write(&dir.join(FILE), value)?;
    if files::read_limit(&dir.join(FILE))?.is_some() {
        return Ok(());
    }
    match setxattr(dir, ATTRIBUTE, value.as_bytes(), XattrFlags::empty()) {
        // A kernel without these attributes is old enough to store the soft limit itself.
        Ok(()) | Err(Errno::NOTSUP) => Ok(()),
        Err(errno) => Err(files::named("store the soft limit of", dir, errno.into())),
    }
}

pub(crate) fn read(dir: &Path) -> io::Result<Option<u64>> {
    let kept = files::read_if_there(&dir.join(FILE))?;
    if let Some(limit) = kept.as_deref().and_then(files::parse_limit) {
        return Ok(Some(limit));
    }
    let mut value = [0_u8; 32];
    match getxattr(dir, ATTRIBUTE, &mut value[..]) {
        Ok(length) => Ok(files::parse_limit(&String::from_utf8_lossy(
            &value[..length],
        ))),
        Err(Errno::NODATA | Errno::NOTSUP) => Ok(None),
        Err(errno) => Err(files::named("read the soft limit of", dir, errno.into())),
    }
}
