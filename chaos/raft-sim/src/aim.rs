//! Targeted faults: detects the moments at which a fault does the most harm, from the members'
//! status, and holds the faults that wait for them.

use std::collections::BTreeMap;

use caprock_raft_store::{MemberId, Role};

use crate::event::{Event, View, What};
use crate::rng::Rng;

/// The trigger of a targeted fault. At each of these moments, a member has just sent or decided
/// something that may not be on every disk yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// A member becomes a candidate.
    Candidacy,
    /// A member gave its vote to another.
    Vote,
    /// A member was elected.
    Election,
    /// A leader learned that entries are committed.
    Commit,
    /// A new leader overwrote the end of a member's log.
    Truncation,
    /// A member has a new snapshot, its own or the leader's.
    Snapshot,
}

/// The members that a targeted fault hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victims {
    /// The member that triggered it.
    It,
    /// Most of the other members.
    Others,
    /// A random subset of all members.
    Some,
}

/// A fault that waits for its trigger.
#[derive(Clone, Copy, Debug)]
pub struct TargetedFault {
    /// The trigger.
    pub moment: Moment,
    /// The members that lose power.
    pub whom: Victims,
    /// Whether the triggering member also loses its connections.
    pub cuts: bool,
}

impl TargetedFault {
    /// Draws a random fault. It favours elections, where the most can go wrong.
    pub fn draw(rng: &mut Rng) -> Self {
        let moment = match rng.between(0, 99) {
            0..8 => Moment::Candidacy,
            8..20 => Moment::Vote,
            20..60 => Moment::Election,
            60..75 => Moment::Commit,
            75..90 => Moment::Truncation,
            _ => Moment::Snapshot,
        };
        let whom = match rng.between(0, 9) {
            0..3 => Victims::It,
            3..8 => Victims::Others,
            _ => Victims::Some,
        };
        Self {
            moment,
            whom,
            cuts: rng.chance(60),
        }
    }
}

/// Watches the members, and holds the pending targeted faults.
#[derive(Debug, Default)]
pub struct Aim {
    views: BTreeMap<MemberId, (u64, View)>,
    blows: Vec<TargetedFault>,
}

impl Aim {
    /// Adds a pending fault.
    pub fn add(&mut self, blow: TargetedFault) {
        self.blows.push(blow);
    }

    /// Drops all pending faults.
    pub fn clear(&mut self) {
        self.blows.clear();
    }

    /// Returns the fault that this event triggers, and the triggering member.
    pub fn observe(&mut self, event: &Event) -> Option<(MemberId, TargetedFault)> {
        let What::Status { member, life, view } = &event.what else {
            return None;
        };
        let before = self.views.insert(*member, (*life, view.clone()));
        let (_, before) = before.filter(|(before, _)| before == life)?;
        let moment = moment(&before, view)?;
        let at = self.blows.iter().position(|blow| blow.moment == moment)?;
        Some((*member, self.blows.remove(at)))
    }
}

fn moment(before: &View, now: &View) -> Option<Moment> {
    if now.role == Role::Leader && before.role != Role::Leader {
        return Some(Moment::Election);
    }
    if now.term > before.term {
        return match (now.role, now.leader) {
            (Role::Candidate, _) => Some(Moment::Candidacy),
            (Role::Follower, None) => Some(Moment::Vote),
            _ => None,
        };
    }
    if now.last_log < before.last_log {
        Some(Moment::Truncation)
    } else if now.snapshot > before.snapshot {
        Some(Moment::Snapshot)
    } else if now.role == Role::Leader && now.committed > before.committed {
        Some(Moment::Commit)
    } else {
        None
    }
}
