//! The audit log of changes and their principals. It is part of the replicated state, so it
//! survives failovers and log compaction. The event timeline is stored in it too, under kinds that
//! start with `event/`.

use caprock_proto::caprock::registry::{AuditRecord, Entry};

use crate::{History, LogIndex, Map, Outcome, Registry};

/// The number of records kept per kind, so that launches cannot evict quota changes.
pub const AUDIT_RECORDS_MAX: usize = 5_000;

/// The records by kind.
pub(crate) type AuditTrail = Map<String, History<AuditRecord>>;

impl Registry {
    /// Iterates over all records by kind, oldest first within each kind.
    pub fn audit_records(&self) -> impl Iterator<Item = &AuditRecord> {
        self.audit.values().flat_map(History::iter)
    }

    /// Iterates over the kinds of records. Each has its own history, in the order of the log.
    pub fn audit_kinds(&self) -> impl Iterator<Item = (&str, &History<AuditRecord>)> {
        self.audit.iter().map(|(kind, kept)| (kind.as_str(), kept))
    }

    /// Stores an entry's audit records, unless the entry changed nothing.
    pub(crate) fn audit_entry(&mut self, index: LogIndex, entry: &Entry, outcome: &Outcome) {
        if matches!(outcome, Outcome::Rejected(_)) {
            return;
        }
        for record in &entry.audit {
            self.put_audit_record(AuditRecord {
                index,
                time_ms: match record.time_ms {
                    0 => entry.time_ms,
                    wall_clock => wall_clock,
                },
                ..record.clone()
            });
        }
    }

    pub(crate) fn put_audit_record(&mut self, record: AuditRecord) {
        if !self.audit.contains_key(&record.kind) {
            self.audit
                .insert_mut(record.kind.clone(), History::default());
        }
        if let Some(records) = self.audit.get_mut(&record.kind) {
            records.push(record, AUDIT_RECORDS_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use caprock_model::Millis;
    use caprock_proto::caprock::registry::entry::Command;
    use caprock_proto::caprock::registry::{RecordUpdates, RequestKill};

    use super::*;
    use crate::{Limits, to_revision};

    fn audited(kind: &str) -> Entry {
        let mut entry = crate::entry(Millis(7), Command::RecordUpdates(RecordUpdates::default()));
        entry.audit.push(AuditRecord {
            kind: kind.to_owned(),
            ..AuditRecord::default()
        });
        entry
    }

    #[test]
    fn rejected_duplicate_or_downgraded_entries_are_not_audited() {
        let mut registry = Registry::new(Limits::default());
        let once = Entry {
            idempotency_key: "k".to_owned(),
            ..audited("quota")
        };
        let command = Some(Command::RequestKill(RequestKill::default()));
        let rejected = Entry {
            command,
            ..audited("task")
        };
        let mut older = audited("quota");
        to_revision(&mut older, 3);
        for (index, entry) in (1..).zip([&once, &once, &rejected, &older]) {
            registry.apply(index, entry).unwrap();
        }
        let kept = registry.audit_records().map(|it| (it.index, it.time_ms));
        assert_eq!(kept.collect::<Vec<_>>(), [(1, 7)]);
    }

    #[test]
    fn audit_record_keeps_its_wall_clock_time_once_all_members_support_it() {
        for (revision, expected) in [(4, 7), (5, 3_600_007)] {
            let mut entry = audited("quota");
            entry.audit[0].time_ms = 3_600_007;
            to_revision(&mut entry, revision);
            let mut registry = Registry::new(Limits::default());
            registry.apply(1, &entry).unwrap();
            assert_eq!(registry.audit_records().next().unwrap().time_ms, expected);
        }
    }

    #[test]
    fn audit_kinds_are_bounded_separately_and_survive_snapshots() {
        let mut registry = Registry::new(Limits::default());
        registry.apply(1, &audited("quota")).unwrap();
        for index in (2..).take(AUDIT_RECORDS_MAX + 3) {
            registry.apply(index, &audited("task")).unwrap();
        }
        let restored = Registry::restore(registry.chunks().collect::<Vec<_>>()).unwrap();
        let kept: Vec<_> = restored.audit_records().map(|it| it.index).collect();
        assert_eq!(
            (kept.len(), &kept[..2]),
            (AUDIT_RECORDS_MAX + 1, &[1, 5][..])
        );
    }
}
