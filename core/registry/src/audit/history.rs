//! Decides which audit records of one kind are kept.
//!
//! The *recent* records are the newest of all teams. A record that is no longer recent stays if its
//! team has few. Each team loses its oldest record first, so its records never have a gap. The
//! decisions depend only on the order of the records, which a snapshot preserves.

use std::sync::Arc;

use caprock_proto::caprock::registry::AuditRecord;

use crate::{Map, Set};

/// The number of recent records of each kind.
pub const AUDIT_RECORDS_MAX: usize = 5_000;
/// The number of its newest records that a team keeps even if they are not recent.
const KEPT_PER_TEAM: usize = 1_000;
/// The limit for the older records of all teams together.
const OLDER_RECORDS_MAX: usize = 5_000;

/// Returns the team whose object a record is about. The default team and the cluster have none.
pub fn team_of_record(record: &AuditRecord) -> Option<&str> {
    let own = Some(&record.team).filter(|team| !team.is_empty());
    let team = own.or_else(|| record.event.as_ref()?.attributes.get("team"));
    team.map(String::as_str)
}

/// The records of one kind, in the order of the log. It clones in O(1).
#[derive(Clone, Debug, Default)]
pub struct AuditHistory {
    /// The keys only define the order, and are not part of snapshots or digests.
    records: Map<usize, AuditRecord>,
    next: usize,
    teams: Map<Arc<str>, TeamRecords>,
}

#[derive(Clone, Debug, Default)]
struct TeamRecords {
    count: usize,
    /// The keys of its records that are not recent.
    older: Set<usize>,
}

impl AuditHistory {
    /// Returns the records, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &AuditRecord> {
        self.records.values()
    }

    /// Returns the record before which others may have been evicted, unless none has been.
    pub fn complete_from(&self) -> Option<&AuditRecord> {
        self.records.get(&self.next.checked_sub(AUDIT_RECORDS_MAX)?)
    }

    /// Works like [`Self::complete_from`] for the records of one team.
    pub fn complete_for_team_from(&self, team: Option<&str>) -> Option<&AuditRecord> {
        let own = self.teams.get(team.unwrap_or_default());
        let oldest = own.and_then(|own| self.records.get(own.older.first()?));
        oldest.or_else(|| self.complete_from())
    }

    /// Adds a record, and evicts at most one. Without `by_team`, the history does not grow beyond
    /// the recent records.
    pub(super) fn push(&mut self, record: AuditRecord, by_team: bool) {
        let Some(team) = self.append(record) else {
            return;
        };
        if !by_team || self.teams[&team].count > KEPT_PER_TEAM {
            self.evict_oldest(&team);
        } else if self.records.size() > AUDIT_RECORDS_MAX + OLDER_RECORDS_MAX {
            let largest = self.teams.iter().max_by_key(|(_, own)| own.older.size());
            let largest = largest.map_or(team, |(name, _)| Arc::clone(name));
            self.evict_oldest(&largest);
        }
    }

    /// Adds a record, and returns the team of the one that is no longer recent.
    pub(super) fn append(&mut self, record: AuditRecord) -> Option<Arc<str>> {
        let team = team_of_record(&record).unwrap_or_default();
        if let Some(own) = self.teams.get_mut(team) {
            own.count += 1;
        } else {
            let older = Set::default();
            self.teams
                .insert_mut(team.into(), TeamRecords { count: 1, older });
        }
        self.records.insert_mut(self.next, record);
        self.next += 1;
        let displaced = self.next.checked_sub(AUDIT_RECORDS_MAX + 1)?;
        let team = team_of_record(self.records.get(&displaced)?).unwrap_or_default();
        self.teams.get_mut(team)?.older.insert_mut(displaced);
        Some(team.into())
    }

    fn evict_oldest(&mut self, team: &str) {
        if let Some(own) = self.teams.get_mut(team)
            && let Some(&oldest) = own.older.first()
        {
            own.older.remove_mut(&oldest);
            own.count -= 1;
            self.records.remove_mut(&oldest);
            if own.count == 0 {
                self.teams.remove_mut(team);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(history: &mut AuditHistory, team: &str, count: usize, by_team: bool) {
        for index in (0..).take(count) {
            let team = team.to_owned();
            history.push(
                AuditRecord {
                    index,
                    team,
                    ..AuditRecord::default()
                },
                by_team,
            );
        }
    }

    fn indexes(history: &AuditHistory, team: &str) -> Vec<u64> {
        history
            .iter()
            .filter(|it| it.team == team)
            .map(|it| it.index)
            .collect()
    }

    #[test]
    fn team_keeps_its_newest_records_and_learns_where_they_begin() {
        let mut history = AuditHistory::default();
        add(&mut history, "shop", 1_200, true);
        assert_eq!(history.complete_for_team_from(Some("shop")), None);
        add(&mut history, "", AUDIT_RECORDS_MAX + 7, true);
        assert_eq!(indexes(&history, "shop"), Vec::from_iter(200..1_200));
        let start = |team| history.complete_for_team_from(team).unwrap().index;
        assert_eq!([Some("shop"), None].map(start), [200, 7]);
    }

    #[test]
    fn many_teams_share_a_limit_and_the_largest_give_way() {
        let mut history = AuditHistory::default();
        add(&mut history, "small", 10, true);
        for team in 0..15 {
            add(&mut history, &team.to_string(), KEPT_PER_TEAM, true);
        }
        assert_eq!(
            history.iter().count(),
            AUDIT_RECORDS_MAX + OLDER_RECORDS_MAX
        );
        assert_eq!(indexes(&history, "small").len(), 10);
        assert_eq!(indexes(&history, "0"), Vec::from_iter(501..1_000));
    }

    #[test]
    fn entry_for_older_members_leaves_no_gap_in_the_records_of_a_team() {
        let mut history = AuditHistory::default();
        add(&mut history, "shop", 3, true);
        add(&mut history, "data", AUDIT_RECORDS_MAX - 1, true);
        add(&mut history, "data", 5, false);
        assert_eq!(indexes(&history, "shop"), [1, 2]);
    }
}
