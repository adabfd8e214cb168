//! Decides whether a master may run in a cluster that has not committed the *floor*, which is the
//! oldest log revision that this version writes.
//!
//! A leader must commit the floor before it serves, and a member that lacks that revision then
//! stops permanently. One new leader could thus stop an old majority. A master therefore does not
//! start beside a member below the floor, and commits it only with a majority that will continue.

use std::collections::BTreeMap;

use crate::revision::Report;
use crate::{MemberId, Members, is_majority};

/// What a member knows about the floor of its cluster.
#[derive(Clone, Debug)]
pub struct Floor {
    /// The oldest revision that this version writes.
    pub revision: u32,
    /// The sets of voters. There are two during some membership changes.
    pub voters: Vec<Members>,
    /// The last report of each member, including this one.
    pub reports: BTreeMap<MemberId, Report>,
    /// The leader, unless that is this member.
    pub leader: Option<MemberId>,
}

impl Floor {
    /// Returns the members that keep this one from starting: those that are too old, or pinned too
    /// low. Once the floor is committed they have nothing left to protect, and stop by themselves.
    pub fn prevents_start(&self) -> Members {
        if self
            .reports
            .values()
            .any(|it| it.committed >= self.revision)
        {
            return Members::new();
        }
        let reports = self.reports.iter();
        let below = reports.filter(|(_, it)| it.allowed < self.revision);
        below.map(|(id, _)| *id).collect()
    }

    /// Returns the members because of which this one stops running. It continues if a majority can
    /// do without them, because an old member that returns must not stop a working quorum.
    ///
    /// A leader of the previous release never commits the floor beside them. If it has a majority
    /// with them, this member leaves at once: it could not take over from that leader, and must
    /// not count towards the failure tolerance.
    pub fn prevents_running(&self, responds: impl Fn(MemberId) -> bool) -> Members {
        let below = self.prevents_start();
        let is_previous = |id: &MemberId| {
            let report = self.reports.get(id);
            report.is_some_and(|it| it.oldest < self.revision)
        };
        let leader = self.leader.filter(is_previous);
        let with_leader = below.iter().copied().chain(leader).collect();
        if self.has_majority(responds) && !is_majority(&with_leader, &self.voters) {
            return Members::new();
        }
        below
    }

    /// Returns whether a majority of the voters responds and allows the floor. Only then may a
    /// leader commit it, because an older voter stores the entry before it finds that it must stop.
    pub fn has_majority(&self, responds: impl Fn(MemberId) -> bool) -> bool {
        let reports = self.reports.iter();
        let able = reports.filter(|(id, it)| it.allowed >= self.revision && responds(**id));
        is_majority(&able.map(|(id, _)| *id).collect(), &self.voters)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Describes members from 1 on, of which the first three vote.
    fn floor(members: &str) -> Floor {
        let report = |(id, kind)| {
            let (allowed, supported, committed, oldest) = match kind {
                "new" => (11, 11, 9, 11),
                "raised" => (11, 11, 11, 11),
                "previous" => (11, 11, 9, 9),
                "pinned" => (9, 11, 9, 9),
                "old" => (9, 9, 0, 0),
                _ => return None,
            };
            let report = Report {
                allowed,
                supported,
                committed,
                oldest,
            };
            Some((id, report))
        };
        Floor {
            revision: 11,
            voters: vec![[1, 2, 3].into()],
            reports: (1..).zip(members.split(' ')).filter_map(report).collect(),
            leader: None,
        }
    }

    #[test]
    fn old_or_pinned_member_prevents_a_start_until_the_floor_is_committed() {
        assert_eq!(floor("new old pinned").prevents_start(), [2, 3].into());
        assert_eq!(floor("new new new old").prevents_start(), [4].into());
        for members in ["new down down", "raised old old", "new raised old"] {
            assert!(floor(members).prevents_start().is_empty(), "{members}");
        }
    }

    #[test]
    fn returning_old_member_stops_only_a_minority() {
        let stops = |members| !floor(members).prevents_running(|_| true).is_empty();
        assert!(stops("new old down") && stops("new old down new new"));
        assert!(!stops("new new old") && !stops("new down down"));
    }

    #[test]
    fn follower_leaves_a_quorum_that_it_could_not_take_over() {
        let stops = |members, leader| {
            let mut floor = floor(members);
            floor.leader = Some(leader);
            !floor.prevents_running(|_| true).is_empty()
        };
        assert!(stops("new previous pinned", 2) && stops("new previous old", 2));
        assert!(!stops("new previous down", 2));
        assert!(!stops("new new pinned", 3), "the leader needs this member");
        assert!(!stops("new new pinned", 2), "the leader commits the floor");
    }

    #[test]
    fn floor_needs_a_responding_majority_of_each_set_of_voters() {
        assert!(floor("new new down").has_majority(|_| true));
        assert!(!floor("new new old").has_majority(|id| id != 2));
        assert!(!floor("new down down").has_majority(|_| true));
        let mut joint = floor("new new old old");
        joint.voters.push([1, 3, 4].into());
        assert!(!joint.has_majority(|_| true));
    }
}
