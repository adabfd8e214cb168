//! Finds an image in a directory of archives, by file name or by the names inside the archives.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::archive::{Archive, Contents, Entry};
use crate::error::PullError;
use crate::name::Name;

const SUFFIXES: [&str; 5] = [".tar", ".tar.gz", ".tgz", ".tar.zst", ".tzst"];
/// Maximum depth of subdirectories, which mirror the parts of an image name.
const MAX_DEPTH: usize = 8;
/// Maximum number of image names in an error.
const SHOWN: usize = 10;

/// An archive, and the image name that its path implies.
#[derive(Debug)]
struct Candidate {
    path: PathBuf,
    image_name: String,
}

/// Opens the archive that has the image.
pub fn find(
    root: &Path,
    requested: &Name,
    scratch: &Path,
) -> Result<(Archive, Contents), PullError> {
    let cannot = |error| PullError::read(format!("'{}'", root.display()), error);
    let mut candidates = Vec::new();
    if root.is_file() {
        candidates.push(Candidate {
            path: root.to_owned(),
            image_name: String::new(),
        });
    } else {
        search(root, "", 0, &mut candidates).map_err(cannot)?;
    }
    // Files with the name that Mesos expects, such as `busybox:latest.tar`, are tried first.
    let matches_path = |candidate: &Candidate| names_image(&candidate.image_name, requested);
    candidates.sort_by(|a, b| (!matches_path(a), &a.path).cmp(&(!matches_path(b), &b.path)));
    let mut names = Vec::new();
    let mut unreadable = Vec::new();
    for candidate in &candidates {
        let failed = |error| PullError::Archive {
            path: candidate.path.clone(),
            source: Box::new(error),
        };
        let open = || -> Result<_, PullError> {
            let archive = Archive::open(&candidate.path, scratch)?;
            let entries = archive.entries()?;
            let found = match &requested.digest {
                Some(digest) => archive.by_digest(digest)?,
                None => None,
            };
            Ok((archive, entries, found))
        };
        match open() {
            Ok((archive, mut entries, by_digest)) => {
                let by_name = || {
                    entries
                        .iter()
                        .position(|e| fits(e, candidate, requested, entries.len()))
                };
                let entry = match (&requested.digest, by_digest) {
                    (Some(_), found) => found,
                    (None, _) => by_name().map(|found| entries.swap_remove(found)),
                };
                if let Some(entry) = entry {
                    let contents = archive.contents(&entry).map_err(failed)?;
                    return Ok((archive, contents));
                }
                let named = |entry: &Entry| match entry.names.as_slice() {
                    [] => candidate.image_name.clone(),
                    names => names.join(", "),
                };
                names.extend(entries.iter().map(named));
            }
            // The file name matches, so its error is the relevant one.
            Err(cause) if matches_path(candidate) => return Err(failed(cause)),
            Err(cause) => unreadable.push(failed(cause)),
        }
    }
    Err(missing(root, &names, &unreadable))
}

fn missing(root: &Path, names: &[String], unreadable: &[PullError]) -> PullError {
    let shown = names.iter().take(SHOWN).cloned().collect::<Vec<_>>();
    let more = match names.len().saturating_sub(SHOWN) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let there = match shown.join(", ") {
        shown if shown.is_empty() => "no images".to_owned(),
        shown => format!("{shown}{more}"),
    };
    let but = match unreadable.first() {
        None => String::new(),
        Some(first) => format!(
            "; {} archives cannot be read, such as {first}",
            unreadable.len()
        ),
    };
    PullError::NotInDirectory {
        root: root.into(),
        found: there + &but,
    }
}

fn search(
    dir: &Path,
    above: &str,
    depth: usize,
    candidates: &mut Vec<Candidate>,
) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let image_name = format!("{above}{name}");
        if path.is_dir() {
            if path.join("index.json").is_file() || path.join("manifest.json").is_file() {
                candidates.push(Candidate { path, image_name });
            } else if depth < MAX_DEPTH {
                search(&path, &format!("{image_name}/"), depth + 1, candidates)?;
            }
            continue;
        }
        let stem = SUFFIXES
            .iter()
            .find_map(|suffix| image_name.strip_suffix(suffix));
        if let Some(image_name) = stem.map(str::to_owned) {
            candidates.push(Candidate { path, image_name });
        }
    }
    Ok(())
}

fn names_image(text: &str, requested: &Name) -> bool {
    text.parse::<Name>().is_ok_and(|name| name.same(requested))
}

/// Returns whether an entry is the requested image. `of` is the number of entries in its archive.
fn fits(entry: &Entry, candidate: &Candidate, requested: &Name, of: usize) -> bool {
    let named = entry.names.iter().any(|name| {
        // OCI layouts hold tags or short names.
        let tag = !name.contains([':', '/']);
        names_image(name, requested)
            || (tag && names_image(&format!("{}:{name}", candidate.image_name), requested))
    });
    // The path identifies the image if it includes a tag, or if the entry has no name.
    let explicit = candidate
        .image_name
        .rsplit('/')
        .next()
        .is_some_and(|last| last.contains(':'));
    let by_path = of == 1 && (explicit || entry.names.is_empty());
    named || (by_path && names_image(&candidate.image_name, requested))
}
