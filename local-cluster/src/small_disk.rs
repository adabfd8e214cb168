//! A small disk that can be filled. Mounting it requires root or user namespaces.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail, ensure};

/// A tmpfs that is mounted in a holder process's namespace and disappears with it. Other processes
/// access it through the holder.
#[derive(Debug)]
pub struct SmallDisk {
    holder: Child,
    path: PathBuf,
}

impl SmallDisk {
    /// Mounts an empty disk.
    ///
    /// # Errors
    /// Fails if this user cannot mount filesystems.
    pub fn new(megabytes: u32) -> Result<Self> {
        let script = format!(
            "mount -t tmpfs -o size={megabytes}m none /tmp && echo mounted && exec sleep 1000000"
        );
        let mut holder = Command::new("unshare")
            .args(["--map-root-user", "--mount", "sh", "-c", &script])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .context("cannot start `unshare`")?;
        let output = holder.stdout.take();
        let path = PathBuf::from(format!("/proc/{}/root/tmp", holder.id()));
        let disk = Self { holder, path };
        let mut line = String::new();
        BufReader::new(output.context("`unshare` has no stdout")?).read_line(&mut line)?;
        ensure!(line == "mounted\n", "cannot mount the small disk");
        Ok(disk)
    }

    /// Returns the path of the disk.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Fills the disk completely with one file.
    ///
    /// # Errors
    /// Fails if writing fails for another reason.
    pub fn fill(&self) -> Result<()> {
        let mut file = File::create(self.filler())?;
        for bytes in [1 << 20, 1 << 12, 1] {
            let portion = vec![1; bytes];
            let error = loop {
                if let Err(error) = file.write_all(&portion) {
                    break error;
                }
            };
            if error.kind() != std::io::ErrorKind::StorageFull {
                bail!("cannot fill the small disk: {error}");
            }
        }
        Ok(())
    }

    /// Deletes what `fill` has written.
    ///
    /// # Errors
    /// Fails if the disk was not filled.
    pub fn make_room(&self) -> Result<()> {
        Ok(fs::remove_file(self.filler())?)
    }

    fn filler(&self) -> PathBuf {
        self.path.join("filler")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let ended = self.holder.kill().and_then(|()| self.holder.wait());
        if let Err(error) = ended {
            eprintln!("cannot stop the process that holds the small disk: {error}");
        }
    }
}
