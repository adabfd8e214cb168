//! Writes copied files where `cp -r` would. A task chooses their names and their links, so nothing
//! is written through a link below the path that the user has named.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use caprock_trees::download::{Item, Kind};
use caprock_trees::times::{self, Times};

use crate::output;

/// Where the entries of an archive go.
pub struct Destination {
    target: Target,
    /// The number of files and links that were written, and their size.
    pub files: u64,
    pub bytes: u64,
    /// What [`Destination::finish`] gives a time, and those times.
    written: (Vec<PathBuf>, Times),
    spellings: Spellings,
}

enum Target {
    Directory {
        root: PathBuf,
        /// The name of the only top-level entry, and its name in `root`.
        top: Option<(PathBuf, PathBuf)>,
    },
    /// Standard output, a device, a pipe or the target of a link, which is written to and not
    /// replaced.
    Stream {
        path: PathBuf,
        opened: Option<Box<dyn Write + Send>>,
    },
}

impl Destination {
    /// Prepares for an archive that holds only `top`, or else the contents of a directory.
    pub fn new(path: &Path, top: Option<&str>) -> io::Result<Self> {
        let is_special = path.is_symlink() || path.metadata().is_ok_and(|it| !it.is_file());
        let target = if path == Path::new("-") || (is_special && !path.is_dir()) {
            Target::Stream {
                path: path.to_owned(),
                opened: None,
            }
        } else if let (Some(top), Some(name), false) = (top, path.file_name(), path.is_dir()) {
            let mut name = name.to_owned();
            // With a trailing slash, only a directory can be created under this name.
            if path.as_os_str().as_encoded_bytes().ends_with(b"/") {
                name.push("/");
            }
            Target::Directory {
                root: path.parent().unwrap_or(path).to_owned(),
                top: Some((top.into(), name.into())),
            }
        } else {
            if !path.is_dir() {
                fs::create_dir(path).map_err(|error| cannot_write(path, &error))?;
            }
            Target::Directory {
                root: path.to_owned(),
                top: top.map(|top| (top.into(), top.into())),
            }
        };
        Ok(Self {
            target,
            files: 0,
            bytes: 0,
            written: Default::default(),
            spellings: Spellings::default(),
        })
    }

    /// Returns the file or the directory that the copy has become.
    pub fn written(&self) -> PathBuf {
        match &self.target {
            Target::Directory {
                root,
                top: Some((_, name)),
            } => root.join(name),
            Target::Directory { root: path, .. } | Target::Stream { path, .. } => path.clone(),
        }
    }

    /// Returns the local file or link that [`Destination::add`] would replace or truncate.
    pub fn existing(&self, item: &Item) -> Option<PathBuf> {
        match &self.target {
            Target::Directory { root, top } => {
                let path = root.join(local_path(item, top.as_ref()).ok()?);
                let is_replaced = path.symlink_metadata().is_ok_and(|it| !it.is_dir());
                (is_replaced && item.kind != Kind::Directory).then_some(path)
            }
            Target::Stream { path, opened: None } if path != Path::new("-") => {
                path.canonicalize().ok().filter(|it| it.is_file())
            }
            Target::Stream { .. } => None,
        }
    }

    /// Returns whether written bytes cannot be taken back.
    pub fn is_stream(&self) -> bool {
        matches!(self.target, Target::Stream { .. })
    }

    /// Gives the written entries their times, none of which is in the future of this machine.
    pub fn finish(&mut self) -> io::Result<()> {
        let (paths, mut times) = std::mem::take(&mut self.written);
        times.leave_future();
        for (path, time) in paths.iter().zip(times.0) {
            // Some network and FUSE file systems let nobody set a time.
            let lacks_times = [ErrorKind::PermissionDenied, ErrorKind::Unsupported];
            if let Err(error) = times::set(path, time)
                && !lacks_times.contains(&error.kind())
            {
                return Err(cannot_write(path, &error));
            }
        }
        Ok(())
    }

    /// Writes one entry.
    pub fn add(&mut self, item: &Item, content: &mut dyn Read) -> io::Result<()> {
        self.bytes += match &mut self.target {
            Target::Directory { root, top } => {
                let path = local_path(item, top.as_ref())?;
                let whole = root.join(&path);
                // A directory of the user keeps its time.
                let has_time =
                    item.modified != 0 && (item.kind != Kind::Directory || !whole.is_dir());
                let claimed = self.spellings.claim(root, &path);
                let written =
                    claimed.and_then(|()| write(root, &path, &item.kind, item.mode, content));
                let size = written.map_err(|error| cannot_write(&whole, &error))?;
                if has_time {
                    self.written.0.push(whole);
                    self.written.1.0.push(item.modified);
                }
                size
            }
            Target::Stream { path, opened } => {
                if !matches!(item.kind, Kind::File { .. }) {
                    let name = item.path.display();
                    let text = format!("{name} is not a regular file: copy it into a directory");
                    return Err(io::Error::other(text));
                }
                let stream: &mut dyn Write = match opened {
                    Some(stream) => stream,
                    None => opened.insert(open(path)?),
                };
                io::copy(content, stream).map_err(|error| cannot_write(path, &error))?
            }
        };
        self.files += u64::from(item.kind != Kind::Directory);
        Ok(())
    }
}

/// Notices when a file system takes a name for another, as a Windows drive does that ignores case.
#[derive(Default)]
struct Spellings(BTreeMap<PathBuf, BTreeSet<OsString>>);

impl Spellings {
    /// Fails if writing to a path would replace a file of another name.
    fn claim(&mut self, root: &Path, path: &Path) -> io::Result<()> {
        let mut directory = Path::new(".").join(root);
        for name in path {
            let names = self.0.entry(directory.clone()).or_default();
            if !names.contains(name)
                && directory.join(name).symlink_metadata().is_ok()
                && let Ok(entries) = fs::read_dir(&directory)
            {
                names.extend(entries.flatten().map(|it| it.file_name()));
                if !names.contains(name) {
                    let text = "this file system takes its name for another: copy it elsewhere";
                    return Err(io::Error::other(text));
                }
            }
            directory.push(name);
            names.insert(name.to_owned());
        }
        Ok(())
    }
}

fn local_path(item: &Item, top: Option<&(PathBuf, PathBuf)>) -> io::Result<PathBuf> {
    let Some((top, name)) = top else {
        return Ok(item.path.clone());
    };
    match item.path.strip_prefix(top) {
        Ok(below) if below.as_os_str().is_empty() => Ok(name.clone()),
        Ok(below) => Ok(name.join(below)),
        Err(_) => {
            let path = item.path.display();
            let text = format!("the archive has {path}, which was not asked for");
            Err(io::Error::other(text))
        }
    }
}

/// Writes an entry below `root`, and returns its size. As for `cp`, the umask applies to its mode.
fn write(
    root: &Path,
    path: &Path,
    kind: &Kind,
    mode: u32,
    content: &mut dyn Read,
) -> io::Result<u64> {
    let mut parent = Path::new(".").join(root);
    for part in path.parent().into_iter().flatten() {
        parent.push(part);
        make_directory(&parent, 0o777)?;
    }
    let path = root.join(path);
    // A broken download must not leave a partial file under the final name. The rename also
    // replaces a link instead of following it.
    let mut partial = tempfile::Builder::new();
    match kind {
        // Without these permissions, the directory could not be filled.
        Kind::Directory => make_directory(&path, mode | 0o700).map(|()| 0),
        Kind::File { .. } => {
            partial.permissions(Permissions::from_mode(mode));
            let mut file = partial.tempfile_in(parent)?;
            let size = io::copy(content, file.as_file_mut())?;
            file.persist(path)?;
            Ok(size)
        }
        Kind::Link { target } => {
            let link = partial.make_in(parent, |name| symlink(target, name))?;
            link.persist(path)?;
            Ok(0)
        }
    }
}

fn make_directory(path: &Path, mode: u32) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(existing) if existing.is_dir() => Ok(()),
        Ok(_) => {
            let text = format!("{} is a file or a link, not a directory", path.display());
            Err(io::Error::other(text))
        }
        Err(_) => DirBuilder::new().mode(mode).create(path),
    }
}

fn open(path: &Path) -> io::Result<Box<dyn Write + Send>> {
    if path == Path::new("-") {
        return Ok(Box::new(Stdout));
    }
    let file = File::create(path).map_err(|error| cannot_write(path, &error))?;
    Ok(Box::new(file))
}

fn cannot_write(path: &Path, error: &io::Error) -> io::Error {
    io::Error::other(format!("cannot copy to {}: {error}", path.display()))
}

/// Standard output, which fails once its reader has left.
struct Stdout;

impl Write for Stdout {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        output::write_out(data).map_err(io::Error::other)?;
        Ok(if output::is_closed() { 0 } else { data.len() })
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: Kind = Kind::File { size: 4 };

    fn copy(to: &Path, top: Option<&str>, entries: &[(&str, Kind)]) -> io::Result<()> {
        let mut destination = Destination::new(to, top)?;
        for (path, kind) in entries {
            let item = Item {
                path: path.into(),
                kind: kind.clone(),
                mode: 0o700,
                modified: 0,
            };
            destination.add(&item, &mut &b"text"[..])?;
        }
        Ok(())
    }

    #[test]
    fn existing_directory_receives_the_copy_and_a_new_name_becomes_it() {
        let dir = tempfile::tempdir().unwrap();
        let at = |path: &str| dir.path().join(path);
        let out = [("out", Kind::Directory), ("out/run", FILE)];
        copy(&at("new"), Some("out"), &out).unwrap();
        copy(&at("new"), Some("out"), &out).unwrap();
        copy(&at("slash/"), Some("out"), &out).unwrap();
        copy(&at("file"), Some("run"), &[("run", FILE)]).unwrap();
        copy(&at("all"), None, &[("3/run", FILE)]).unwrap();
        for path in ["new/run", "new/out/run", "slash/run", "file", "all/3/run"] {
            assert_eq!(fs::read_to_string(at(path)).unwrap(), "text", "{path}");
            let mode = at(path).metadata().unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o700, "{path}");
        }
        assert!(copy(&at("missing/"), Some("run"), &[("run", FILE)]).is_err());
    }

    #[test]
    fn nothing_is_written_through_a_link() {
        let dir = tempfile::tempdir().unwrap();
        let (to, outside) = (dir.path().join("to"), dir.path().join("outside"));
        fs::create_dir(&outside).unwrap();
        let link = |target: PathBuf| ("out", Kind::Link { target });
        let through = [link(outside.clone()), ("out/file", FILE)];
        assert!(copy(&dir.path().join("renamed"), Some("out"), &through).is_err());
        assert!(copy(&to, None, &through).is_err());
        // The link of the earlier copy is still there.
        assert!(copy(&to, Some("out"), &[("out", Kind::Directory)]).is_err());
        copy(&to, None, &[link(outside.join("file")), ("out", FILE)]).unwrap();
        assert!(copy(&to, Some("out"), &[("other", FILE)]).is_err());
        assert_eq!(fs::read_dir(outside).unwrap().count(), 0);
    }
}
