//! A disk that hangs, without root: a preloaded library makes a process wait in each sync.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::Spec;

/// Makes `fsync` and `fdatasync` wait while the file `$STALL` exists.
const SOURCE: &str = "#include <stdlib.h>\n#include <sys/syscall.h>\n#include <unistd.h>\n\
    static void hold(void) { while (!access(getenv(\"STALL\"), F_OK)) usleep(20000); }\n\
    int fsync(int fd) { hold(); return syscall(SYS_fsync, fd); }\n\
    int fdatasync(int fd) { hold(); return syscall(SYS_fdatasync, fd); }\n";

/// Stalls the syncs of processes, which it identifies by their names.
#[derive(Debug)]
pub struct SyncStall {
    dir: PathBuf,
}

impl SyncStall {
    /// Compiles the library in this directory.
    ///
    /// # Errors
    /// Fails without a C compiler.
    pub fn new(dir: &Path) -> Result<Self> {
        let dir = std::path::absolute(dir)?;
        std::fs::write(dir.join("stall.c"), SOURCE)?;
        let compiled = Command::new("cc")
            .args(["-shared", "-fPIC", "-o", "stall.so", "stall.c"])
            .current_dir(&dir)
            .status();
        let compiled = compiled.context("cannot run the C compiler `cc`")?;
        ensure!(compiled.success(), "cannot compile stall.c: {compiled}");
        Ok(Self { dir })
    }

    /// Adds the library to a process, from its next start on.
    pub fn preload(&self, spec: &mut Spec) {
        let library = self.dir.join("stall.so").display().to_string();
        let file = self.file(&spec.name).display().to_string();
        let environment = &mut spec.environment;
        match environment
            .iter_mut()
            .find(|(name, _)| name == "LD_PRELOAD")
        {
            Some((_, libraries)) => *libraries = format!("{libraries}:{library}"),
            None => environment.push(("LD_PRELOAD".to_owned(), library)),
        }
        environment.push(("STALL".to_owned(), file));
    }

    /// Makes the syncs of this process hang.
    ///
    /// # Errors
    /// Fails if the directory is not writable.
    pub fn begin(&self, name: &str) -> Result<()> {
        Ok(std::fs::write(self.file(name), "")?)
    }

    /// Lets the syncs of this process continue.
    ///
    /// # Errors
    /// Fails if they did not hang.
    pub fn end(&self, name: &str) -> Result<()> {
        Ok(std::fs::remove_file(self.file(name))?)
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.stall"))
    }
}
