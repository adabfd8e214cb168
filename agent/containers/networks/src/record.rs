//! The on-disk record of a container's networks, which allows detaching it after a crash, a reboot
//! or a configuration change.

use std::collections::hash_map::DefaultHasher;
use std::fs;
use std::hash::{Hash, Hasher};
use std::io;
use std::path::Path;

use caprock_process::atomic_file::{self, Survives};
use serde::{Deserialize, Serialize};

use crate::attachment::Attachment;
use crate::options::HOST_NAME_MAX_BYTES;

const FILE: &str = "record.json";

/// The networks of one container.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The container ID that plugins see.
    pub id: String,
    #[serde(default)]
    pub networks: Vec<Attachment>,
    /// The number of failed attempts to detach the container.
    #[serde(default)]
    pub failures: u32,
}

impl Record {
    /// Returns `None` if there is no record. An unreadable record was only partly written.
    pub fn read(dir: &Path) -> io::Result<Option<Self>> {
        match fs::read(dir.join(FILE)) {
            Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes)?)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns whether the container's ports are closed to other teams in any network.
    pub fn is_closed(&self) -> bool {
        self.networks.iter().any(|it| it.peers.is_some())
    }

    /// Replaces the record atomically. With `is_synced`, it also survives a power failure.
    pub fn write(&self, dir: &Path, is_synced: bool) -> io::Result<()> {
        let survives = match is_synced {
            true => Survives::PowerFailure,
            false => Survives::ProcessCrash,
        };
        atomic_file::replace(&dir.join(FILE), &serde_json::to_vec(self)?, survives)
    }
}

/// Derives the ID for plugins, which accept fewer characters and shorter IDs than Mesos.
pub(crate) fn id_for_plugins(container: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    let begins_well = container.starts_with(|c: char| c.is_ascii_alphanumeric());
    if begins_well && container.len() <= HOST_NAME_MAX_BYTES && container.bytes().all(is_plain) {
        return container.to_string();
    }
    let mut hasher = DefaultHasher::new();
    container.hash(&mut hasher);
    let readable = container.bytes().filter(|byte| is_plain(*byte));
    let readable: String = readable.take(32).map(char::from).collect();
    format!("c{:016x}-{readable}", hasher.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_ids_are_made_valid_for_plugins() {
        let uuid = "9f4c8f0e-6a67-4f0a-8a6c-8a7f3c7b2d10";
        assert_eq!(id_for_plugins(uuid), uuid);
        let long = "a".repeat(242);
        let ids = ["-a", "a:b", "ab", "bücher", &long].map(id_for_plugins);
        for id in &ids {
            assert!(id.len() <= HOST_NAME_MAX_BYTES, "{id}");
            assert!(
                id.bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
            );
        }
        assert_ne!(ids[1], ids[2]);
    }
}
