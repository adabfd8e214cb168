//! The tar in which files leave the cluster, and how its reader knows that it is complete.
//!
//! A complete archive ends with tar's two empty blocks. If some files were unavailable, it ends
//! instead with a report that is shorter than its header declares. So `tar` fails too, and leaves
//! the report among the files.
//!
//! A header's time has whole seconds. The fraction is in the device numbers, which no tar program
//! reads for these entries: the major one has the milliseconds, and the minor one the nanoseconds
//! after those. Clients of the previous release would refuse a pax header.

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStringExt;
use std::path::{Component, PathBuf};

use tar::{Archive, Builder, Entries, EntryType, Header};

use crate::times::{SECOND, Time};

const MILLISECOND: u32 = 1_000_000;
const BLOCK_BYTES: usize = 512;
const REPORT_NAME: &str = "INCOMPLETE.txt";
/// Only the report has an owner, so no file can pass for it.
const REPORT_OWNER: &str = "caprock-error";
const REPORT_BYTES_MAX: u64 = 4 << 20;
/// A copy adds an index to a path of Linux, which has at most 4096 bytes.
const NAME_BYTES_MAX: u64 = 8 << 10;

/// One entry of an archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    /// A relative path without `.` and `..`.
    pub path: PathBuf,
    pub kind: Kind,
    /// The permission bits.
    pub mode: u32,
    pub modified: Time,
}

/// The type of an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    File { size: u64 },
    Directory,
    Link { target: PathBuf },
}

/// Returns the name under which an archive holds the path that was asked for. As for `cp`, `.` and
/// `DIRECTORY/.` have none, and mean the contents.
pub fn top_name(path: &str) -> Option<&str> {
    let name = path.trim_end_matches('/').rsplit('/').next()?;
    (!matches!(name, "" | "." | "..")).then_some(name)
}

/// Writes an archive. Unlike `tar::Builder`, it does not complete one when it is dropped.
#[derive(Debug)]
pub struct Writer<W> {
    output: W,
    is_broken: bool,
}

impl<W: Write> Writer<W> {
    /// Starts an archive.
    pub fn new(output: W) -> Self {
        Self {
            output,
            is_broken: false,
        }
    }

    /// Returns the output.
    pub fn output(&mut self) -> &mut W {
        &mut self.output
    }

    /// Returns whether an entry was cut short, after which nothing can be added.
    pub fn is_broken(&self) -> bool {
        self.is_broken
    }

    /// Adds an entry. Only a file has content.
    ///
    /// # Errors
    /// Fails if the content is shorter than the file's size, or the output fails.
    pub fn add(&mut self, item: &Item, content: &mut dyn Read) -> io::Result<()> {
        self.check()?;
        let head = head(item, "")?;
        self.is_broken = true;
        self.output.write_all(&head)?;
        if let Kind::File { size } = item.kind {
            io::copy(&mut Exact(content.take(size)), &mut self.output)?;
            let padding = size.next_multiple_of(BLOCK_BYTES as u64) - size;
            self.output
                .write_all(&[0; BLOCK_BYTES][..padding as usize])?;
        }
        self.is_broken = false;
        Ok(())
    }

    /// Ends the archive, which is complete only if there are no problems.
    ///
    /// # Errors
    /// Fails if an entry was cut short, or the output fails.
    pub fn finish(mut self, problems: &[String]) -> io::Result<()> {
        self.check()?;
        if problems.is_empty() {
            return self.output.write_all(&[0; 2 * BLOCK_BYTES]);
        }
        // GNU tar extracts only whole blocks.
        let mut text = format!("{}\n", problems.join("\n")).into_bytes();
        text.resize(text.len().next_multiple_of(BLOCK_BYTES), b' ');
        let report = Item {
            path: REPORT_NAME.into(),
            kind: Kind::File {
                size: (text.len() + BLOCK_BYTES) as u64,
            },
            mode: 0o644,
            modified: 0,
        };
        self.output.write_all(&head(&report, REPORT_OWNER)?)?;
        self.output.write_all(&text)
    }

    fn check(&self) -> io::Result<()> {
        if self.is_broken {
            return Err(io::Error::other("a file of the archive is incomplete"));
        }
        Ok(())
    }
}

/// Encodes the header of an entry, preceded by the entries for long names.
fn head(item: &Item, owner: &str) -> io::Result<Vec<u8>> {
    let mut header = Header::new_gnu();
    let (kind, size) = match item.kind {
        Kind::File { size } => (EntryType::Regular, size),
        Kind::Directory => (EntryType::Directory, 0),
        Kind::Link { .. } => (EntryType::Symlink, 0),
    };
    header.set_entry_type(kind);
    header.set_size(size);
    header.set_mode(item.mode & 0o777);
    let fraction = (item.modified % SECOND) as u32;
    header.set_mtime(item.modified / SECOND);
    header.set_device_major(fraction / MILLISECOND)?;
    header.set_device_minor(fraction % MILLISECOND)?;
    header.set_uid(0);
    header.set_gid(0);
    header.set_username(owner)?;
    let mut builder = Builder::new(Vec::new());
    match &item.kind {
        Kind::Link { target } => builder.append_link(&mut header, &item.path, target)?,
        _ => builder.append_data(&mut header, &item.path, io::empty())?,
    }
    Ok(std::mem::take(builder.get_mut()))
}

/// Returns the time in a header. Other programs leave its fraction empty or zero.
pub(crate) fn time_in(header: &Header) -> Time {
    let number = |field: io::Result<Option<u32>>| u64::from(field.ok().flatten().unwrap_or(0));
    let (major, minor) = (number(header.device_major()), number(header.device_minor()));
    let fraction = (major * u64::from(MILLISECOND) + minor) % SECOND;
    // GNU tar writes a time before 1970 as a negative number.
    let seconds = header
        .mtime()
        .unwrap_or(0)
        .cast_signed()
        .max(0)
        .cast_unsigned();
    seconds.saturating_mul(SECOND).saturating_add(fraction)
}

/// Receives each entry with its content.
pub type Visit<'a> = &'a mut dyn FnMut(Item, &mut dyn Read) -> io::Result<()>;

/// Reads a whole archive.
///
/// # Errors
/// Fails if `visit` fails, or if the archive is invalid or incomplete. The message is then its
/// report, if it has one.
pub fn read(input: &mut dyn Read, visit: Visit<'_>) -> io::Result<()> {
    let mut archive = Archive::new(input);
    read_entries(archive.entries()?, visit)?;
    // The entries end at the first empty block, but also at the end of the input.
    let mut last = Exact(archive.into_inner().take(BLOCK_BYTES as u64));
    io::copy(&mut last, &mut io::sink())?;
    Ok(())
}

/// Works like [`read`], for an archive whose completeness is known, such as a stored tree.
///
/// # Errors
/// Fails if `visit` fails, or if an entry is invalid.
pub fn read_entries<R: Read>(entries: Entries<'_, R>, visit: Visit<'_>) -> io::Result<()> {
    let (mut long_name, mut long_target) = (None, None);
    // Unless it is raw, the library reads a name of any size into memory.
    for entry in entries.raw(true) {
        let entry = entry?;
        let (kind, size) = (entry.header().entry_type(), entry.size());
        if kind.is_gnu_longname() {
            long_name = Some(read_name(entry, size)?);
            continue;
        }
        if kind.is_gnu_longlink() {
            long_target = Some(read_name(entry, size)?);
            continue;
        }
        let header = entry.header();
        if header.username_bytes() == Some(REPORT_OWNER.as_bytes()) {
            let report = io::read_to_string(entry.take(REPORT_BYTES_MAX))?;
            return Err(io::Error::other(report.trim_end().to_owned()));
        }
        let path = long_name.take().unwrap_or(header.path()?.into_owned());
        let short_target = header.link_name()?.map(|it| it.into_owned());
        let target = long_target.take().or(short_target);
        let invalid = || {
            let text = format!("the archive has the invalid entry {}", path.display());
            io::Error::new(io::ErrorKind::InvalidData, text)
        };
        let is_plain = |part| matches!(part, Component::Normal(_));
        if path.as_os_str().is_empty() || !path.components().all(is_plain) {
            return Err(invalid());
        }
        let kind = match kind {
            EntryType::Regular => Kind::File { size },
            EntryType::Directory => Kind::Directory,
            EntryType::Symlink => Kind::Link {
                target: target.ok_or_else(invalid)?,
            },
            _ => return Err(invalid()),
        };
        let item = Item {
            path: path.components().collect(),
            kind,
            mode: header.mode()? & 0o777,
            modified: time_in(header),
        };
        visit(item, &mut Exact(entry.take(size)))?;
    }
    Ok(())
}

fn read_name(entry: impl Read, size: u64) -> io::Result<PathBuf> {
    if size > NAME_BYTES_MAX {
        let text = format!("the archive has a name of {size} bytes");
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    let mut name = Vec::new();
    Exact(entry.take(size)).read_to_end(&mut name)?;
    name.pop_if(|last| *last == 0);
    Ok(OsString::from_vec(name).into())
}

/// Fails if its input ends before the limit.
struct Exact<R>(io::Take<R>);

impl<R: Read> Read for Exact<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(buffer)?;
        if length == 0 && !buffer.is_empty() && self.0.limit() > 0 {
            let text = "the data has ended early";
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
        }
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn items() -> Vec<Item> {
        let long = format!("out/{}", "n".repeat(200));
        let target = PathBuf::from(format!("/{long}"));
        let kinds = [
            ("out", Kind::Directory),
            (long.as_str(), Kind::File { size: 1024 }),
            ("out/link", Kind::Link { target }),
            (REPORT_NAME, Kind::File { size: 3 }),
        ];
        let item = |(path, kind): (&str, Kind)| Item {
            path: path.into(),
            kind,
            mode: 0o750,
            modified: 7_123_456_789,
        };
        kinds.map(item).into()
    }

    fn archive(problems: &[String]) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut writer = Writer::new(&mut bytes);
        for item in items() {
            writer.add(&item, &mut io::repeat(0)).unwrap();
        }
        writer.finish(problems).unwrap();
        bytes
    }

    fn listed(mut bytes: &[u8]) -> (Vec<Item>, io::Result<()>) {
        let mut found = Vec::new();
        let outcome = read(&mut bytes, &mut |item, content| {
            io::copy(content, &mut io::sink())?;
            found.push(item);
            Ok(())
        });
        (found, outcome)
    }

    #[test]
    fn only_the_whole_archive_is_complete() {
        let bytes = archive(&[]);
        let (found, outcome) = listed(&bytes);
        outcome.unwrap();
        assert_eq!(found, items());
        for length in 0..bytes.len() {
            assert!(listed(&bytes[..length]).1.is_err(), "{length}");
        }
    }

    #[test]
    fn problems_are_reported_after_the_files() {
        let (found, outcome) = listed(&archive(&["one".to_owned(), "two".to_owned()]));
        assert_eq!(found, items());
        assert_eq!(outcome.unwrap_err().to_string(), "one\ntwo");
    }

    #[test]
    fn archive_with_a_short_file_cannot_be_finished() {
        let mut writer = Writer::new(Vec::new());
        assert!(writer.add(&items()[1], &mut io::empty()).is_err());
        assert!(writer.finish(&[]).is_err());
    }

    #[test]
    fn path_that_leaves_the_archive_is_invalid() {
        for path in ["../x", "/x", "a/../../x"] {
            let mut bytes = archive(&[]);
            let mut header = Header::from_byte_slice(&bytes[..BLOCK_BYTES]).clone();
            header.as_old_mut().name = [0; 100];
            header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
            header.set_cksum();
            bytes[..BLOCK_BYTES].copy_from_slice(header.as_bytes());
            let (found, outcome) = listed(&bytes);
            assert!(found.is_empty(), "{path}");
            assert_eq!(outcome.unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
    }

    #[test]
    fn huge_name_is_not_read() {
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::GNULongName);
        header.set_size(1 << 32);
        header.set_cksum();
        let error = listed(header.as_bytes()).1.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }

    #[test]
    fn trailing_dot_means_the_contents() {
        assert_eq!(top_name("out/plots/"), Some("plots"));
        assert_eq!(["", ".", "./", "out/."].map(top_name), [None; 4]);
    }
}
