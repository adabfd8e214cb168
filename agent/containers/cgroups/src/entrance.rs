//! The files through which a thread moves itself into a cgroup.

use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;

use crate::detect::{Hierarchy, Version};
use crate::files::named;

const ACTION: &str = "enter the cgroup through";

/// One open file for each hierarchy.
#[derive(Debug)]
pub struct Entrance(Vec<(PathBuf, File)>);

impl Entrance {
    pub(crate) fn open(dirs: &[(&Hierarchy, PathBuf)]) -> io::Result<Self> {
        let open = |(hierarchy, dir): &(&Hierarchy, PathBuf)| {
            let path = dir.join(match hierarchy.version {
                // Moving a process takes a global lock and about 10 ms. A thread that moves itself
                // avoids that.
                Version::V1 => "tasks",
                // In v2, a thread cannot leave the cgroup of its process.
                Version::V2 => "cgroup.procs",
            });
            match File::options().write(true).open(&path) {
                Ok(file) => Ok((path, file)),
                Err(error) => Err(named(ACTION, &path, error)),
            }
        };
        dirs.iter().map(open).collect::<Result<_, _>>().map(Self)
    }

    /// Moves the calling thread into the cgroup.
    pub fn enter(&self) -> io::Result<()> {
        for (path, file) in &self.0 {
            let mut file: &File = file;
            let written = file.write_all(b"0");
            written.map_err(|error| named(ACTION, path, error))?;
        }
        Ok(())
    }
}
