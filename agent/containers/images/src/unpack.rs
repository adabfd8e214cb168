//! Unpacks a layer's tar file into the format of overlayfs: a deleted file becomes a 0/0 character
//! device, and an opaque directory gets an extended attribute.

mod entries;
mod root;

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io::{self, BufWriter, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, Dir, FileType, Gid, Mode, OFlags, Stat, Timespec, Timestamps, Uid, XattrFlags,
};
use rustix::io::Errno;
use tar::EntryType;

use entries::{Entries, Entry};
use root::{Place, Root, is_dir};

/// The name prefix of an entry that deletes a file of the lower layers.
const WHITEOUT: &[u8] = b".wh.";
/// The prefix of reserved names, which are ignored except for the opaque marker.
const RESERVED: &[u8] = b".wh..wh.";
/// Marks its directory as opaque, which hides the contents of the lower layers.
const OPAQUE: &[u8] = b".wh..wh..opq";
const BLOCK: u64 = 4096;

/// The result of unpacking a layer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unpacked {
    /// The approximate size on disk.
    pub bytes: u64,
    /// Whether the layer hides all lower layers.
    pub hides_all: bool,
}

/// Unpacks a layer into an empty directory. With `superuser`, owners, devices and capabilities are
/// preserved. Otherwise this process's user owns everything.
///
/// Errors name the entry. The caller must then delete the directory.
pub fn unpack(input: impl Read, dir: &Path, superuser: bool) -> io::Result<Unpacked> {
    let mut layer = Layer {
        root: Root::open(dir)?,
        superuser,
        dirs: BTreeMap::new(),
        unpacked: Unpacked {
            bytes: BLOCK,
            hides_all: false,
        },
    };
    let mut entries = Entries::new(input);
    while let Some(entry) = entries.next_entry()? {
        let added = layer.add(&entry, &mut entries);
        added.map_err(|error| named(&entry.path, &error))?;
    }
    layer.finish()?;
    // The trailing padding is part of the digest.
    io::copy(&mut entries.into_inner(), &mut io::sink())?;
    Ok(layer.unpacked)
}

fn named(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("'{}': {error}", path.display()))
}

struct Layer {
    root: Root,
    superuser: bool,
    /// Directory modes and times. They are applied last, because adding an entry changes the time,
    /// and the mode may forbid adding entries.
    dirs: BTreeMap<PathBuf, (Mode, Timestamps)>,
    unpacked: Unpacked,
}

impl Layer {
    fn add(&mut self, entry: &Entry, entries: &mut Entries<impl Read>) -> io::Result<()> {
        let path = root::below_root(&entry.path)?;
        let place = self.root.place(&path)?;
        self.unpacked.bytes += entry.size.next_multiple_of(BLOCK);
        let name = place.name.as_bytes();
        if name == OPAQUE {
            return self.hide_all_below(&path, &place);
        }
        if name.starts_with(RESERVED) {
            return Ok(());
        }
        if let Some(hidden) = name.strip_prefix(WHITEOUT) {
            return self.delete(OsStr::from_bytes(hidden), place.dir);
        }
        if entry.kind.is_dir() {
            return self.dir(path, &place, entry);
        }
        if path.as_os_str().is_empty() {
            return Err(io::Error::other("the root of a layer must be a directory"));
        }
        if place.stat()?.is_some() {
            place.clear()?;
            self.dirs.retain(|dir, _| !dir.starts_with(&path));
        }
        match entry.kind {
            EntryType::Regular | EntryType::Continuous => {
                self.file(&place, entry, entries.content())
            }
            EntryType::Symlink => {
                rustix::fs::symlinkat(&entry.link, &place.dir, &place.name)?;
                self.own(&place, entry)?;
                set_times(&place, entry)
            }
            EntryType::Link => self.hard_link(&place, &entry.link),
            EntryType::Char => self.node(&place, entry, FileType::CharacterDevice),
            EntryType::Block => self.node(&place, entry, FileType::BlockDevice),
            EntryType::Fifo => self.node(&place, entry, FileType::Fifo),
            other => Err(io::Error::other(format!(
                "entries of type {:?} are not supported in a layer",
                char::from(other.as_byte())
            ))),
        }
    }

    fn file(&self, place: &Place, entry: &Entry, mut content: impl Read) -> io::Result<()> {
        let file = place.open(OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
        let mut writer = BufWriter::with_capacity(128 << 10, file);
        io::copy(&mut content, &mut writer)?;
        let file = writer
            .into_inner()
            .map_err(io::IntoInnerError::into_error)?;
        // The order matters, because changing the owner clears capabilities and setuid bits.
        self.own(place, entry)?;
        self.set_attributes(&file, entry)?;
        rustix::fs::fchmod(&file, mode(entry))?;
        Ok(rustix::fs::futimens(&file, &times(entry))?)
    }

    fn dir(&mut self, path: PathBuf, place: &Place, entry: &Entry) -> io::Result<()> {
        let before = place.stat()?;
        if !before.as_ref().is_some_and(is_dir) {
            place.clear()?;
            rustix::fs::mkdirat(&place.dir, &place.name, Mode::from_raw_mode(0o700))?;
        }
        let dir = place.open(OFlags::RDONLY | OFlags::DIRECTORY)?;
        if before.as_ref().is_some_and(is_whiteout) {
            self.set_opaque(&dir)?;
        }
        self.own(place, entry)?;
        self.set_attributes(&dir, entry)?;
        self.unpacked.bytes += BLOCK;
        self.dirs.insert(path, (mode(entry), times(entry)));
        Ok(())
    }

    /// Creates a hard link to a file in the same layer.
    fn hard_link(&self, place: &Place, target: &Path) -> io::Result<()> {
        let target = root::below_root(target)?;
        let linked = self.root.place(&target).and_then(|target| {
            let (from, to) = (&target.dir, &place.dir);
            rustix::fs::linkat(from, &target.name, to, &place.name, AtFlags::empty())?;
            Ok(())
        });
        linked.map_err(|error| {
            let text = format!("a link to '{}': {error}", target.display());
            io::Error::new(error.kind(), text)
        })
    }

    fn node(&self, place: &Place, entry: &Entry, kind: FileType) -> io::Result<()> {
        if !self.superuser && kind != FileType::Fifo {
            // A rootless container could not open the device anyway.
            tracing::debug!(path = ?entry.path, "skipping a device in a layer");
            return Ok(());
        }
        let device = rustix::fs::makedev(entry.device.0, entry.device.1);
        let device = if kind == FileType::Fifo { 0 } else { device };
        rustix::fs::mknodat(
            &place.dir,
            &place.name,
            kind,
            Mode::from_raw_mode(0o600),
            device,
        )?;
        self.own(place, entry)?;
        rustix::fs::chmodat(&place.dir, &place.name, mode(entry), AtFlags::empty())?;
        set_times(place, entry)
    }

    /// Creates a whiteout, which hides this name in the lower layers.
    fn delete(&self, name: &OsStr, dir: OwnedFd) -> io::Result<()> {
        if matches!(name.as_bytes(), b"" | b"." | b"..") {
            return Err(io::Error::other("the whiteout has no valid name"));
        }
        // In an opaque directory, the whiteout itself would be visible.
        if self.is_opaque(&dir)? {
            return Ok(());
        }
        let place = Place {
            dir,
            name: name.to_owned(),
        };
        match place.stat()? {
            None => make_whiteout(&place),
            // This layer has recreated the file.
            Some(stat) if is_dir(&stat) => {
                self.set_opaque(&place.open(OFlags::RDONLY | OFlags::DIRECTORY)?)
            }
            Some(_) => Ok(()),
        }
    }

    /// Makes the entry's directory opaque, and removes the earlier whiteouts in it.
    fn hide_all_below(&mut self, path: &Path, mark: &Place) -> io::Result<()> {
        // Overlayfs ignores the attribute on a layer's root.
        if path.parent().is_none_or(|dir| dir.as_os_str().is_empty()) {
            self.unpacked.hides_all = true;
        }
        self.set_opaque(&mark.dir)?;
        for found in Dir::read_from(&mark.dir)? {
            let name = OsStr::from_bytes(found?.file_name().to_bytes()).to_owned();
            let stat = rustix::fs::statat(&mark.dir, &name, AtFlags::SYMLINK_NOFOLLOW)?;
            if is_whiteout(&stat) {
                rustix::fs::unlinkat(&mark.dir, &name, AtFlags::empty())?;
            }
        }
        Ok(())
    }

    /// Returns the attribute that marks an opaque directory. An unprivileged overlay mount reads
    /// the `user.` attribute.
    fn opaque(&self) -> &'static str {
        if self.superuser {
            "trusted.overlay.opaque"
        } else {
            "user.overlay.opaque"
        }
    }

    fn set_opaque(&self, dir: &impl AsFd) -> io::Result<()> {
        let name = self.opaque();
        rustix::fs::fsetxattr(dir, name, b"y", XattrFlags::empty()).map_err(|error| {
            let text = format!("cannot set the attribute {name}, which overlayfs needs: {error}");
            io::Error::new(error.kind(), text)
        })
    }

    fn is_opaque(&self, dir: &impl AsFd) -> io::Result<bool> {
        let mut value = [0_u8; 1];
        match rustix::fs::fgetxattr(dir, self.opaque(), &mut value) {
            Ok(_) => Ok(value == *b"y"),
            Err(Errno::NODATA | Errno::NOTSUP) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn own(&self, place: &Place, entry: &Entry) -> io::Result<()> {
        if !self.superuser {
            return Ok(());
        }
        let (owner, group) = (Uid::from_raw(entry.owner), Gid::from_raw(entry.group));
        Ok(rustix::fs::chownat(
            &place.dir,
            &place.name,
            Some(owner),
            Some(group),
            AtFlags::SYMLINK_NOFOLLOW,
        )?)
    }

    fn set_attributes(&self, file: &impl AsFd, entry: &Entry) -> io::Result<()> {
        for (name, value) in &entry.attributes {
            if !self.may_have(name) {
                continue;
            }
            match rustix::fs::fsetxattr(file, name, value, XattrFlags::empty()) {
                // The file system may not support ACLs and similar attributes.
                Err(Errno::NOTSUP) => {
                    tracing::debug!(?name, path = ?entry.path, "skipping an attribute");
                }
                set => set.map_err(|error| {
                    let text = format!("cannot set the attribute {}: {error}", name.display());
                    io::Error::new(error.kind(), text)
                })?,
            }
        }
        Ok(())
    }

    /// Returns whether an extended attribute is preserved. Those that control overlayfs or security
    /// modules are not.
    fn may_have(&self, name: &OsString) -> bool {
        let name = name.as_bytes();
        let of_overlayfs = name.starts_with(b"user.overlay.");
        match name {
            b"security.capability" => self.superuser,
            b"system.posix_acl_access" | b"system.posix_acl_default" => self.superuser,
            _ => name.starts_with(b"user.") && !of_overlayfs,
        }
    }

    /// Applies directory modes and times, innermost first.
    fn finish(&self) -> io::Result<()> {
        for (path, (mode, times)) in self.dirs.iter().rev() {
            let set = || -> io::Result<()> {
                let place = self.root.place(path)?;
                let dir = place.open(OFlags::RDONLY | OFlags::DIRECTORY)?;
                rustix::fs::fchmod(&dir, *mode)?;
                Ok(rustix::fs::futimens(&dir, times)?)
            };
            set().map_err(|error| named(path, &error))?;
        }
        Ok(())
    }
}

fn mode(entry: &Entry) -> Mode {
    Mode::from_raw_mode(entry.mode & 0o7777)
}

fn times(entry: &Entry) -> Timestamps {
    let time = Timespec {
        tv_sec: entry.modified,
        tv_nsec: 0,
    };
    Timestamps {
        last_access: time,
        last_modification: time,
    }
}

fn set_times(place: &Place, entry: &Entry) -> io::Result<()> {
    let flags = AtFlags::SYMLINK_NOFOLLOW;
    Ok(rustix::fs::utimensat(
        &place.dir,
        &place.name,
        &times(entry),
        flags,
    )?)
}

fn make_whiteout(place: &Place) -> io::Result<()> {
    let kind = FileType::CharacterDevice;
    Ok(rustix::fs::mknodat(
        &place.dir,
        &place.name,
        kind,
        Mode::empty(),
        0,
    )?)
}

fn is_whiteout(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode) == FileType::CharacterDevice && stat.st_rdev == 0
}

#[cfg(test)]
mod tests;
