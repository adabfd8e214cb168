//! A folder with one file for each driver. A driver does not notice that its master or agent was
//! started again, so these have to remember it.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::PathBuf;

use prost::Message;
use tempfile::NamedTempFile;

use crate::Pid;

const RECORD: &str = "driver";

/// The folder; it is made for the first record.
#[derive(Debug, Clone)]
pub struct Records(pub PathBuf);

impl Records {
    /// The file of a driver with this extension.
    pub fn path(&self, pid: &Pid, extension: &str) -> PathBuf {
        self.0.join(pid.fingerprint()).with_extension(extension)
    }

    /// All records; the log names those that cannot be read.
    pub fn load<M: Message + Default>(&self) -> io::Result<Vec<M>> {
        let entries = match fs::read_dir(&self.0) {
            // Also below a working directory that this user cannot enter.
            Err(_) if !self.0.exists() => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut records = Vec::new();
        for entry in entries {
            let path = entry?.path();
            if path
                .extension()
                .is_some_and(|extension| extension == RECORD)
            {
                match M::decode(&*fs::read(&path)?) {
                    Ok(record) => records.push(record),
                    Err(error) => tracing::warn!(?path, %error, "skipping corrupt driver record"),
                }
            }
        }
        Ok(records)
    }

    /// Replaces a record durably; only this user can read it. Without it the driver is served all
    /// the same, until this process ends.
    pub async fn store(&self, pid: &Pid, record: &impl Message) {
        let (folder, path, bytes) = (
            self.0.clone(),
            self.path(pid, RECORD),
            record.encode_to_vec(),
        );
        let stored = tokio::task::spawn_blocking(move || {
            fs::create_dir_all(&folder)?;
            let mut file = NamedTempFile::new_in(&folder)?;
            file.write_all(&bytes)?;
            file.as_file().sync_all()?;
            file.persist(path)?;
            File::open(folder)?.sync_all()
        });
        if let Err(error) = stored.await.unwrap_or_else(|error| Err(error.into())) {
            tracing::error!(folder = ?self.0, %error, "cannot save driver record for restarts");
        }
    }

    /// Forgets a driver, with its files of these other extensions.
    pub fn remove(&self, pid: &Pid, extensions: &[&str]) {
        for extension in extensions.iter().chain(&[RECORD]) {
            let path = self.path(pid, extension);
            if let Err(error) = fs::remove_file(&path)
                && error.kind() != ErrorKind::NotFound
            {
                tracing::warn!(?path, %error, "cannot remove driver record");
            }
        }
    }
}
