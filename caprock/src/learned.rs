//! Keeps what the clients have learned from one command to the next. With the members, a command
//! continues when its given masters are down. With the epochs, masters from before a recovery
//! refuse this user's changes (see `caprock_client::epochs`). With the logins, `caprock logout`
//! knows which certificates it may delete.
//!
//! These files only add to what a command is given, so one that is missing, damaged or not writable
//! is no error.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use caprock_client::Masters;
use caprock_client::epochs::{self, Known};
use caprock_client::members::{self, Store, Stored};
use caprock_process::atomic_file::{self, Survives};
use caprock_tls::Serial;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::connection::Connection;
use crate::contexts;

const EPOCHS: &str = "epochs.json";
const LOGINS: &str = "logins.json";
const MEMBERS: &str = "members.json";
/// The maximum number of address lists whose members are stored.
const LISTS_MAX: usize = 64;

/// Returns this process's one instance of a list, so that a lost master delays a command once.
pub fn shared(masters: Masters) -> Masters {
    static LISTS: Mutex<Vec<Masters>> = Mutex::new(Vec::new());
    let mut lists = LISTS.lock();
    if let Some(known) = lists.iter().find(|it| **it == masters) {
        return known.clone();
    }
    lists.push(masters.clone());
    masters
}

struct MembersFile;

impl Store for MembersFile {
    fn load(&self, key: &str) -> Option<Stored> {
        read::<BTreeMap<String, Stored>>(MEMBERS).remove(key)
    }

    fn save(&self, key: &str, stored: &Stored) {
        let mut all: BTreeMap<String, Stored> = read(MEMBERS);
        all.remove(key);
        // Short-lived clusters are on 127.0.0.1, so they make way first.
        while all.len() >= LISTS_MAX {
            let local = all.keys().min_by_key(|it| !it.starts_with("127."));
            all.remove(&local.cloned().unwrap_or_default());
        }
        all.insert(key.to_owned(), stored.clone());
        write(MEMBERS, &all);
    }
}

/// Makes the clients read and update the stored members.
pub fn keep_members() {
    members::keep_in(&MembersFile);
}

/// Gives the clients the epochs of this command's masters. Other addresses are ignored, because a
/// test cluster that was restored from a backup has the same ID as production.
pub fn load_epochs() -> anyhow::Result<()> {
    let addresses = Connection::current().target()?.known();
    for (address, (cluster_id, epoch)) in read::<Known>(EPOCHS) {
        if addresses.contains(&address) {
            epochs::remember(&address, &cluster_id, epoch);
        }
    }
    Ok(())
}

/// Stores the epochs that this command has seen.
pub fn store_epochs() {
    let learned = epochs::known();
    if learned.is_empty() {
        return;
    }
    let mut all: Known = read(EPOCHS);
    let before = all.clone();
    all.extend(learned);
    if all != before {
        write(EPOCHS, &all);
    }
}

/// The serial number of the certificate that `caprock login` has stored in each directory.
type Logins = BTreeMap<PathBuf, String>;

/// Records that `caprock login` has stored this certificate in a directory.
pub fn store_login(directory: &Path, serial: &Serial) {
    let mut all: Logins = read(LOGINS);
    all.retain(|directory, _| directory.exists());
    all.extend(directory.canonicalize().map(|it| (it, serial.to_string())));
    write(LOGINS, &all);
}

/// Returns whether [`store_login`] has recorded this certificate in this directory.
pub fn is_login(directory: &Path, serial: &Serial) -> bool {
    let all: Logins = read(LOGINS);
    (directory.canonicalize()).is_ok_and(|it| all.get(&it) == Some(&serial.to_string()))
}

fn read<T: DeserializeOwned + Default>(name: &str) -> T {
    let bytes = contexts::directory().and_then(|it| std::fs::read(it.join(name)).ok());
    let parsed = bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok());
    parsed.unwrap_or_default()
}

fn write(name: &str, content: &impl Serialize) {
    let write = || {
        // Under `sudo -E`, root would lock the user out of the user's own configuration.
        let directory = contexts::directory().unwrap_or_default();
        let nearest = directory.ancestors().find_map(|it| it.metadata().ok());
        let user = rustix::process::geteuid().as_raw();
        let is_foreign = user == 0 && nearest.is_some_and(|it| it.uid() != user);
        ensure!(!is_foreign, "the directory belongs to another user");
        let path = contexts::create_directory()?.join(name);
        let bytes = serde_json::to_vec(content)?;
        atomic_file::replace_concurrently(&path, &bytes, Survives::ProcessCrash)?;
        Ok(())
    };
    if let Err(error) = write() {
        tracing::debug!(name, %error, "cannot store what this command has learned");
    }
}
