//! Records of the framework behind `caprock job`. It runs in the current leader, and stores here
//! what the next leader needs. `caprock-jobs` defines the contents.

use std::sync::Arc;

use bytes::Bytes;
use caprock_proto::caprock::registry::JobRecord;

use crate::{Map, Registry};

/// The records by key.
pub(crate) type JobRecords = Map<Arc<str>, Bytes>;

pub(crate) fn to_record(key: &str, value: &Bytes) -> JobRecord {
    JobRecord {
        key: key.to_owned(),
        value: value.clone(),
    }
}

impl Registry {
    /// Returns the records in the order of their keys.
    pub fn job_records(&self) -> impl Iterator<Item = (&str, &Bytes)> {
        self.jobs.iter().map(|(key, value)| (&**key, value))
    }

    /// Returns the records whose keys start with a prefix.
    pub fn job_records_under<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a [u8])> {
        let records = self.jobs.range(Arc::<str>::from(prefix)..);
        let records = records.map(|(key, value)| (&**key, &value[..]));
        records.take_while(move |(key, _)| key.starts_with(prefix))
    }

    /// Returns the record with this key.
    pub fn job_record(&self, key: &str) -> Option<&[u8]> {
        self.jobs.get(key).map(|value| &value[..])
    }

    /// Returns a registry that has nothing but these records, for reading them from a snapshot.
    pub fn of_job_records(records: &[JobRecord]) -> Self {
        let mut registry = Self::new(crate::Limits::default());
        for record in records {
            registry.put_job_record(record);
        }
        registry
    }

    /// Writes a record, or removes it if it is empty.
    pub(crate) fn put_job_record(&mut self, record: &JobRecord) {
        let old = self.jobs.get(record.key.as_str());
        let old = old.map_or(&[][..], |value| value);
        self.ledger
            .exchange_job_record(&record.key, old, &record.value);
        let key: Arc<str> = record.key.as_str().into();
        self.journal.note_job_record(&key);
        match record.value.is_empty() {
            true => self.jobs.remove_mut(record.key.as_str()),
            false => {
                // Copy the value, because decoded bytes keep the whole entry in memory.
                let value = Bytes::copy_from_slice(&record.value);
                self.jobs.insert_mut(key, value);
                true
            }
        };
    }
}
