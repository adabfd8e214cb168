//! An ext4 file system in an image file. A copy of the image has what was written to the device and
//! lacks the file system's page cache, like a disk after a power failure.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::wait::eventually;

const MEGABYTES: u64 = 512;
/// With a long commit interval, only a sync makes a change durable.
const MOUNT: &str = r#"mount -o loop,commit=600 "$0" "$1" && echo mounted && exec cat"#;

/// A mounted image. The mount is in the mount namespace of a holder process, which exits with the
/// test however that ends. Other processes access it through the holder.
#[derive(Debug)]
pub struct DiskImage {
    holder: Child,
    image: PathBuf,
    path: PathBuf,
}

impl DiskImage {
    /// Creates an empty file system in the file `image`, and mounts it.
    ///
    /// # Errors
    /// Fails without root, `mkfs.ext4` or a loop device.
    pub fn create(image: PathBuf) -> Result<Self> {
        std::fs::File::create(&image)?.set_len(MEGABYTES << 20)?;
        // The kernel would otherwise initialize the file system in the background.
        let options = ["-q", "-b", "4096", "-E", "lazy_itable_init=0"];
        run(Command::new("mkfs.ext4").args(options).arg(&image))?;
        Self::mount(image)
    }

    fn mount(image: PathBuf) -> Result<Self> {
        let place = image.with_extension("mount");
        std::fs::create_dir_all(&place)?;
        let mut holder = Command::new("unshare")
            .args(["--mount", "sh", "-c", MOUNT])
            .args([&image, &place])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("cannot start `unshare`")?;
        let output = holder.stdout.take();
        let path = format!("/proc/{}/root{}", holder.id(), place.display()).into();
        let disk = Self {
            holder,
            image,
            path,
        };
        let mut line = String::new();
        BufReader::new(output.context("`unshare` has no stdout")?).read_line(&mut line)?;
        ensure!(line == "mounted\n", "cannot mount {}", disk.image.display());
        Ok(disk)
    }

    /// Returns the root directory of the file system.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Mounts a copy of the disk as a power failure would leave it now.
    ///
    /// # Errors
    /// Fails if the copy cannot be mounted.
    pub async fn after_power_failure(&self) -> Result<Self> {
        let copy = self.image.with_extension("copy");
        // The kernel may write to the image at any time, and a copy that mixes two moments is not a
        // state that the disk ever had.
        eventually("a copy of the image at one moment", async || {
            let files = [&self.image, &copy];
            let options = ["--sparse=always", "--remove-destination"];
            run(Command::new("cp").args(options).args(files))?;
            run(Command::new("cmp").args(files))
        })
        .await;
        Self::mount(copy)
    }
}

impl Drop for DiskImage {
    fn drop(&mut self) {
        // Waiting closes the holder's input, so that it exits.
        if let Err(error) = self.holder.wait() {
            eprintln!("cannot stop the process that holds the disk image: {error}");
        }
    }
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output();
    let output = output.with_context(|| format!("cannot start {command:?}"))?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?} failed: {error}");
    Ok(())
}
