//! The audit log of changes and their principals. It is part of the replicated state, so it
//! survives failovers and log compaction. The event timeline is stored in it too, under kinds that
//! start with `event/`.

mod history;

use caprock_proto::caprock::registry::{AuditRecord, Entry};

use crate::{LogIndex, Map, Outcome, Registry};
pub use history::{AUDIT_RECORDS_MAX, AuditHistory, team_of_record};

/// The records by kind, so that launches cannot evict quota changes.
pub(crate) type AuditTrail = Map<String, AuditHistory>;

impl Registry {
    /// Iterates over all records by kind, oldest first within each kind.
    pub fn audit_records(&self) -> impl Iterator<Item = &AuditRecord> {
        self.audit.values().flat_map(AuditHistory::iter)
    }

    /// Iterates over the kinds of records. Each has its own history, in the order of the log.
    pub fn audit_kinds(&self) -> impl Iterator<Item = (&str, &AuditHistory)> {
        self.audit.iter().map(|(kind, kept)| (kind.as_str(), kept))
    }

    /// Stores an entry's audit records, unless the entry changed nothing.
    pub(crate) fn audit_entry(&mut self, index: LogIndex, entry: &Entry, outcome: &Outcome) {
        if matches!(outcome, Outcome::Rejected(_)) {
            return;
        }
        for record in &entry.audit {
            let record = AuditRecord {
                index,
                time_ms: match record.time_ms {
                    0 => entry.time_ms,
                    wall_clock => wall_clock,
                },
                ..record.clone()
            };
            self.put_audit_record(record, entry.audit_by_team);
        }
    }

    pub(crate) fn put_audit_record(&mut self, record: AuditRecord, by_team: bool) {
        self.audit_history(&record.kind).push(record, by_team);
    }

    pub(crate) fn restore_audit_record(&mut self, record: AuditRecord) {
        self.audit_history(&record.kind).append(record);
    }

    fn audit_history(&mut self, kind: &str) -> &mut AuditHistory {
        if !self.audit.contains_key(kind) {
            self.audit
                .insert_mut(kind.to_owned(), AuditHistory::default());
        }
        self.audit.get_mut(kind).expect("the kind was just added")
    }
}

#[cfg(test)]
mod tests {
    use caprock_model::Millis;
    use caprock_proto::caprock::registry::entry::Command;
    use caprock_proto::caprock::registry::{RecordUpdates, RequestKill};

    use super::*;
    use crate::Limits;

    fn audited(kind: &str) -> Entry {
        let mut entry = crate::entry(Millis(7), Command::RecordUpdates(RecordUpdates::default()));
        entry.audit.push(AuditRecord {
            kind: kind.to_owned(),
            ..AuditRecord::default()
        });
        entry
    }

    #[test]
    fn rejected_or_duplicate_entries_are_not_audited() {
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
        for (index, entry) in (1..).zip([&once, &once, &rejected]) {
            registry.apply(index, entry).unwrap();
        }
        let kept = registry.audit_records().map(|it| (it.index, it.time_ms));
        assert_eq!(kept.collect::<Vec<_>>(), [(1, 7)]);
    }

    #[test]
    fn audit_record_has_its_own_time_or_else_that_of_its_entry() {
        // Records had no time up to revision 4.
        for (time_ms, expected) in [(0, 7), (3_600_007, 3_600_007)] {
            let mut entry = audited("quota");
            entry.audit[0].time_ms = time_ms;
            let mut registry = Registry::new(Limits::default());
            registry.apply(1, &entry).unwrap();
            assert_eq!(registry.audit_records().next().unwrap().time_ms, expected);
        }
    }

    #[test]
    fn busy_team_spares_the_records_of_another_unless_its_entries_are_old() {
        // Entries lacked the flag up to revision 8.
        for (by_team, expected) in [(false, 0), (true, 1)] {
            let [quiet, busy] = ["shop", "data"].map(|team| {
                let mut entry = audited("job");
                (entry.audit_by_team, entry.audit[0].team) = (by_team, team.to_owned());
                entry
            });
            let flood = |registry: &mut Registry| {
                for _ in 0..AUDIT_RECORDS_MAX + 3 {
                    registry.apply(registry.applied() + 1, &busy).unwrap();
                }
            };
            let mut registry = Registry::new(Limits::default());
            registry.apply(1, &quiet).unwrap();
            flood(&mut registry);
            let mut restored = Registry::restore(registry.chunks()).unwrap();
            flood(&mut registry);
            flood(&mut restored);
            assert!(registry.audit_records().eq(restored.audit_records()));
            let count = |team| {
                restored
                    .audit_records()
                    .filter(|it| it.team == team)
                    .count()
            };
            assert_eq!(["shop", "data"].map(count), [expected, AUDIT_RECORDS_MAX]);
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
