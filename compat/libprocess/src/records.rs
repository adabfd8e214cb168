//! A directory with one file per driver. A driver does not notice when its master or agent
//! restarts, so the master or agent has to remember the driver.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

use caprock_process::atomic_file::{self, Survives};
use caprock_proto::Protobuf;

use crate::Pid;

const RECORD: &str = "driver";

/// The directory, which is created with the first record.
#[derive(Debug, Clone)]
pub struct Records(pub PathBuf);

impl Records {
    /// Returns the path of a driver's file with this extension.
    pub fn path(&self, pid: &Pid, extension: &str) -> PathBuf {
        self.0.join(pid.fingerprint()).with_extension(extension)
    }

    /// Loads all records, logging and skipping those that cannot be decoded.
    pub fn load<M: Protobuf>(&self) -> io::Result<Vec<M>> {
        let entries = match fs::read_dir(&self.0) {
            // This also covers a working directory that this user cannot enter.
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
                match M::from_protobuf(&*fs::read(&path)?) {
                    Ok(record) => records.push(record),
                    Err(error) => tracing::warn!(?path, %error, "skipping corrupt driver record"),
                }
            }
        }
        Ok(records)
    }

    /// Replaces a record durably, in a file that only this user can read. If this fails, the driver
    /// is still served until this process exits.
    pub async fn store(&self, pid: &Pid, record: &impl Protobuf) {
        let (directory, path, bytes) =
            (self.0.clone(), self.path(pid, RECORD), record.to_protobuf());
        let stored = tokio::task::spawn_blocking(move || {
            fs::create_dir_all(&directory)?;
            atomic_file::replace_concurrently(&path, &bytes, Survives::PowerFailure)
        });
        if let Err(error) = stored.await.unwrap_or_else(|error| Err(error.into())) {
            tracing::error!(directory = ?self.0, %error, "cannot save driver record for restarts");
        }
    }

    /// Removes a driver's record and its files with these other extensions.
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
