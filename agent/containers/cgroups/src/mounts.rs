//! The mount table, with paths exactly as the kernel has them.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use procfs::process::MountInfo;

use crate::files::named;

/// Returns the mounts that this process sees. Unlike in `procfs`, mount points are unescaped, and
/// need not be UTF-8.
pub fn mounts() -> io::Result<Vec<MountInfo>> {
    let path = Path::new("/proc/self/mountinfo");
    let mounts = std::fs::read(path).and_then(|bytes| parse(&bytes));
    mounts.map_err(|error| named("read", path, error))
}

pub(crate) fn parse(mountinfo: &[u8]) -> io::Result<Vec<MountInfo>> {
    // The parser needs UTF-8, so other bytes are escaped as the kernel escapes spaces.
    let mut text = String::with_capacity(mountinfo.len());
    for chunk in mountinfo.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|byte| format!("\\{byte:03o}")));
    }
    let mounts = text.lines().map(|line| {
        let mut mount = MountInfo::from_line(line).map_err(io::Error::other)?;
        mount.mount_point = unescape(&mount.mount_point.to_string_lossy());
        Ok(mount)
    });
    mounts.collect()
}

/// Decodes a path from the mount table. The kernel writes spaces, tabs, newlines and backslashes as
/// three octal digits, such as `\040`.
pub(crate) fn unescape(text: &str) -> PathBuf {
    let mut parts = text.split('\\');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let code = part
            .get(..3)
            .and_then(|code| u8::from_str_radix(code, 8).ok());
        bytes.push(code.unwrap_or(b'\\'));
        bytes.extend(&part.as_bytes()[if code.is_some() { 3 } else { 0 }..]);
    }
    OsString::from_vec(bytes).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_points_keep_spaces_backslashes_and_invalid_utf8() {
        let mounts = parse(b"7 1 8:1 / /a\\040b/\\134c/\xff rw - ext4 /dev/sda1 rw\n").unwrap();
        assert_eq!(
            mounts[0].mount_point.as_os_str().as_encoded_bytes(),
            b"/a b/\\c/\xff"
        );
    }
}
