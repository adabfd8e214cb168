//! Turns an archive from any tar program into the tree that packing its files would give.

use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, SeekFrom, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;

use crate::entry::{BUFFER_BYTES, END, Index, Kind, copy, invalid, quoted};
use crate::reader::{Item, read_items};
use crate::times::Times;
use crate::workspace;

/// The start of the `._NAME` files in which the tar of macOS stores extended attributes.
const APPLE_DOUBLE: [u8; 4] = [0, 5, 0x16, 7];

/// Writes a foreign archive as the tar of a workspace, and returns its times. No ignore file is
/// applied.
///
/// `spool` is an empty file, open for reading and writing, that holds the content while it is
/// sorted. Hard links become copies, so the caller has to limit the output as well as the input.
pub fn normalize(
    mut archive: impl Read,
    spool: &mut File,
    mut out: impl Write,
) -> io::Result<Times> {
    let index = read(&mut archive, spool)?;
    workspace::check(&index, "leave it out", &|_| false)?;
    write(&index, spool, &mut out)
}

/// Returns the entries with their offsets in `spool`. A later entry replaces an earlier one.
fn read(archive: &mut dyn Read, spool: &mut File) -> io::Result<Index<u64>> {
    let mut index = Index::<u64>::default();
    let mut spool = BufWriter::with_capacity(BUFFER_BYTES, spool);
    let mut end = 0;
    read_items(archive, &mut |path, item, content| {
        let (entry, offset) = match item {
            Item::Entry(entry) => {
                let offset = end;
                end += copy(content, entry.size(), &mut spool)?;
                (entry.for_workspace(), offset)
            }
            Item::HardLink(original) => match index.entries.get(&original) {
                Some(found) if found.0.kind != Kind::Directory => found.clone(),
                _ => {
                    let (path, original) = (quoted(&path), quoted(&original));
                    return Err(invalid(format!(
                        "{path} is a hard link to {original}, which is not an earlier file"
                    )));
                }
            },
        };
        index.insert(&path, entry, offset)
    })?;
    spool.flush()?;
    Ok(index)
}

fn write(index: &Index<u64>, spool: &mut File, out: &mut dyn Write) -> io::Result<Times> {
    let mut times = Times::default();
    let mut out = BufWriter::with_capacity(BUFFER_BYTES, out);
    for (path, (entry, offset)) in &index.entries {
        let name = path.file_name().unwrap_or_default();
        if name.as_bytes().starts_with(b"._") && entry.size() >= APPLE_DOUBLE.len() as u64 {
            let mut start = [0; APPLE_DOUBLE.len()];
            spool.read_exact_at(&mut start, *offset)?;
            if start == APPLE_DOUBLE {
                continue;
            }
        }
        spool.seek(SeekFrom::Start(*offset))?;
        entry.write(path, &mut *spool, &mut out)?;
        times.0.push(entry.modified);
    }
    out.write_all(&END)?;
    out.flush()?;
    Ok(times)
}
