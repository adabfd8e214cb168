//! The entries of a layer's tar file, in order and with bounded memory.
//!
//! The `tar` crate parses only single headers here. Its archive reader buffers extended headers of
//! any size, and truncates attribute values at a newline.

use std::ffi::OsString;
use std::io::{self, Read};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use tar::{EntryType, Header};

const BLOCK: u64 = 512;
/// Maximum size of an extended header. The kernel limits each attribute to 64 KiB.
const MAX_EXTENDED: u64 = 1 << 20;
const XATTR: &[u8] = b"SCHILY.xattr.";

#[derive(Debug)]
pub struct Entry {
    pub path: PathBuf,
    /// The target of a link.
    pub link: PathBuf,
    pub kind: EntryType,
    /// The size of the content that follows.
    pub size: u64,
    pub mode: u32,
    pub owner: u32,
    pub group: u32,
    /// The modification time, in seconds since 1970.
    pub modified: i64,
    pub device: (u32, u32),
    /// Extended attributes.
    pub attributes: Vec<(OsString, Vec<u8>)>,
}

/// Reads entries one after the other.
#[derive(Debug)]
pub struct Entries<R> {
    input: R,
    /// The unread bytes of the current entry.
    content: u64,
    /// The padding of the current entry's last block.
    padding: u64,
}

/// The overrides from extended headers for the next entry.
#[derive(Default)]
struct Extended {
    path: Option<Vec<u8>>,
    link: Option<Vec<u8>>,
    size: Option<u64>,
    owner: Option<u64>,
    group: Option<u64>,
    attributes: Vec<(OsString, Vec<u8>)>,
}

impl<R: Read> Entries<R> {
    pub fn new(input: R) -> Self {
        Self {
            input,
            content: 0,
            padding: 0,
        }
    }

    /// Advances to the next entry, whose data [`Self::content`] then provides.
    pub fn next_entry(&mut self) -> io::Result<Option<Entry>> {
        let mut extended = Extended::default();
        loop {
            self.skip()?;
            let Some(header) = self.header()? else {
                return Ok(None);
            };
            let kind = header.entry_type();
            let size = or_empty(&header.as_old().size, header.entry_size())?;
            match kind {
                EntryType::GNULongName => extended.path = Some(self.name(size)?),
                EntryType::GNULongLink => extended.link = Some(self.name(size)?),
                EntryType::XHeader => extended.read(&self.extended(size)?)?,
                // Global headers hold only comments in practice.
                EntryType::XGlobalHeader => drop(self.extended(size)?),
                EntryType::GNUSparse => return Err(sparse()),
                _ => return self.entry(&header, kind, size, extended).map(Some),
            }
        }
    }

    /// Returns the content of the current entry.
    pub fn content(&mut self) -> impl Read + '_ {
        Content(self)
    }

    /// Returns the input after the last entry.
    pub fn into_inner(self) -> R {
        self.input
    }

    fn entry(
        &mut self,
        header: &Header,
        mut kind: EntryType,
        size: u64,
        extended: Extended,
    ) -> io::Result<Entry> {
        let path = extended
            .path
            .unwrap_or_else(|| header.path_bytes().into_owned());
        let link = extended.link.or_else(|| {
            let link = header.link_name_bytes();
            link.map(std::borrow::Cow::into_owned)
        });
        // The oldest format marks directories with a trailing slash.
        if kind.is_file() && path.ends_with(b"/") {
            kind = EntryType::Directory;
        }
        // Other types have no content, regardless of the size in their header.
        let size = match kind {
            EntryType::Link
            | EntryType::Symlink
            | EntryType::Char
            | EntryType::Block
            | EntryType::Directory
            | EntryType::Fifo => 0,
            _ => extended.size.unwrap_or(size),
        };
        self.expect(size);
        let old = header.as_old();
        let id = |of: Option<u64>, field: &[u8], in_header: io::Result<u64>| {
            let id = of.map_or_else(|| or_empty(field, in_header), Ok)?;
            // The highest ID is reserved.
            let id = u32::try_from(id).ok().filter(|id| *id < u32::MAX);
            id.ok_or_else(|| invalid("an owner's number is too large"))
        };
        let device = match kind {
            EntryType::Char | EntryType::Block => (
                header.device_major()?.unwrap_or(0),
                header.device_minor()?.unwrap_or(0),
            ),
            _ => (0, 0),
        };
        Ok(Entry {
            path: OsString::from_vec(path).into(),
            link: OsString::from_vec(link.unwrap_or_default()).into(),
            kind,
            size,
            mode: or_empty(&old.mode, header.mode())?,
            owner: id(extended.owner, &old.uid, header.uid())?,
            group: id(extended.group, &old.gid, header.gid())?,
            // A time before 1970 is negative in the binary encoding.
            modified: or_empty(&old.mtime, header.mtime())?.cast_signed(),
            device,
            attributes: extended.attributes,
        })
    }

    /// Returns `None` at the end of the archive.
    fn header(&mut self) -> io::Result<Option<Header>> {
        let mut header = Header::new_old();
        let block = header.as_mut_bytes();
        let mut filled = 0;
        while filled < block.len() {
            match self.input.read(&mut block[filled..]) {
                Ok(0) if filled == 0 => return Ok(None),
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        if block.iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        let sum = |bytes: &[u8]| bytes.iter().map(|byte| u32::from(*byte)).sum::<u32>();
        // The checksum itself counts as eight spaces.
        let found = sum(&block[..148]) + 8 * 32 + sum(&block[156..]);
        if header.cksum().ok() != Some(found) {
            return Err(invalid("it is not a tar file, or a damaged one"));
        }
        Ok(Some(header))
    }

    /// Reads a long name, which ends with a NUL byte.
    fn name(&mut self, size: u64) -> io::Result<Vec<u8>> {
        let mut name = self.extended(size)?;
        if name.last() == Some(&0) {
            name.pop();
        }
        Ok(name)
    }

    fn extended(&mut self, size: u64) -> io::Result<Vec<u8>> {
        if size > MAX_EXTENDED {
            return Err(invalid("an extended header has more than 1 MiB"));
        }
        self.expect(size);
        let mut bytes = Vec::new();
        self.content().read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn expect(&mut self, size: u64) {
        self.content = size;
        self.padding = (BLOCK - size % BLOCK) % BLOCK;
    }

    /// Skips the unread rest of the current entry.
    fn skip(&mut self) -> io::Result<()> {
        io::copy(&mut self.content(), &mut io::sink())?;
        let padding = std::mem::take(&mut self.padding);
        let skipped = io::copy(&mut self.input.by_ref().take(padding), &mut io::sink())?;
        if skipped < padding {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(())
    }
}

struct Content<'a, R>(&'a mut Entries<R>);

impl<R: Read> Read for Content<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = usize::try_from(self.0.content).unwrap_or(usize::MAX);
        let wanted = buffer.len().min(left);
        let count = self.0.input.read(&mut buffer[..wanted])?;
        if count == 0 && wanted > 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.0.content -= count as u64;
        Ok(count)
    }
}

impl Extended {
    /// Parses records of the form `LENGTH KEY=VALUE\n`, whose values may be any bytes.
    fn read(&mut self, mut records: &[u8]) -> io::Result<()> {
        let malformed = || invalid("an extended header is malformed");
        let number = |value: &[u8]| {
            let text = std::str::from_utf8(value).ok();
            text.and_then(|t| t.parse::<u64>().ok())
                .ok_or_else(malformed)
        };
        while !records.is_empty() {
            let space = records.iter().position(|byte| *byte == b' ');
            let space = space.ok_or_else(malformed)?;
            let length = usize::try_from(number(&records[..space])?).map_err(|_| malformed())?;
            if length <= space + 1 || length > records.len() || records[length - 1] != b'\n' {
                return Err(malformed());
            }
            let record = &records[space + 1..length - 1];
            records = &records[length..];
            let equals = record.iter().position(|byte| *byte == b'=');
            let (key, value) = record.split_at(equals.ok_or_else(malformed)?);
            let value = &value[1..];
            match key {
                b"path" => self.path = Some(value.to_vec()),
                b"linkpath" => self.link = Some(value.to_vec()),
                b"size" => self.size = Some(number(value)?),
                b"uid" => self.owner = Some(number(value)?),
                b"gid" => self.group = Some(number(value)?),
                _ if key.starts_with(b"GNU.sparse.") => return Err(sparse()),
                _ => {
                    if let Some(name) = key.strip_prefix(XATTR) {
                        let name = OsString::from_vec(name.to_vec());
                        self.attributes.push((name, value.to_vec()));
                    }
                }
            }
        }
        Ok(())
    }
}

/// Parses a numeric header field. Writers leave irrelevant fields empty.
fn or_empty<T: Default>(field: &[u8], number: io::Result<T>) -> io::Result<T> {
    if field.iter().all(|byte| matches!(byte, 0 | b' ')) {
        return Ok(T::default());
    }
    number
}

fn sparse() -> io::Error {
    invalid("sparse files are not supported: build the layer without `tar --sparse`")
}

fn invalid(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

#[cfg(test)]
mod tests {
    use tar::Builder;

    use super::*;

    fn header(kind: EntryType, size: u64) -> Header {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_size(size);
        header.set_mode(0o640);
        header.set_uid(3_000_000);
        header.set_mtime(7);
        header
    }

    #[test]
    fn entries_include_their_extended_headers() {
        let long = "d/".repeat(200) + "file";
        let capability = b"\x01\x00\x00\x02\x0a\x00\nx=\n";
        let mut builder = Builder::new(Vec::new());
        let mut first = header(EntryType::Regular, 700);
        let content = [9_u8; 700];
        builder
            .append_data(&mut first, &long, &content[..])
            .unwrap();
        let records = [
            ("SCHILY.xattr.security.capability", &capability[..]),
            ("gid", b"77"),
            ("path", b"other"),
        ];
        builder.append_pax_extensions(records).unwrap();
        let mut second = header(EntryType::Regular, 2);
        builder
            .append_data(&mut second, "name", &b"hi"[..])
            .unwrap();
        let bytes = builder.into_inner().unwrap();

        let mut entries = Entries::new(&bytes[..]);
        let first = entries.next_entry().unwrap().unwrap();
        assert_eq!(first.path, PathBuf::from(long));
        assert_eq!(
            (first.mode, first.owner, first.size),
            (0o640, 3_000_000, 700)
        );
        // This entry's content is skipped.
        let second = entries.next_entry().unwrap().unwrap();
        assert_eq!(second.path, PathBuf::from("other"));
        assert_eq!(second.group, 77);
        let expected = (OsString::from("security.capability"), capability.to_vec());
        assert_eq!(second.attributes, [expected]);
        let mut content = String::new();
        entries.content().read_to_string(&mut content).unwrap();
        assert_eq!(content, "hi");
        assert!(entries.next_entry().unwrap().is_none());
    }

    #[test]
    fn invalid_archives_and_oversized_headers_are_rejected() {
        let error = |bytes: &[u8]| Entries::new(bytes).next_entry().unwrap_err().to_string();
        assert!(error(&[b'x'; 600]).contains("not a tar file"));
        assert!(error(&[b'x'; 100]).contains("end of file"));
        let mut huge = header(EntryType::XHeader, 1 << 40);
        huge.set_cksum();
        assert!(error(huge.as_bytes()).contains("1 MiB"));
        let mut sparse = header(EntryType::GNUSparse, 0);
        sparse.set_cksum();
        assert!(error(sparse.as_bytes()).contains("--sparse"));
        let mut cut = header(EntryType::Regular, 1000);
        cut.set_cksum();
        let mut entries = Entries::new(&cut.as_bytes()[..]);
        entries.next_entry().unwrap();
        assert!(entries.next_entry().is_err());
        assert!(Entries::new(&b""[..]).next_entry().unwrap().is_none());
    }
}
