//! Rotation of a container's `stdout` and `stderr`, and reading across rotations.
//!
//! A full `stdout` becomes `stdout.1`, which later becomes `stdout.2`, and so on. The file
//! `.stdout.index` maps each file's inode to the offset of its first byte in the whole stream, so
//! that a reader can keep one offset while files are renamed.

pub mod kept;

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use caprock_runtime::LogOptions;
use rustix::fs::{AtFlags, Mode, OFlags, linkat, openat, renameat, unlinkat};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

/// Smaller limits would rotate on almost every write.
const FILE_MIN_BYTES: u64 = 1024;
/// Index entries for deleted files, which a reader may still have open.
const SPARE_ENTRIES: usize = 16;
const INDEX_MAX_BYTES: u64 = 64 * 1024;
const DEFAULT_MAX_BYTES: u64 = 100 << 20;
/// Exists in work directories that were created by a version with log rotation.
const MARKER: &str = "rotate-logs";

/// Limits for one stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    pub max_bytes: u64,
    /// The maximum number of files, including the current one.
    pub max_files: u32,
}

impl Rotation {
    /// Returns the agent's default. Without an explicit size, only new work directories rotate, so
    /// that an upgrade does not start to delete output. `is_new` must be true on the first start.
    pub fn of_agent(
        max_bytes: Option<u64>,
        max_files: u32,
        work_dir: &Path,
        is_new: bool,
    ) -> io::Result<Option<Self>> {
        let marker = work_dir.join(MARKER);
        if is_new {
            fs::write(&marker, "")?;
        }
        let max_bytes = max_bytes.or(marker.exists().then_some(DEFAULT_MAX_BYTES));
        Ok(max_bytes.filter(|bytes| *bytes > 0).map(|max_bytes| Self {
            max_bytes,
            max_files,
        }))
    }

    /// Applies a task's `log-opt` settings. As in Docker, `max-size` alone keeps one file.
    pub fn with_options(default: Option<Self>, options: LogOptions) -> Option<Self> {
        let rotation = match options.max_bytes {
            Some(0) => return None,
            Some(max_bytes) => Self {
                max_bytes,
                max_files: 1,
            },
            None => default?,
        };
        Some(Self {
            max_files: options.max_files.unwrap_or(rotation.max_files),
            ..rotation
        })
    }
}

/// Appends to one stream and rotates it. The directory belongs to the task, so files are only
/// created exclusively and no symbolic link is followed.
#[derive(Debug)]
pub struct Writer {
    directory: File,
    name: &'static str,
    file: File,
    rotation: Option<Rotation>,
    /// Inodes and start offsets, newest first.
    index: VecDeque<(u64, u64)>,
    /// The length of the current file after the last write.
    length: u64,
    /// The length of the unfinished line at its end.
    unfinished: u64,
}

impl Writer {
    /// Creates a writer. `file` is the file `name` in `directory`, opened for appending.
    pub fn new(
        directory: &Path,
        name: &'static str,
        file: File,
        rotation: Option<Rotation>,
    ) -> io::Result<Self> {
        let metadata = file.metadata()?;
        let directory = File::open(directory)?;
        // A restarted sidecar continues a stream that may have been rotated.
        let stored = read_index(&directory, name);
        let stored = stored.filter(|it| it.front().is_some_and(|it| it.0 == metadata.ino()));
        Ok(Self {
            directory,
            name,
            index: stored.unwrap_or_else(|| VecDeque::from([(metadata.ino(), 0)])),
            length: metadata.len(),
            unfinished: 0,
            file,
            rotation,
        })
    }

    /// Returns the current file.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Appends data, and rotates between two lines. If rotation fails, the data is still appended.
    pub fn append(&mut self, mut data: &[u8]) -> io::Result<()> {
        let measured = self.measure();
        while let Some(rotation) = self.rotation {
            let share = self.share_of(data, rotation.max_bytes.max(FILE_MIN_BYTES));
            if share == data.len() {
                break;
            }
            let (head, rest) = data.split_at(share);
            self.write(head)?;
            data = rest;
            if let Err(error) = self.rotate(rotation.max_files) {
                return self.write(data).and(Err(error));
            }
        }
        self.write(data).and(measured)
    }

    /// Returns how much of the data belongs in the current file. A line that has begun there is
    /// completed beyond the limit, because holding it back would hide a prompt or a progress bar.
    /// Only a line that is itself longer than the limit is cut.
    fn share_of(&self, data: &[u8], limit: u64) -> usize {
        let first = |bytes: u64| &data[..data.len().min(bytes.try_into().unwrap_or(usize::MAX))];
        let is_newline = |byte: &u8| *byte == b'\n';
        let fitting = first(limit.saturating_sub(self.length));
        if fitting.len() == data.len() {
            return data.len();
        }
        if let Some(newline) = fitting.iter().rposition(is_newline) {
            return newline + 1;
        }
        if self.length > 0 && self.unfinished == 0 {
            return 0;
        }
        let line = first(limit.saturating_sub(self.unfinished));
        line.iter()
            .position(is_newline)
            .map_or(line.len(), |it| it + 1)
    }

    fn write(&mut self, data: &[u8]) -> io::Result<()> {
        self.file.write_all(data)?;
        self.length += data.len() as u64;
        self.unfinished = match data.iter().rev().position(|byte| *byte == b'\n') {
            Some(after_newline) => after_newline as u64,
            None => self.unfinished + data.len() as u64,
        };
        Ok(())
    }

    /// Detects changes by other programs. After `truncate` or logrotate's `copytruncate`, offsets
    /// must keep growing, or a reader would wait until the file has its previous length again.
    fn measure(&mut self) -> io::Result<()> {
        let previous = std::mem::replace(&mut self.length, self.file.metadata()?.len());
        if self.length >= previous {
            return Ok(());
        }
        self.unfinished = self.unfinished.min(self.length);
        if let Some((_, start)) = self.index.front_mut() {
            *start += previous - self.length;
        }
        self.store_index(&self.index)
    }

    fn store_index(&self, index: &VecDeque<(u64, u64)>) -> io::Result<()> {
        let (directory, name) = (&self.directory, self.name);
        let lines = index.iter().map(|(inode, at)| format!("{inode} {at}\n"));
        let temporary = format!(".{name}.index.next");
        self.create(&temporary)?
            .write_all(lines.collect::<String>().as_bytes())?;
        renameat(directory, &temporary, directory, index_name(name))?;
        Ok(())
    }

    fn rotate(&mut self, max_files: u32) -> io::Result<()> {
        let (directory, name) = (&self.directory, self.name);
        let next_name = format!(".{name}.next");
        let next = self.create(&next_name)?;
        let start = self.index.front().map_or(0, |(_, start)| *start);
        let mut index = self.index.clone();
        index.push_front((next.metadata()?.ino(), start + self.file.metadata()?.len()));
        index.truncate(max_files as usize + SPARE_ENTRIES);
        // The index comes first, so that it lists every file that a reader can open.
        self.store_index(&index)?;
        for number in (2..max_files).rev() {
            let (from, to) = (file_name(name, number - 1), file_name(name, number));
            allow_missing(renameat(directory, from, directory, to))?;
        }
        if max_files > 1 {
            // Use a link instead of a rename, so that the current file is never missing.
            let first = file_name(name, 1);
            allow_missing(unlinkat(directory, &first, AtFlags::empty()))?;
            allow_missing(linkat(directory, name, directory, &first, AtFlags::empty()))?;
        }
        renameat(directory, &next_name, directory, name)?;
        (self.file, self.index) = (next, index);
        (self.length, self.unfinished) = (0, 0);
        Ok(())
    }

    /// Creates a file with the owner and the mode of the current one.
    fn create(&self, name: &str) -> io::Result<File> {
        allow_missing(unlinkat(&self.directory, name, AtFlags::empty()))?;
        let flags =
            OFlags::WRONLY | OFlags::APPEND | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let current = self.file.metadata()?;
        let mode = Mode::from_raw_mode(current.mode() & 0o666);
        let file = File::from(openat(&self.directory, name, flags, mode)?);
        fchown(&file, Some(current.uid()), Some(current.gid()))?;
        Ok(file)
    }
}

/// Reads the index of a stream, if it has a valid one. The task can write that file, so an offset
/// that could overflow is invalid.
fn read_index(directory: &File, name: &str) -> Option<VecDeque<(u64, u64)>> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(openat(directory, index_name(name), flags, Mode::empty()).ok()?);
    let text = io::read_to_string(file.take(INDEX_MAX_BYTES)).ok()?;
    let entry = |line: &str| -> Option<(u64, u64)> {
        let (inode, start) = line.split_once(' ')?;
        let start: u64 = start.parse().ok()?;
        (start < u64::MAX / 2).then_some((inode.parse().ok()?, start))
    };
    text.lines().map(entry).collect()
}

/// Moves all files of a stream to another directory, in which a new [`Writer`] continues it.
pub fn move_stream(from: &File, to: &File, name: &str) -> io::Result<()> {
    let rotated = (1..LogOptions::MAX_FILES).map(|number| file_name(name, number));
    for file in std::iter::once(index_name(name)).chain(rotated) {
        match renameat(from, &file, to, &file) {
            Err(Errno::NOENT) => break,
            moved => moved?,
        }
    }
    Ok(renameat(from, name, to, name)?)
}

fn allow_missing(result: Result<(), Errno>) -> Result<(), Errno> {
    result.or_else(|error| {
        if error == Errno::NOENT {
            Ok(())
        } else {
            Err(error)
        }
    })
}

fn file_name(name: &str, number: u32) -> String {
    match number {
        0 => name.to_string(),
        number => format!("{name}.{number}"),
    }
}

fn index_name(name: &str) -> String {
    format!(".{name}.index")
}

/// One file of a stream, with the offsets of its contents in the whole stream.
#[derive(Debug)]
pub struct Segment {
    pub file: File,
    pub start: u64,
    pub end: u64,
}

/// Finds the file that contains an offset. Returns the oldest file if the requested one has been
/// deleted, and the newest file if the offset has not been written yet. `open` opens a file in the
/// stream's directory.
pub fn locate(
    open: impl Fn(&str) -> io::Result<File>,
    name: &str,
    offset: u64,
) -> io::Result<Segment> {
    let segment = |file: File| -> io::Result<(Segment, bool)> {
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        let mut index = String::new();
        match open(&index_name(name)) {
            Ok(file) => drop(file.take(INDEX_MAX_BYTES).read_to_string(&mut index)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        let prefix = format!("{} ", metadata.ino());
        let mut lines = index.lines();
        let listed: Option<u64> = lines.find_map(|line| line.strip_prefix(&prefix)?.parse().ok());
        let start = listed.unwrap_or(0);
        let end = start.saturating_add(metadata.len());
        Ok((Segment { file, start, end }, listed.is_some()))
    };
    let (mut found, _) = segment(open(name)?)?;
    // A rotation leaves one name unused for a moment. Files only move to higher numbers.
    let mut missing = 0;
    for number in 1..LogOptions::MAX_FILES {
        if found.start <= offset || missing > 1 {
            break;
        }
        match open(&file_name(name, number)) {
            Ok(file) => {
                missing = 0;
                let (older, is_listed) = segment(file)?;
                if is_listed && older.end <= offset {
                    break;
                }
                if is_listed && older.start < found.start {
                    found = older;
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => missing += 1,
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileExt, symlink};

    use super::*;

    fn writer(directory: &Path, max_files: u32) -> Writer {
        let mut options = File::options();
        let file = options
            .append(true)
            .create(true)
            .open(directory.join("stdout"));
        let rotation = Rotation {
            max_bytes: 1024,
            max_files,
        };
        Writer::new(directory, "stdout", file.unwrap(), Some(rotation)).unwrap()
    }

    /// Reads to the end of the stream, and returns the offset of the first byte that is left.
    fn read_from(directory: &Path, mut offset: u64) -> (u64, Vec<u8>) {
        let (mut first, mut data) = (None, Vec::new());
        loop {
            let open = |name: &str| File::open(directory.join(name));
            let segment = locate(open, "stdout", offset).unwrap();
            offset = offset.max(segment.start);
            let first = *first.get_or_insert(offset);
            if offset >= segment.end {
                return (first, data);
            }
            let mut chunk = vec![0; usize::try_from(segment.end - offset).unwrap()];
            segment
                .file
                .read_exact_at(&mut chunk, offset - segment.start)
                .unwrap();
            data.extend(chunk);
            offset = segment.end;
        }
    }

    #[test]
    fn readers_continue_across_rotations_and_skip_deleted_files() {
        for max_files in [1, 2, 4] {
            let directory = tempfile::tempdir().unwrap();
            let directory = directory.path();
            let lines: String = (0..2000).map(|number| format!("line {number}\n")).collect();
            let mut writer = writer(directory, max_files);
            let mut followed = Vec::new();
            for chunk in lines.as_bytes().chunks(700) {
                writer.append(chunk).unwrap();
                followed.extend(read_from(directory, followed.len() as u64).1);
            }
            assert!(max_files == 1 || followed == lines.as_bytes());
            let (first, kept) = read_from(directory, 0);
            assert!(kept == lines.as_bytes()[usize::try_from(first).unwrap()..]);
            let size = |number| fs::metadata(directory.join(file_name("stdout", number)));
            let sizes: Vec<u64> = (0..max_files).map(|n| size(n).unwrap().len()).collect();
            let most = 1024 + "line 1999".len() as u64;
            assert!(sizes.iter().all(|size| *size <= most) && size(max_files).is_err());
            assert_eq!(sizes.iter().sum::<u64>(), kept.len() as u64);
        }
    }

    #[test]
    fn moved_stream_keeps_its_rotated_files_and_its_offsets() {
        let [old, new] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let text = "a line of text\n".repeat(200);
        writer(old.path(), 10).append(text.as_bytes()).unwrap();
        let [from, to] = [&old, &new].map(|it| File::open(it.path()).unwrap());
        move_stream(&from, &to, "stdout").unwrap();
        writer(new.path(), 10).append(text.as_bytes()).unwrap();
        assert!(read_from(new.path(), 0).1 == text.repeat(2).as_bytes());
    }

    /// Writes a text in chunks of one size. Returns the files, oldest first, which hold all of it.
    fn files_of(text: &str, chunk_bytes: usize) -> Vec<String> {
        let directory = tempfile::tempdir().unwrap();
        let mut writer = writer(directory.path(), 40);
        for chunk in text.as_bytes().chunks(chunk_bytes) {
            writer.append(chunk).unwrap();
        }
        let read = |number| fs::read_to_string(directory.path().join(file_name("stdout", number)));
        let files = Vec::from_iter((0..40).rev().filter_map(|number| read(number).ok()));
        assert!(files.concat() == text && read_from(directory.path(), 0).1 == text.as_bytes());
        files
    }

    #[test]
    fn rotation_cuts_no_line_however_the_output_arrives() {
        let lengths = (0..150).chain([1023, 5, 1023, 1023, 700, 700]);
        let text: String = lengths.map(|it| "x".repeat(it) + "\n").collect();
        for chunk_bytes in [1, 7, 100, 512, 1024, 4096, 65_536] {
            for file in files_of(&text, chunk_bytes) {
                assert!(file.ends_with('\n') && file.len() < 2048, "{chunk_bytes}");
            }
        }
    }

    #[test]
    fn line_that_is_longer_than_a_file_is_cut() {
        let text = format!("short\n{}\nlast\n", "x".repeat(5000));
        for chunk_bytes in [1, 100, 65_536] {
            let files = files_of(&text, chunk_bytes);
            assert!(files.iter().all(|it| it.len() <= 1030), "{chunk_bytes}");
        }
    }

    #[test]
    fn readers_continue_after_the_file_is_truncated() {
        let directory = tempfile::tempdir().unwrap();
        let mut writer = writer(directory.path(), 2);
        writer.append(b"the first line\n").unwrap();
        fs::write(directory.path().join("stdout"), "").unwrap();
        writer.append(b"second\n").unwrap();
        for offset in [0, 15] {
            let read = read_from(directory.path(), offset);
            assert_eq!(read, (15, b"second\n".to_vec()));
        }
    }

    #[test]
    fn rotation_survives_deleted_files_and_follows_no_links() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let mut writer = writer(directory.path(), 2);
        fs::write(path("other"), "kept").unwrap();
        for name in [
            ".stdout.next",
            ".stdout.index",
            ".stdout.index.next",
            "stdout.1",
        ] {
            symlink(path("other"), path(name)).unwrap();
        }
        fs::remove_file(path("stdout")).unwrap();
        writer.append(&[b'x'; 1500]).unwrap();
        assert_eq!(fs::read(path("stdout")).unwrap().len(), 476);
        assert_eq!(fs::read_to_string(path("other")).unwrap(), "kept");
    }

    #[test]
    fn only_new_work_directories_rotate_by_default() {
        let work = tempfile::tempdir().unwrap();
        let size = |flag, is_new| {
            let rotation = Rotation::of_agent(flag, 5, work.path(), is_new).unwrap();
            rotation.map(|rotation| rotation.max_bytes)
        };
        assert_eq!(size(None, false), None);
        assert_eq!(size(Some(4096), false), Some(4096));
        assert_eq!(size(None, true), Some(DEFAULT_MAX_BYTES));
        assert_eq!(size(None, false), Some(DEFAULT_MAX_BYTES));
        assert_eq!(size(Some(0), false), None);
    }
}
