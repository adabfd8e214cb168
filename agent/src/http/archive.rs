//! `/files/archive`: a file or a directory of a sandbox, as a tar.
//!
//! The requested path is resolved like that of any download. Below it, each entry is opened by its
//! name in a directory that is already open, and links are archived as links. So a task cannot lead
//! the agent out of its sandbox, even by replacing files meanwhile.

use std::collections::BTreeMap;
use std::ffi::{CStr, OsStr};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use caprock_http::download::{self, Sink};
use caprock_http::{Reply, reply};
use caprock_trees::download::{Item, Kind, Writer, top_name};
use caprock_trees::times::time_of;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags};
use rustix::io::Errno;

use super::{Context, Refusal, files};

/// Each level holds a file descriptor and a part of the stack.
const DEPTH_MAX: usize = 128;

/// Serves `/files/archive`.
pub async fn serve(context: &Context, query: &BTreeMap<String, String>) -> Result<Reply, Refusal> {
    let path = files::path_of(query)?;
    let name = top_name(&path).map(PathBuf::from);
    let file = files::open(context, path).await?;
    let (metadata, file) = files::blocking(move || Ok((file.metadata()?, file))).await?;
    if !(metadata.is_dir() || metadata.is_file() && name.is_some()) {
        return Err(reply::bad_request("Expecting a regular file or a directory.").into());
    }
    let owner = context.permission.sandbox_owner.get();
    let owner = owner.map(ToString::to_string).unwrap_or_default();
    let work = move |sink: &mut Sink| write(file, &name.unwrap_or_default(), sink);
    download::start(&owner, Box::new(work)).await
}

/// Archives a file or a directory under this name. An empty name means the directory's contents.
fn write(file: File, name: &Path, output: impl Write) -> io::Result<()> {
    let mut walk = Walk {
        writer: Writer::new(output),
        problems: Vec::new(),
    };
    let outcome = walk.add(file, name);
    walk.note(name, outcome)?;
    walk.writer.finish(&walk.problems)
}

struct Walk<W> {
    writer: Writer<W>,
    problems: Vec<String>,
}

impl<W: Write> Walk<W> {
    /// Records why an entry is left out. It fails only if the archive cannot continue.
    fn note(&mut self, path: &Path, outcome: io::Result<()>) -> io::Result<()> {
        match outcome {
            Err(error) if self.writer.is_broken() => return Err(error),
            Err(error) => {
                let text = format!("cannot read {}: {error}", path.display());
                self.problems.push(text);
            }
            Ok(()) => {}
        }
        Ok(())
    }

    fn add(&mut self, mut file: File, path: &Path) -> io::Result<()> {
        let metadata = file.metadata()?;
        let item = |kind| Item {
            path: path.to_owned(),
            kind,
            mode: metadata.mode(),
            modified: time_of(metadata.mtime(), metadata.mtime_nsec()),
        };
        if metadata.is_file() {
            let size = metadata.len();
            return self.writer.add(&item(Kind::File { size }), &mut file);
        }
        if !metadata.is_dir() {
            return Ok(());
        }
        if path.components().count() > DEPTH_MAX {
            return Err(io::Error::other("the directories are nested too deeply"));
        }
        if !path.as_os_str().is_empty() {
            self.writer.add(&item(Kind::Directory), &mut io::empty())?;
        }
        let entries = Dir::read_from(&file)?.map(|entry| entry.map(|it| it.file_name().to_owned()));
        let mut names = entries.collect::<Result<Vec<_>, Errno>>()?;
        names.retain(|name| !matches!(name.to_bytes(), b"." | b".."));
        names.sort();
        for name in names {
            let path = path.join(OsStr::from_bytes(name.to_bytes()));
            match self.add_child(&file, &name, &path) {
                // A running task may have deleted it since the listing.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                outcome => self.note(&path, outcome)?,
            }
        }
        Ok(())
    }

    fn add_child(&mut self, directory: &File, name: &CStr, path: &Path) -> io::Result<()> {
        let stat = rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?;
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::Symlink => {
                let target = rustix::fs::readlinkat(directory, name, Vec::new())?;
                let link = Item {
                    path: path.to_owned(),
                    kind: Kind::Link {
                        target: OsStr::from_bytes(target.to_bytes()).into(),
                    },
                    mode: stat.st_mode,
                    modified: time_of(stat.st_mtime, stat.st_mtime_nsec),
                };
                self.writer.add(&link, &mut io::empty())
            }
            FileType::RegularFile | FileType::Directory => {
                // It may have become a link or a pipe since it was examined.
                let how = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
                let opened = rustix::fs::openat(directory, name, how, Mode::empty())?;
                self.add(opened.into(), path)
            }
            // Pipes, sockets and devices have no content to copy.
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use caprock_trees::download::read;

    use super::*;

    #[test]
    fn links_are_archived_but_not_followed() {
        let work = tempfile::tempdir().unwrap();
        let out = work.path().join("out");
        fs::create_dir_all(out.join("plots")).unwrap();
        fs::write(out.join("plots/loss"), "inside").unwrap();
        fs::write(work.path().join("secret"), "outside").unwrap();
        symlink(work.path(), out.join("door")).unwrap();
        symlink("../secret", out.join("peek")).unwrap();
        rustix::fs::mkfifoat(rustix::fs::CWD, out.join("pipe"), Mode::RWXU).unwrap();
        let mut bytes = Vec::new();
        write(File::open(&out).unwrap(), Path::new("out"), &mut bytes).unwrap();
        let mut found = Vec::new();
        let listed = read(&mut &bytes[..], &mut |item, content| {
            let text = io::read_to_string(content)?;
            found.push(format!("{}={text}", item.path.display()));
            Ok(())
        });
        listed.unwrap();
        let expected = "out= out/door= out/peek= out/plots= out/plots/loss=inside";
        assert_eq!(found.join(" "), expected);
    }
}
