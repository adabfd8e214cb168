//! Decides when enough masters hold a tree for it to be as durable as the log.

use std::collections::{BTreeMap, BTreeSet};

use crate::faults::{self, Fault};

/// A member of the quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seat {
    pub member: u64,
    /// Whether it votes. During a change of the voters, this is the new value.
    pub votes: bool,
    /// Whether a change that promotes or demotes it is in progress.
    pub vote_changes: bool,
}

/// Returns whether the holders are a majority of the voters. During a change they must be one of
/// both the old and the new voters, because either set may be the one that remains.
pub fn is_majority(seats: &[Seat], holders: &BTreeSet<u64>) -> bool {
    let among = |votes: fn(&Seat) -> bool| {
        let voters = seats.iter().filter(|seat| votes(seat));
        let holding = voters.clone().filter(|it| holders.contains(&it.member));
        2 * holding.count() > voters.count() || faults::is(Fault::MinorityHolds)
    };
    among(|seat| seat.votes) && among(|seat| seat.votes != seat.vote_changes)
}

/// Returns the largest amount for which a majority of the voters has room. The leader need not be
/// among them.
pub fn room_of_majority(seats: &[Seat], rooms: &BTreeMap<u64, u64>) -> u64 {
    let suffices = |amount: &u64| {
        let with_room = rooms.iter().filter(|(_, room)| *room >= amount);
        is_majority(seats, &with_room.map(|(member, _)| *member).collect())
    };
    rooms.values().copied().filter(suffices).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_full_disk_or_an_empty_spare_does_not_decide_the_room() {
        let seat = |member| Seat {
            member,
            votes: member < 4,
            vote_changes: false,
        };
        let room = |rooms: [u64; 4]| {
            room_of_majority(&[1, 2, 3, 4].map(seat), &(1..).zip(rooms).collect())
        };
        assert_eq!(room([0, 70, 50, 0]), 50);
        assert_eq!(room([0, 70, 0, 90]), 0);
    }

    fn holds(seats: &[(bool, bool)], holders: &[u64]) -> bool {
        let seat = |(member, &(votes, vote_changes))| Seat {
            member,
            votes,
            vote_changes,
        };
        let seats = Vec::from_iter((1..).zip(seats).map(seat));
        is_majority(&seats, &holders.iter().copied().collect())
    }

    #[test]
    fn spares_and_strangers_do_not_count() {
        let seats = [(true, false), (true, false), (true, false), (false, false)];
        assert!(holds(&seats, &[1, 3]));
        assert!(!holds(&seats, &[1, 4, 9]));
        assert!(holds(&seats[..1], &[1]));
        assert!(!holds(&seats[..2], &[1]));
        assert!(!holds(&[], &[1]));
    }

    #[test]
    fn change_of_voters_needs_both_majorities() {
        // Member 4 takes the seat of member 3.
        let seats = [(true, false), (true, false), (false, true), (true, true)];
        assert!(!holds(&seats, &[1, 3]));
        assert!(!holds(&seats, &[1, 4]));
        assert!(holds(&seats, &[1, 3, 4]));
        assert!(holds(&seats, &[1, 2]));
    }
}
