//! Creates, checks and deletes a persistent volume, with the help of its marker.
//!
//! The marker is a file that is named by the volume's token. It is beside the volume's directory,
//! so tasks do not see it and it vanishes with the disk. A directory that is itself a mount point
//! has no such place, so its marker records that fact, and the directory has the token as an
//! extended attribute.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use caprock_agent_core::{Volume, VolumeDisk, VolumeOutcome, VolumeStep, VolumeWork};
use caprock_process::atomic_file::{self, Survives};
use rustix::fs::XattrFlags;

use super::{is_mount_point, path_of};
use crate::container::sandbox::create_directories;

/// Only a process with CAP_SYS_ADMIN can see an attribute in this namespace.
const LABEL: &str = "trusted.caprock.volume";
/// The words in a marker. One without any accepts whatever directory is there.
const MOUNTED: &str = "mounted";
const LABELLED: &str = "labelled";

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("{0}")]
    Absent(String),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Performs one step. This blocks for as long as the disk does.
pub fn tend(work_dir: &Path, work: &VolumeWork) -> VolumeOutcome {
    let place = match Place::of(work_dir, &work.volume, &work.token) {
        Ok(place) => place,
        Err(error) => return VolumeOutcome::Failed(error.to_string()),
    };
    if let Some(former) = &work.former
        && let Err(error) =
            Place::of(work_dir, former, &work.token).and_then(|it| it.move_to(&place))
    {
        return VolumeOutcome::Failed(error.to_string());
    }
    let (verb, result) = match work.step {
        VolumeStep::Create => ("create", place.create()),
        VolumeStep::Mark => ("mark", place.mark_existing()),
        VolumeStep::Check => ("check", place.check()),
        VolumeStep::Delete => ("delete", place.delete()),
        VolumeStep::Unmark => ("unmark", place.unmark()),
    };
    match result {
        Ok(()) => VolumeOutcome::Done,
        Err(Error::Absent(cause)) => VolumeOutcome::Absent(cause),
        Err(Error::Io(error)) => {
            VolumeOutcome::Failed(format!("cannot {verb} {}: {error}", place.dir.display()))
        }
    }
}

struct Place<'a> {
    dir: PathBuf,
    marker: PathBuf,
    token: &'a str,
    /// Whether the volume is a whole MOUNT disk.
    is_disk: bool,
}

impl<'a> Place<'a> {
    fn of(work_dir: &Path, volume: &Volume, token: &'a str) -> io::Result<Self> {
        let dir = path_of(work_dir, volume)?;
        let is_disk = matches!(volume.disk, VolumeDisk::Mount(_));
        let marker = match is_disk {
            true => work_dir.join("mount-markers").join(token),
            false => dir.with_file_name(format!(".caprock-{token}")),
        };
        Ok(Self {
            dir,
            marker,
            token,
            is_disk,
        })
    }

    /// Renames the directory and then its marker, so that a repeated call completes the move.
    fn move_to(&self, target: &Self) -> io::Result<()> {
        if self.dir == target.dir || !self.marker.try_exists()? {
            return Ok(());
        }
        let rename = |from: &Path, to: &Path| {
            to.parent().map_or(Ok(()), create_directories)?;
            fs::rename(from, to)?;
            sync_parent(to).and_then(|()| sync_parent(from))
        };
        if fs::symlink_metadata(&self.dir).is_ok() {
            rename(&self.dir, &target.dir).map_err(|error| {
                let (from, to) = (self.dir.display(), target.dir.display());
                io::Error::other(format!(
                    "cannot move {from} to {to}: {error}; move or mount its data there, and remove \
                     the first directory"
                ))
            })?;
        }
        rename(&self.marker, &target.marker)
    }

    fn create(&self) -> Result<(), Error> {
        if self.is_disk && !self.is_mounted()? {
            return Err(Error::Absent(self.unmounted()));
        }
        create_directories(&self.dir)?;
        Ok(self.mark()?)
    }

    /// Marks a volume that has never had a marker.
    fn mark_existing(&self) -> Result<(), Error> {
        if !self.is_mounted()? && self.is_disk && fs::read_dir(&self.dir)?.next().is_none() {
            return Err(Error::Absent(self.unmounted()));
        }
        Ok(self.mark()?)
    }

    fn check(&self) -> Result<(), Error> {
        // An operator may have moved the data to a disk of its own.
        if self.verify()? {
            self.mark()?;
        }
        Ok(())
    }

    fn delete(&self) -> Result<(), Error> {
        if !self.is_disk {
            self.read_marker()?;
            self.refuse_file()?;
            caprock_process::tree::remove(&self.dir).map_err(io::Error::from)?;
            return Ok(sync_parent(&self.dir)?);
        }
        self.verify()?;
        match caprock_process::tree::empty(&self.dir) {
            // The data behind a mount does not belong to the volume.
            Err(error) if error.has_only_mounts() => {
                tracing::warn!(%error, "a destroyed volume still contains mounts");
            }
            other => other.map_err(io::Error::from)?,
        }
        Ok(File::open(&self.dir)?.sync_all()?)
    }

    fn unmark(&self) -> Result<(), Error> {
        Ok(caprock_process::tree::remove(&self.marker).map_err(io::Error::from)?)
    }

    /// Compares the directory with its marker. Returns whether it has become a mount point.
    fn verify(&self) -> Result<bool, Error> {
        let is_mounted = self.is_mounted()?;
        let facts = self.read_marker()?;
        if facts.contains(MOUNTED) && !is_mounted {
            return Err(self.unproven(&self.unmounted()));
        }
        if facts.contains(LABELLED) && !self.has_label()? {
            let dir = self.dir.display();
            return Err(self.unproven(&format!("another disk is mounted on {dir}")));
        }
        Ok(is_mounted && !facts.contains(MOUNTED))
    }

    /// Fails if a file has taken the place of the directory, such as the archive of a backup.
    fn refuse_file(&self) -> Result<(), Error> {
        let is_file = match fs::metadata(&self.dir) {
            Ok(found) => !found.is_dir(),
            Err(error) => error.kind() == io::ErrorKind::NotADirectory,
        };
        match is_file {
            true => Err(Error::Absent(format!(
                "{} is not a directory; move the file away, and restore the volume's directory",
                self.dir.display()
            ))),
            false => Ok(()),
        }
    }

    fn is_mounted(&self) -> Result<bool, Error> {
        self.refuse_file()?;
        is_mount_point(&self.dir).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => Error::Absent(format!(
                "the directory {} does not exist; mount its disk",
                self.dir.display()
            )),
            _ => error.into(),
        })
    }

    fn read_marker(&self) -> Result<String, Error> {
        fs::read_to_string(&self.marker).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => {
                self.unproven(&format!("{} has no marker", self.dir.display()))
            }
            _ => error.into(),
        })
    }

    fn has_label(&self) -> io::Result<bool> {
        use rustix::io::Errno;
        let mut label = [0; 64];
        match rustix::fs::getxattr(&self.dir, LABEL, &mut label[..]) {
            Ok(length) => Ok(&label[..length] == self.token.as_bytes()),
            Err(Errno::NODATA | Errno::NOTSUP | Errno::RANGE) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn mark(&self) -> io::Result<()> {
        let mut facts = Vec::new();
        if is_mount_point(&self.dir)? {
            facts.push(MOUNTED);
            let token = self.token.as_bytes();
            // This needs root, and a file system with extended attributes.
            if rustix::fs::setxattr(&self.dir, LABEL, token, XattrFlags::empty()).is_ok() {
                File::open(&self.dir)?.sync_all()?;
                facts.push(LABELLED);
            }
        }
        self.marker.parent().map_or(Ok(()), create_directories)?;
        let text = facts.join(" ");
        atomic_file::replace_concurrently(&self.marker, text.as_bytes(), Survives::PowerFailure)
    }

    fn unmounted(&self) -> String {
        format!("no disk is mounted on {}", self.dir.display())
    }

    fn unproven(&self, cause: &str) -> Error {
        Error::Absent(format!(
            "{cause}; mount the volume's disk, or accept what is there: install -D /dev/null '{}'",
            self.marker.display()
        ))
    }
}

fn sync_parent(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(parent) => File::open(parent)?.sync_all(),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(work_dir: &Path, disk: &VolumeDisk, step: VolumeStep) -> VolumeOutcome {
        let (role, id, disk) = ("db".into(), "v1".into(), disk.clone());
        let (volume, token) = (Volume { role, id, disk }, "t".into());
        let work = VolumeWork {
            step,
            volume,
            former: None,
            token,
        };
        tend(work_dir, &work)
    }

    #[test]
    fn renamed_volume_keeps_its_data_however_far_an_earlier_attempt_came() {
        for is_half_done in [false, true] {
            let work_dir = tempfile::tempdir().unwrap();
            step(work_dir.path(), &VolumeDisk::WorkDir, VolumeStep::Create);
            let roles = work_dir.path().join("volumes/roles");
            fs::write(roles.join("db/v1/file"), "kept").unwrap();
            if is_half_done {
                fs::create_dir(roles.join("shop")).unwrap();
                fs::rename(roles.join("db/v1"), roles.join("shop/v2")).unwrap();
            }
            let volume = |role: &str, id: &str| Volume {
                role: role.into(),
                id: id.into(),
                disk: VolumeDisk::WorkDir,
            };
            let work = VolumeWork {
                step: VolumeStep::Check,
                volume: volume("shop", "v2"),
                former: Some(volume("db", "v1")),
                token: "t".into(),
            };
            for _ in 0..2 {
                assert_eq!(tend(work_dir.path(), &work), VolumeOutcome::Done);
            }
            assert_eq!(fs::read(roles.join("shop/v2/file")).unwrap(), b"kept");
            assert_eq!(fs::read_dir(roles.join("db")).unwrap().count(), 0);
        }
    }

    fn is_absent(outcome: &VolumeOutcome) -> bool {
        matches!(outcome, VolumeOutcome::Absent(_))
    }

    #[test]
    fn directory_without_its_marker_is_neither_used_nor_deleted() {
        let work = tempfile::tempdir().unwrap();
        let take = |it| step(work.path(), &VolumeDisk::WorkDir, it);
        let (disk, aside) = (work.path().join("volumes"), work.path().join("aside"));
        let dir = disk.join("roles/db/v1");
        assert!(is_absent(&take(VolumeStep::Mark)) && !dir.exists());
        assert_eq!(take(VolumeStep::Create), VolumeOutcome::Done);
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);

        fs::rename(&disk, &aside).unwrap();
        assert!(is_absent(&take(VolumeStep::Check)) && !dir.exists());
        fs::create_dir_all(&dir).unwrap();
        assert!(is_absent(&take(VolumeStep::Check)));
        assert!(is_absent(&take(VolumeStep::Delete)) && dir.exists());

        fs::remove_dir_all(&disk).unwrap();
        fs::rename(&aside, &disk).unwrap();
        for it in [
            VolumeStep::Check,
            VolumeStep::Delete,
            VolumeStep::Delete,
            VolumeStep::Unmark,
        ] {
            assert_eq!(take(it), VolumeOutcome::Done, "{it:?}");
        }
        assert_eq!(fs::read_dir(disk.join("roles/db")).unwrap().count(), 0);
    }

    #[test]
    fn file_in_place_of_the_directory_is_neither_used_nor_deleted() {
        let work = tempfile::tempdir().unwrap();
        let take = |it| step(work.path(), &VolumeDisk::WorkDir, it);
        let dir = work.path().join("volumes/roles/db/v1");
        assert_eq!(take(VolumeStep::Create), VolumeOutcome::Done);
        fs::remove_dir(&dir).unwrap();
        fs::write(&dir, "an archive").unwrap();
        for it in [VolumeStep::Mark, VolumeStep::Check, VolumeStep::Delete] {
            assert!(is_absent(&take(it)) && dir.is_file(), "{it:?}");
        }
    }

    #[test]
    fn plain_directory_is_a_mount_disk_only_if_it_already_has_a_volume_with_data() {
        let work = tempfile::tempdir().unwrap();
        let take = |it| step(work.path(), &VolumeDisk::Mount("disk".into()), it);
        let disk = work.path().join("disk");
        fs::create_dir(&disk).unwrap();
        assert!(is_absent(&take(VolumeStep::Create)) && is_absent(&take(VolumeStep::Mark)));
        fs::create_dir_all(disk.join("some/folder")).unwrap();
        for it in [VolumeStep::Mark, VolumeStep::Check, VolumeStep::Delete] {
            assert_eq!(take(it), VolumeOutcome::Done, "{it:?}");
        }
        assert_eq!(fs::read_dir(&disk).unwrap().count(), 0);
    }
}
