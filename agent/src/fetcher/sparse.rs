//! Sparse files in the format of macOS tar and `tar -S --format=posix` (GNU tar manual, "Storing
//! Sparse Files", version 1.0). Each is stored in a placeholder directory, as a map of its data
//! regions followed by the data.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Seek, SeekFrom};
use std::path::Path;

const DIR: &[u8] = b"GNUSparseFile.";
const BLOCK_BYTES: u64 = 512;

/// Returns the real size of an entry, if it is a sparse file.
pub fn size_of(entry: &mut tar::Entry<'_, impl Read>) -> io::Result<Option<u64>> {
    let (mut is_known, mut size) = (None, None);
    for extension in entry.pax_extensions()?.into_iter().flatten() {
        let extension = extension?;
        match extension.key_bytes() {
            b"GNU.sparse.major" => is_known = Some(extension.value_bytes() == b"1"),
            b"GNU.sparse.numblocks" => is_known = Some(false),
            b"GNU.sparse.realsize" => size = extension.value().ok().and_then(|n| n.parse().ok()),
            _ => {}
        }
    }
    match (is_known, size) {
        (None, _) => Ok(None),
        (Some(true), Some(size)) => Ok(Some(size)),
        _ => Err(unknown()),
    }
}

/// Expands the extracted file `packed` to its real path and size.
pub fn expand(packed: &Path, size: u64) -> io::Result<()> {
    let (Some(dir), Some(name)) = (packed.parent(), packed.file_name()) else {
        return Err(unknown());
    };
    let is_made_up = dir
        .file_name()
        .is_some_and(|name| name.as_encoded_bytes().starts_with(DIR));
    if !is_made_up {
        return Err(unknown());
    }
    let mut input = BufReader::new(File::open(packed)?);
    let mut list_bytes = 0;
    let mut number = || -> io::Result<u64> {
        let mut line = String::new();
        list_bytes += input.read_line(&mut line)? as u64;
        line.trim_end().parse().map_err(|_| unknown())
    };
    let count = number()?;
    let parts = (0..count).map(|_| Ok((number()?, number()?)));
    let parts: Vec<(u64, u64)> = parts.collect::<io::Result<_>>()?;
    input.seek(SeekFrom::Start(list_bytes.next_multiple_of(BLOCK_BYTES)))?;

    let target = dir.with_file_name(name);
    match fs::remove_file(&target) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    // `create_new` does not follow a symbolic link.
    let mut output = File::create_new(&target)?;
    for (offset, length) in parts {
        output.seek(SeekFrom::Start(offset))?;
        io::copy(&mut input.by_ref().take(length), &mut output)?;
    }
    output.set_len(size)?;
    let metadata = packed.metadata()?;
    output.set_modified(metadata.modified()?)?;
    output.set_permissions(metadata.permissions())?;
    fs::remove_file(packed)?;
    match fs::remove_dir(dir) {
        Err(error) if error.kind() != ErrorKind::DirectoryNotEmpty => Err(error),
        _ => Ok(()),
    }
}

fn unknown() -> io::Error {
    io::Error::other("it contains a sparse file in an unsupported format")
}
