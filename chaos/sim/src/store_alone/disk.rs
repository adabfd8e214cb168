//! The files of one master, and the ledger of its current process.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::DerefMut;

use caprock_model::Millis;
use caprock_model::tree::Digest;
use caprock_store_core::keeper::Files;
use caprock_store_core::{Key, Ledger};

use super::units;

#[derive(Debug, Default)]
pub(super) struct Disk {
    pub files: RefCell<BTreeMap<Key, Vec<u8>>>,
    pub ledger: RefCell<Ledger>,
    pub now: Cell<Millis>,
    pub capacity: u64,
    /// Until when other data leaves only the space that the log needs.
    pub full_until: Millis,
    /// Until when every change of a file fails.
    pub read_only_until: Millis,
    /// The files that the master has deleted since the oracle last looked.
    pub deleted: RefCell<Vec<Key>>,
}

/// The file system refuses a change.
#[derive(Debug)]
pub(super) struct ReadOnly;

impl Disk {
    pub fn free_bytes(&self) -> u64 {
        if self.now.get() < self.full_until {
            return 0;
        }
        self.capacity
            .saturating_sub(units(self.files.borrow().len()))
    }

    pub fn has(&self, key: &Key, data: &[u8]) -> bool {
        self.files.borrow().get(key).is_some_and(|it| it == data)
    }

    fn check_writable(&self) -> Result<(), ReadOnly> {
        (self.now.get() >= self.read_only_until)
            .then_some(())
            .ok_or(ReadOnly)
    }
}

impl Files for Disk {
    type Error = ReadOnly;

    fn borrow_ledger(&self) -> impl DerefMut<Target = Ledger> {
        self.ledger.borrow_mut()
    }

    fn lock<'a>(&'a self, _: &[&Key]) -> impl Sized + use<'a> {}

    fn now(&self) -> Millis {
        self.now.get()
    }

    fn digest(&self, data: &[u8]) -> Digest {
        Digest::of(data)
    }

    fn writable(&self) -> Result<u64, ReadOnly> {
        Ok(self.free_bytes())
    }

    fn read_file(&self, key: &Key, buffer: &mut Vec<u8>) -> Result<bool, ReadOnly> {
        let files = self.files.borrow();
        buffer.extend(files.get(key).into_iter().flatten());
        Ok(files.contains_key(key))
    }

    fn file_size(&self, key: &Key) -> Result<Option<u64>, ReadOnly> {
        Ok(self.files.borrow().get(key).map(|it| it.len() as u64))
    }

    fn write_files(&self, chunks: &[(&Key, &[u8])]) -> Result<(), ReadOnly> {
        self.check_writable()?;
        let copies = chunks
            .iter()
            .map(|(key, data)| ((*key).clone(), data.to_vec()));
        self.files.borrow_mut().extend(copies);
        Ok(())
    }

    fn remove_file(&self, key: &Key) -> Result<(), ReadOnly> {
        self.check_writable()?;
        let removed = self.files.borrow_mut().remove(key);
        let is_intact = removed.is_some_and(|it| Digest::of(&it) == key.digest);
        self.deleted
            .borrow_mut()
            .extend(is_intact.then(|| key.clone()));
        Ok(())
    }

    fn note_damage(&self, _: &Key) {}
}
