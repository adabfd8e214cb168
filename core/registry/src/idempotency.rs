//! Outcomes of entries that carried an idempotency key, so that a retried call applies once.

use std::sync::Arc;

use bytes::Bytes;
use caprock_model::{DurationMs, Millis, TaskId};
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{Entry, IdempotentOutcome, RejectedTask};
use sha2::{Digest, Sha256};

use crate::outcome::Outcome;
use crate::{LogIndex, Map, Set};

/// The error for a request whose idempotency key belongs to another request.
pub const KEY_REUSED: &str = "The Caprock-Idempotency-Key was already used for a different \
                              request, so nothing was changed: send a new key with each request";

/// Returns 16 bytes that identify a request with these parts.
pub fn request_digest(parts: &[&[u8]]) -> Bytes {
    let mut sha = Sha256::new();
    for part in parts {
        sha.update((part.len() as u64).to_be_bytes());
        sha.update(part);
    }
    Bytes::copy_from_slice(&sha.finalize()[..16])
}

/// Returns whether the rejection of this entry uses up its key. A rejected launch does, because its
/// tasks are reported as terminal. So does an entry without receipts, as in revisions 1 to 5.
fn is_rejection_final(entry: &Entry) -> bool {
    let launches = matches!(entry.command, Some(Command::Launch(_) | Command::Accept(_)));
    launches || entry.receipts.is_empty()
}

/// The parts of an entry's outcome that are needed to answer a retry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remembered {
    pub key: Arc<str>,
    /// The log index at which the entry was applied.
    pub index: LogIndex,
    pub at: Millis,
    /// Why it was rejected, if it was.
    pub rejection: Option<Arc<str>>,
    /// The tasks of an otherwise applied launch that were rejected.
    pub rejected_tasks: Vec<(TaskId, Arc<str>)>,
    /// The digest of the request and the body of its response, if the entry had a receipt. They are
    /// copies, because decoded bytes would keep the whole entry in memory.
    pub request_digest: Box<[u8]>,
    pub response: Box<[u8]>,
}

/// The stored outcomes, bounded in number and age.
#[derive(Clone, Debug)]
pub(crate) struct Idempotency {
    by_key: Map<Arc<str>, Arc<Remembered>>,
    order: Set<(LogIndex, Arc<str>)>,
}

impl Idempotency {
    pub fn new() -> Self {
        Self {
            by_key: Map::new_sync(),
            order: Set::new_sync(),
        }
    }

    pub fn get(&self, key: &str) -> Option<&Arc<Remembered>> {
        self.by_key.get(key)
    }

    /// Iterates over the outcomes in log order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Remembered>> {
        self.order
            .iter()
            .filter_map(|(_, key)| self.by_key.get(key))
    }

    /// Stores an entry's outcome under its key and those of its receipts, unless the request was
    /// rejected and may be tried again.
    pub fn remember(&mut self, index: LogIndex, entry: &Entry, outcome: &Outcome, max: usize) {
        if outcome.rejection().is_some() && !is_rejection_final(entry) {
            return;
        }
        let (key, at) = (&entry.idempotency_key, Millis(entry.time_ms));
        if !key.is_empty() && entry.receipts.iter().all(|it| it.key != *key) {
            self.insert(Remembered::new(key, index, at, outcome), max);
        }
        for receipt in entry.receipts.iter().filter(|it| !it.key.is_empty()) {
            let remembered = Remembered {
                request_digest: receipt.request_digest[..].into(),
                response: receipt.response[..].into(),
                ..Remembered::new(&receipt.key, index, at, outcome)
            };
            self.insert(remembered, max);
        }
    }

    pub fn insert(&mut self, remembered: Remembered, max: usize) {
        if let Some(replaced) = self.by_key.get(&remembered.key) {
            self.order
                .remove_mut(&(replaced.index, replaced.key.clone()));
        }
        self.order
            .insert_mut((remembered.index, remembered.key.clone()));
        self.by_key
            .insert_mut(remembered.key.clone(), Arc::new(remembered));
        while self.order.size() > max {
            self.forget_oldest();
        }
    }

    /// Removes the keys of the entries up to this index.
    pub fn forget_to(&mut self, index: LogIndex) {
        while self
            .order
            .first()
            .is_some_and(|(oldest, _)| *oldest <= index)
        {
            self.forget_oldest();
        }
    }

    /// Removes keys older than `window` according to the entries' timestamps, for stored entries
    /// without `forget_keys_to`. Leaders' clocks differ, so an old entry may remain for a while
    /// behind one with a later timestamp.
    pub fn expire(&mut self, now: Millis, window: DurationMs) {
        while self
            .iter()
            .next()
            .is_some_and(|oldest| oldest.at + window < now)
        {
            self.forget_oldest();
        }
    }

    fn forget_oldest(&mut self) {
        if let Some(oldest) = self.order.first().cloned() {
            self.order.remove_mut(&oldest);
            self.by_key.remove_mut(&oldest.1);
        }
    }

    /// Describes any inconsistency between the two maps.
    pub fn check(&self, max: usize) -> Option<String> {
        let matching = |(index, key): &(LogIndex, Arc<str>)| {
            self.by_key
                .get(key)
                .is_some_and(|found| found.index == *index && found.key == *key)
        };
        let sound = self.order.iter().all(matching)
            && self.order.size() == self.by_key.size()
            && self.order.size() <= max;
        (!sound).then(|| "idempotency keys: index and order do not fit together".to_owned())
    }
}

impl Remembered {
    pub(crate) fn new(key: &str, index: LogIndex, at: Millis, outcome: &Outcome) -> Self {
        let steps = match outcome {
            Outcome::Steps(steps) => &steps[..],
            one => std::slice::from_ref(one),
        };
        let rejected = steps.iter().flat_map(|step| match step {
            Outcome::Launched { rejected, .. } => &rejected[..],
            _ => &[],
        });
        let rejected_tasks = rejected
            .map(|(task, rejection)| (task.clone(), rejection.to_string().into()))
            .collect();
        let rejection = outcome.rejection().map(Arc::from);
        Self {
            key: key.into(),
            index,
            at,
            rejection,
            rejected_tasks,
            request_digest: Box::default(),
            response: Box::default(),
        }
    }

    /// Returns whether a request with this digest is a retry. A key that an older release stored
    /// has no digest, and matches every request.
    pub fn is_for(&self, request_digest: &[u8]) -> bool {
        self.request_digest.is_empty() || *self.request_digest == *request_digest
    }

    /// Returns the outcome for a retry.
    pub(crate) fn replay(&self) -> Outcome {
        Outcome::Duplicate {
            first: self.index,
            rejection: self.rejection.clone(),
            rejected_tasks: self.rejected_tasks.clone(),
        }
    }

    pub(crate) fn to_record(&self) -> IdempotentOutcome {
        let rejected_task = |(task, rejection): &(TaskId, Arc<str>)| RejectedTask {
            task_id: task.to_string(),
            rejection: rejection.to_string(),
        };
        IdempotentOutcome {
            key: self.key.to_string(),
            index: self.index,
            time_ms: self.at.0,
            rejection: self.rejection.as_deref().unwrap_or_default().to_owned(),
            rejected_tasks: self.rejected_tasks.iter().map(rejected_task).collect(),
            request_digest: Bytes::copy_from_slice(&self.request_digest),
            response: Bytes::copy_from_slice(&self.response),
        }
    }

    pub(crate) fn from_record(record: &IdempotentOutcome) -> Self {
        let rejected_task =
            |task: &RejectedTask| (task.task_id.as_str().into(), task.rejection.as_str().into());
        Self {
            key: record.key.as_str().into(),
            index: record.index,
            at: Millis(record.time_ms),
            rejection: (!record.rejection.is_empty()).then(|| record.rejection.as_str().into()),
            rejected_tasks: record.rejected_tasks.iter().map(rejected_task).collect(),
            request_digest: record.request_digest[..].into(),
            response: record.response[..].into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use caprock_proto::caprock::registry::Receipt;

    use super::*;
    use crate::testing::{admit, framework, launch, subscribe, task};
    use crate::{Limits, Registry, entry};

    fn keyed(key: &str, at_ms: i64, entry_without_key: Entry) -> Entry {
        Entry {
            idempotency_key: key.to_owned(),
            time_ms: at_ms,
            ..entry_without_key
        }
    }

    fn limits() -> Limits {
        Limits {
            idempotency_keys: 2,
            idempotency_window: DurationMs::from_secs(10),
            ..Limits::default()
        }
    }

    fn admit_with_key(registry: &mut Registry, at: LogIndex, key: &str, at_ms: i64) -> Outcome {
        let entry = keyed(key, at_ms, entry(Millis(0), admit(&format!("a{at}"))));
        registry.apply(at, &entry).unwrap()
    }

    #[test]
    fn repeated_key_applies_once_and_returns_the_first_outcome() {
        let mut registry = Registry::new(Limits::default());
        let launches = |at: LogIndex, registry: &mut Registry| {
            let tasks = vec![task("t1", "cpus:1"), task("t2", "cpus:9")];
            let launch = entry(Millis(5), launch("f1", "a1", tasks));
            registry.apply(at, &keyed("k", 5, launch)).unwrap()
        };
        registry.apply(1, &entry(Millis(1), admit("a1"))).unwrap();
        registry
            .apply(2, &entry(Millis(2), subscribe(framework("f1", &[]))))
            .unwrap();
        assert!(matches!(
            launches(3, &mut registry),
            Outcome::Launched { .. }
        ));
        let before = registry.digest();
        let Outcome::Duplicate {
            first,
            rejection,
            rejected_tasks,
        } = launches(4, &mut registry)
        else {
            panic!("applied twice");
        };
        assert_eq!((first, rejection), (3, None));
        assert_eq!(rejected_tasks.len(), 1);
        assert_eq!(rejected_tasks[0].0, "t2");
        assert_eq!((registry.digest(), registry.applied()), (before, 4));
    }

    #[test]
    fn a_rejection_is_replayed() {
        let mut registry = Registry::new(Limits::default());
        let lost = || keyed("k", 1, entry(Millis(1), launch("f1", "a1", Vec::new())));
        assert!(matches!(
            registry.apply(1, &lost()).unwrap(),
            Outcome::Rejected(_)
        ));
        let again = registry.apply(2, &lost()).unwrap();
        assert_eq!(
            again.rejection().as_deref(),
            Some("Framework f1 is unknown")
        );
        assert!(matches!(again, Outcome::Duplicate { first: 1, .. }));
        assert_eq!(registry.remembered("k").unwrap().index, 1);
    }

    fn with_receipts(keys: &[&str], entry: Entry) -> Entry {
        let receipt = |key: &&str| Receipt {
            key: (*key).to_owned(),
            request_digest: request_digest(&[key.as_bytes()]),
            response: Bytes::from_static(b"{}"),
        };
        Entry {
            receipts: keys.iter().map(receipt).collect(),
            ..entry
        }
    }

    #[test]
    fn receipts_of_one_entry_are_bound_to_their_requests_and_survive_a_snapshot() {
        let mut registry = Registry::new(Limits::default());
        for (at, agent) in [(1, "a1"), (2, "a2")] {
            let both = with_receipts(&["k1", "k2"], entry(Millis(1), admit(agent)));
            registry.apply(at, &both).unwrap();
        }
        let rejected = with_receipts(&["k3"], entry(Millis(1), admit("a1")));
        registry.apply(3, &rejected).unwrap();
        assert_eq!(registry.check_invariants(), Ok(()));
        let restored = Registry::restore(registry.chunks()).unwrap();
        assert_eq!(restored.digest(), registry.digest());
        let second = restored.remembered("k2").unwrap();
        assert!(second.is_for(&request_digest(&[b"k2"])));
        assert!(!second.is_for(&request_digest(&[b"k1"])));
        assert_eq!((second.index, &*second.response), (2, &b"{}"[..]));
        assert!(restored.remembered("k3").is_none());
    }

    #[test]
    fn rejection_uses_up_the_key_only_of_a_launch_or_without_receipts() {
        let launch = || launch("f1", "a1", Vec::new());
        for (command, receipts, is_used) in [
            (admit("a1"), &[][..], true),
            (admit("a1"), &["k"][..], false),
            (launch(), &[][..], true),
            (launch(), &["k"][..], true),
        ] {
            let mut registry = Registry::new(Limits::default());
            registry.apply(1, &entry(Millis(1), admit("a1"))).unwrap();
            let rejected = with_receipts(receipts, keyed("k", 1, entry(Millis(1), command)));
            assert!(registry.apply(2, &rejected).unwrap().rejection().is_some());
            assert_eq!(registry.remembered("k").is_some(), is_used, "{rejected:?}");
        }
    }

    #[test]
    fn keys_are_evicted_by_count_and_age() {
        let mut registry = Registry::new(limits());
        for (at, key) in [(1, "k1"), (2, "k2"), (3, "k3")] {
            admit_with_key(&mut registry, at, key, 1_000);
        }
        assert!(registry.remembered("k1").is_none());
        assert!(registry.remembered("k2").is_some());

        let young = admit_with_key(&mut registry, 4, "k3", 11_000);
        assert!(matches!(young, Outcome::Duplicate { first: 3, .. }));
        let old = admit_with_key(&mut registry, 5, "k3", 11_001);
        assert!(matches!(old, Outcome::Applied), "{old:?}");
        assert!(registry.remembered("k2").is_none());
        assert_eq!(registry.check_invariants(), Ok(()));
    }
}
