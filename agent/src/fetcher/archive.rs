//! Extracts archives into the sandbox, and never outside it. As in Mesos, the file name decides
//! whether a file is extracted, and the content decides its format (src/launcher/fetcher.cpp
//! `extract`).

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Cursor, Read};
use std::path::{Component, Path, PathBuf};

use bzip2::read::MultiBzDecoder;
use flate2::read::MultiGzDecoder;
use lzma_rust2::XzReader;
use zip::read::{ExtractOptions, SymlinkExtractAction};

use super::error::Error;
use super::merge::merge;
use super::sparse;

/// The first match applies. A plain `.gz` is a compressed file, not an archive.
const SUFFIXES: [&str; 11] = [
    ".tar", ".tar.gz", ".tgz", ".tar.bz2", ".tbz2", ".tar.xz", ".txz", ".tar.zst", ".tzst", ".zip",
    GZ,
];
const GZ: &str = ".gz";

fn suffix_of(name: &OsStr) -> Option<&'static str> {
    let bytes = name.as_encoded_bytes();
    let fits = |suffix: &&str| bytes.len() > suffix.len() && bytes.ends_with(suffix.as_bytes());
    SUFFIXES.into_iter().find(fits)
}

/// Returns whether a name marks an archive, and not just a compressed file.
pub fn is_archive(name: &str) -> bool {
    suffix_of(name.as_ref()).is_some_and(|suffix| suffix != GZ)
}

/// Extracts a file if its name marks it as an archive, or if it is known to be one.
pub fn extract(file: &Path, is_known_archive: bool, directory: &Path) -> Result<(), Error> {
    let name = file.file_name().unwrap_or_default();
    let suffix = suffix_of(name);
    if suffix.is_none() && !is_known_archive {
        return Ok(());
    }
    let unpacked = if suffix == Some(GZ) {
        let stem = Path::new(name).file_stem().unwrap_or(name);
        gunzip(file, &directory.join(stem))
    } else {
        unpack(file, directory)
    };
    unpacked.map_err(|source| Error::Extract {
        name: name.into(),
        source,
    })
}

fn gunzip(file: &Path, plain: &Path) -> io::Result<()> {
    let mut input = MultiGzDecoder::new(File::open(file)?);
    // An earlier archive may have left a link that leads out of the sandbox.
    if plain.is_symlink() {
        std::fs::remove_file(plain)?;
    }
    io::copy(&mut input, &mut File::create(plain)?).map(drop)
}

/// Extracts into an empty directory first, because the libraries do not replace hard links, nor the
/// links and read-only files of an earlier zip archive.
fn unpack(file: &Path, directory: &Path) -> io::Result<()> {
    let fresh = tempfile::Builder::new()
        .prefix(".unpacking-")
        .tempdir_in(directory)?;
    unpack_into_empty_dir(file, fresh.path())?;
    merge(fresh.path(), directory)?;
    fresh.close()
}

/// Extracts an archive. Neither the tar nor the zip library writes outside the directory, even
/// through links.
fn unpack_into_empty_dir(file: &Path, dir: &Path) -> io::Result<()> {
    let (start, input) = peek(File::open(file)?)?;
    match start.as_slice() {
        [b'P', b'K', 3, 4, ..] | [b'P', b'K', 5, 6, ..] => unzip(file, dir),
        [0x1f, 0x8b, ..] => untar(MultiGzDecoder::new(input), dir),
        [b'B', b'Z', b'h', b'1'..=b'9', 0x31 | 0x17, ..] => untar(MultiBzDecoder::new(input), dir),
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => untar(XzReader::new(input, true), dir),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => untar(zstd::Decoder::new(input)?, dir),
        // A self-extracting zip archive starts with a program.
        [b'M', b'Z', ..] | [0x7f, b'E', b'L', b'F', ..] => unzip(file, dir),
        _ => untar(input, dir),
    }
}

fn unzip(file: &Path, dir: &Path) -> io::Result<()> {
    let links = SymlinkExtractAction::ExtractNoRestrictions;
    let options = ExtractOptions::default().symlink_action(links);
    zip::ZipArchive::new(File::open(file)?)
        .and_then(|mut archive| archive.extract_with_options(dir, options))
        .map_err(io::Error::other)
}

fn untar(input: impl Read, dir: &Path) -> io::Result<()> {
    let (start, input) = peek(input)?;
    if !start.is_empty() && !is_tar(&start) {
        return Err(io::Error::other("unknown archive format"));
    }
    let mut archive = tar::Archive::new(input);
    let mut dirs = Vec::new();
    for entry in archive.entries()? {
        let mut entry = entry?;
        if entry.header().entry_type().is_dir() {
            dirs.push(entry);
            continue;
        }
        let path = inside(&entry.path()?);
        let size = sparse::size_of(&mut entry)?;
        if entry.unpack_in(dir)?
            && let Some(size) = size
        {
            sparse::expand(&dir.join(path), size)?;
        }
    }
    // Directories come last, innermost first, because their modes may forbid writing.
    dirs.sort_by(|a, b| b.path_bytes().cmp(&a.path_bytes()));
    for mut entry in dirs {
        entry.unpack_in(dir)?;
    }
    Ok(())
}

/// Returns the path at which the library stores an entry.
fn inside(path: &Path) -> PathBuf {
    let parts = path.components();
    parts
        .filter(|part| matches!(part, Component::Normal(_)))
        .collect()
}

/// Returns the first 512 bytes, the size of a tar header, and the complete input.
fn peek(mut input: impl Read) -> io::Result<(Vec<u8>, impl Read)> {
    let mut start = Vec::new();
    input.by_ref().take(512).read_to_end(&mut start)?;
    Ok((start.clone(), Cursor::new(start).chain(input)))
}

/// Checks the first header's checksum, because old archives have no magic number.
fn is_tar(start: &[u8]) -> bool {
    let Ok(header) = <&[u8; 512]>::try_from(start) else {
        return false;
    };
    let (before, rest) = header.split_at(148);
    let sum: u32 = before
        .iter()
        .chain(b"        ")
        .chain(&rest[8..])
        .map(|byte| u32::from(*byte))
        .sum();
    // An empty archive is all zeros.
    let known = tar::Header::from_byte_slice(header).cksum();
    known.is_ok_and(|known| known == sum) || header.iter().all(|byte| *byte == 0)
}
