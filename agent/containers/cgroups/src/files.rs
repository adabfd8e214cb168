//! Reads and writes cgroup files. Errors name the file.

use std::fmt::Display;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use rustix::io::Errno;

/// Nearly all files of a cgroup fit into one read of this size.
const READ_BYTES: usize = 2_048;

#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {}: {source}", path.display())]
struct FileError {
    action: String,
    path: PathBuf,
    source: io::Error,
}

/// Adds the action and the path to an error, and keeps its code for [`errno`].
pub fn named(action: impl Into<String>, path: &Path, source: io::Error) -> io::Error {
    let kind = source.kind();
    let error = FileError {
        action: action.into(),
        path: path.to_owned(),
        source,
    };
    io::Error::new(kind, error)
}

/// Returns the OS error code, including that of an error from [`named`].
pub fn errno(error: &io::Error) -> Option<Errno> {
    let inner = error.get_ref().and_then(|e| e.downcast_ref::<FileError>());
    Errno::from_io_error(inner.map_or(error, |inner| &inner.source))
}

/// Returns whether the error means that the cgroup was removed.
pub fn is_gone(error: &io::Error) -> bool {
    matches!(errno(error), Some(Errno::NOENT | Errno::NODEV))
}

pub fn read(path: &Path) -> io::Result<String> {
    // These files report no size, so `fs::read_to_string` would ask for it and read small pieces.
    let mut text = String::with_capacity(READ_BYTES);
    let read = File::open(path).and_then(|file| file.take(u64::MAX).read_to_string(&mut text));
    read.map_err(|error| named("read", path, error))?;
    Ok(text.trim_end().to_string())
}

/// Writes a value in a single call, as the kernel requires. Never creates a file.
pub fn write(path: &Path, value: impl Display) -> io::Result<()> {
    let value = value.to_string();
    let file = OpenOptions::new().write(true).truncate(true).open(path);
    file.and_then(|mut file| file.write_all(value.as_bytes()))
        .map_err(|error| named(format!("write '{value}' to"), path, error))
}

/// Reads a file, or returns `None` if the kernel does not provide it.
pub fn read_if_there(path: &Path) -> io::Result<Option<String>> {
    match read(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if errno(&error) == Some(Errno::NOENT) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Reads a limit. No limit is `max`, or in v1 a very large number.
pub fn read_limit(path: &Path) -> io::Result<Option<u64>> {
    Ok(parse_limit(&read(path)?))
}

pub fn parse_limit(text: &str) -> Option<u64> {
    text.parse().ok().filter(|limit| *limit < 1 << 60)
}

/// Returns the value of a key in lines such as `oom_kill 2`.
pub fn value_of(text: &str, key: &str) -> Option<u64> {
    text.lines().find_map(|line| {
        let (name, value) = line.split_once(' ')?;
        (name == key).then(|| value.trim().parse().ok())?
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_file_and_keep_their_errno() {
        let path = Path::new("/nowhere/cpu.max");
        let error = write(path, "max").unwrap_err();
        assert_eq!(errno(&error), Some(Errno::NOENT));
        assert!(is_gone(&error));
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        let text = "cannot write 'max' to /nowhere/cpu.max: No such file or directory (os error 2)";
        assert_eq!(error.to_string(), text);
        assert_eq!(read_if_there(path).unwrap(), None);
    }

    #[test]
    fn keys_match_only_whole_words() {
        let text = "oom 3\noom_kill 2\noom_group_kill 1";
        assert_eq!(value_of(text, "oom_kill"), Some(2));
        assert_eq!(value_of(text, "oom"), Some(3));
        assert_eq!(value_of(text, "kill"), None);
    }

    #[test]
    fn no_limit_is_recognized_in_both_versions() {
        assert_eq!(parse_limit("max"), None);
        assert_eq!(parse_limit("-1"), None);
        assert_eq!(parse_limit("9223372036854771712"), None);
        assert_eq!(parse_limit("33554432"), Some(33_554_432));
    }
}
