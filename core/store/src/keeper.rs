//! Keeps the files of a master and its ledger in agreement. Only verified bytes count: whatever
//! uses a chunk reads it, and a file that fails the check is forgotten at once.
//!
//! The master and the simulator supply the files, and both run these steps. A file and its entry
//! change together, under the lock of that chunk, so a deletion cannot remove a file that was just
//! written.

use std::collections::BTreeSet;
use std::ops::DerefMut;

use caprock_model::tree::Digest;
use caprock_model::{DurationMs, Millis};

use crate::faults::{self, Fault};
use crate::{Key, Ledger, charge};

/// The files of one master.
pub trait Files {
    type Error;

    fn borrow_ledger(&self) -> impl DerefMut<Target = Ledger>;
    /// Keeps other threads away from these chunks. It is called before the ledger is borrowed.
    fn lock<'a>(&'a self, keys: &[&Key]) -> impl Sized + use<'a, Self>;
    fn now(&self) -> Millis;
    fn digest(&self, data: &[u8]) -> Digest;
    /// Returns what may be written before the disk reaches its floor.
    fn writable(&self) -> Result<u64, Self::Error>;
    /// Reads a file into an empty buffer, and returns whether that was possible.
    fn read_file(&self, key: &Key, buffer: &mut Vec<u8>) -> Result<bool, Self::Error>;
    fn file_size(&self, key: &Key) -> Result<Option<u64>, Self::Error>;
    /// Writes and syncs chunks of one owner, or none of them.
    fn write_files(&self, chunks: &[(&Key, &[u8])]) -> Result<(), Self::Error>;
    /// Removes a file, if it exists.
    fn remove_file(&self, key: &Key) -> Result<(), Self::Error>;
    /// Reports a file that is damaged or gone.
    fn note_damage(&self, key: &Key);
}

/// What a sweep may delete.
#[derive(Clone, Copy, Debug)]
pub struct Sweep {
    /// The ledger has the records of a registry that was current at this time.
    pub as_of: Millis,
    pub retention: DurationMs,
    pub limit: u64,
    /// How much of the disk is wanted for other chunks.
    pub wanted: u64,
}

/// Reads a chunk into a buffer, and returns whether it is intact.
///
/// # Errors
/// All functions of this module fail only if the files do.
pub fn read<F: Files>(files: &F, key: &Key, buffer: &mut Vec<u8>) -> Result<bool, F::Error> {
    let _lock = files.lock(&[key]);
    read_locked(files, key, buffer)
}

/// Checks the contents of those chunks that have files.
///
/// # Errors
/// See [`read`].
pub fn verify<F: Files>(files: &F, keys: &[Key]) -> Result<(), F::Error> {
    if faults::is(Fault::TrustFiles) {
        return Ok(());
    }
    let mut buffer = Vec::new();
    for key in BTreeSet::from_iter(keys) {
        read(files, key, &mut buffer)?;
    }
    Ok(())
}

/// Checks that the files of these chunks exist with their sizes, without reading them.
///
/// # Errors
/// See [`read`].
pub fn confirm<F: Files>(files: &F, keys: &[Key]) -> Result<(), F::Error> {
    if faults::is(Fault::TrustLedger) {
        return Ok(());
    }
    for key in keys {
        let _lock = files.lock(&[key]);
        let expected = size_on_disk(files, key).map(u64::from);
        if expected.is_some() && files.file_size(key)? != expected {
            discard(files, key)?;
        }
    }
    Ok(())
}

/// Stores verified chunks of one owner with one sync, and so repairs damaged copies. Returns false
/// if the disk has no room for them.
///
/// # Errors
/// See [`read`].
pub fn put<F: Files>(files: &F, chunks: &[(&Key, &[u8])]) -> Result<bool, F::Error> {
    let keys = Vec::from_iter(chunks.iter().map(|(key, _)| *key));
    let _lock = files.lock(&keys);
    let (mut new, mut seen, mut buffer) = (Vec::new(), BTreeSet::new(), Vec::new());
    for (key, data) in chunks.iter().filter(|(key, _)| seen.insert(*key)) {
        let is_trusted = faults::is(Fault::TrustFiles) && size_on_disk(files, key).is_some();
        if !is_trusted && !read_locked(files, key, &mut buffer)? {
            new.push((*key, *data));
        }
    }
    if new.is_empty() {
        return Ok(true);
    }
    let bytes: u64 = new.iter().map(|(_, data)| charge(data.len() as u64)).sum();
    if bytes > files.writable()? {
        return Ok(false);
    }
    files.write_files(&new)?;
    let (now, mut ledger) = (files.now(), files.borrow_ledger());
    for (key, data) in new {
        ledger.stored(key, data.len() as u32, now);
    }
    Ok(true)
}

/// Deletes what nothing needs, and the spare chunks whose room is wanted. Returns how much of the
/// disk has come free.
///
/// # Errors
/// Returns the first failure, after it has tried all files.
pub fn sweep<F: Files>(files: &F, sweep: Sweep) -> Result<u64, F::Error> {
    let (as_of, retention) = (sweep.as_of, sweep.retention);
    let (mut freed, mut failure) = (0, None);
    let mut delete = |garbage: Vec<Key>| {
        for key in &garbage {
            let _lock = files.lock(&[key]);
            let size = size_on_disk(files, key);
            if !files.borrow_ledger().take_garbage(key, as_of, retention) {
                continue;
            }
            match (files.remove_file(key), size) {
                (Ok(()), _) => freed += size.map_or(0, |it| charge(it.into())),
                (Err(error), Some(size)) => {
                    files.borrow_ledger().keep_garbage(key, size);
                    failure.get_or_insert(error);
                }
                // The ledger knew of no file.
                (Err(_), None) => {}
            }
        }
        freed
    };
    let garbage = files.borrow_ledger().sweep(as_of, retention);
    let wanted = sweep.wanted.saturating_sub(delete(garbage));
    let spare = files.borrow_ledger().give_way(as_of, sweep.limit, wanted);
    let freed = delete(spare);
    failure.map_or(Ok(freed), Err)
}

fn size_on_disk(files: &impl Files, key: &Key) -> Option<u32> {
    let ledger = files.borrow_ledger();
    ledger.stored_size(key).filter(|_| ledger.has_file(key))
}

fn read_locked<F: Files>(files: &F, key: &Key, buffer: &mut Vec<u8>) -> Result<bool, F::Error> {
    buffer.clear();
    if size_on_disk(files, key).is_none() {
        return Ok(false);
    }
    let is_intact = files.read_file(key, buffer)?
        && (files.digest(buffer) == key.digest || faults::is(Fault::ServeUnverified));
    if !is_intact {
        discard(files, key)?;
    }
    Ok(is_intact)
}

/// Forgets a chunk whose file is unusable, so that it is fetched or uploaded again.
fn discard<F: Files>(files: &F, key: &Key) -> Result<(), F::Error> {
    files.borrow_ledger().lost(key);
    files.note_damage(key);
    files.remove_file(key)
}
