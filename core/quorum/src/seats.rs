//! Decides who should vote: the leader's next step from the present voters to the intended ones.
//!
//! The membership in the log has an [`Intent`] for each member. There is one *seat* for each
//! intended voter, and a spare occupies the seat of a voter that is unusable. A step depends only
//! on the membership and on what the leader has observed, so any leader can finish a change that
//! another one has begun. Without intents there is no step, unless a voter `offers` its vote.
//! `newcomer` keeps a cloud group from replacing the masters faster than these steps can follow.

mod eviction;
mod newcomer;
mod offers;
mod replacement;
mod spells;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use caprock_model::DurationMs;

use crate::faults::{self, Fault};
use crate::{MemberId, Members, Survey, is_majority};
pub use eviction::Eviction;
pub use newcomer::{Lineup, Waiting};
pub use replacement::{NoReplacement, replacement};
pub use spells::Spells;

/// How long a substitute is usable before a voter loses its vote for it, unless the delay is
/// shorter. When a zone is connected again, its spare may answer a moment before its voter does.
const SETTLING: DurationMs = DurationMs(10_000);

/// The part that the operator intends for a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Part {
    /// A voter or a learner, as the operator has made it. Only a voter has a seat.
    #[default]
    Manual,
    /// It gets a seat and its first vote as soon as it is usable.
    Joining,
    /// It has a seat, also while it has no vote.
    Voter,
    /// It votes only in the seat of another member.
    Spare,
    /// It has failed, and is about to be removed. Its machine may join again under a new ID.
    Evicted,
}

/// What the operator intends for a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Intent {
    /// Its part.
    pub part: Part,
    /// The member that is removed once this one has taken its place. IDs are never reused, so this
    /// has no effect after that removal.
    pub replaces: Option<MemberId>,
    /// Whether it has stopped in order while it had a vote, and has not been usable since. Its vote
    /// then moves to a spare, and back, without the delay.
    pub offers_vote: bool,
}

impl From<Part> for Intent {
    fn from(part: Part) -> Self {
        Self {
            part,
            ..Self::default()
        }
    }
}

/// Why a vote moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// A new member has become usable.
    Join,
    /// A voter has been unusable for the delay, or its seat is vacant.
    Takeover,
    /// A voter has stopped in order.
    Offer,
    /// An intended voter has been usable again for the delay, or is back after its offer.
    Return,
    /// The operator's changes have left a member with a vote that no seat needs.
    Surplus,
}

/// One change of the voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    /// The member that loses its vote.
    pub from: Option<MemberId>,
    /// The member that gets one.
    pub to: Option<MemberId>,
    /// Why.
    pub reason: Reason,
}

impl Move {
    /// Returns the voters after this move.
    pub fn applied_to(self, voters: &Members) -> Members {
        let others = voters.iter().copied().filter(|id| Some(*id) != self.from);
        others.chain(self.to).collect()
    }

    /// Returns a member's intent after this move. It is stored in the same entry as the new voters,
    /// so that the next leader knows whose seat is vacant.
    pub fn intent_after(self, id: MemberId, mut intent: Intent) -> Intent {
        if self.from == Some(id) {
            intent.offers_vote |= self.reason == Reason::Offer;
            if intent.part == Part::Manual && !faults::is(Fault::SeatForgotten) {
                intent.part = Part::Voter;
            }
        }
        if self.to == Some(id) {
            intent.offers_vote = false;
            if intent.part == Part::Joining {
                intent.part = Part::Voter;
            }
        }
        intent
    }
}

/// What the leader does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Changes the voters.
    Move(Move),
    /// Records the offer of a voter that stops while no spare can take its vote.
    KeepOffer(MemberId),
    /// Records that a member is back, and needs no vote back.
    EndOffer(MemberId),
    /// Gives up a failed member.
    Evict(Eviction),
    /// Removes a member without a vote that has been replaced or evicted.
    Remove(MemberId),
    /// Transfers leadership, because the next move takes this leader's vote.
    Transfer,
}

/// The facts from which the next step follows.
#[derive(Clone, Copy, Debug)]
pub struct Seats<'a> {
    /// The voters, and who is usable now.
    pub survey: &'a Survey,
    /// The intent for every member.
    pub intents: &'a BTreeMap<MemberId, Intent>,
    /// Members without a vote that must not get one, because the log does not name their disk yet.
    pub barred: &'a Members,
    /// Members whose last answer has reported that they are stopping in order.
    pub stopping: &'a Members,
    /// For how long each member has been eligible, or has not.
    pub spells: &'a Spells,
    /// How long a voter is unusable before it loses its vote, and usable before it gets it back.
    pub delay: DurationMs,
    /// Whether failed members are evicted, because new masters can join without an operator.
    pub evicts: bool,
    /// Whether a spare gets the vote of a member that stops in order.
    pub takes_offers: bool,
    /// Members that must not be removed yet, because they may have the last copy of stored data.
    /// Their votes move like any other.
    pub kept: &'a Members,
}

impl Seats<'_> {
    /// Returns the next step, if one is due and safe.
    pub fn next(&self) -> Option<Step> {
        // The leader finishes a joint configuration before it begins another change.
        if self.survey.voters.len() != 1 || !self.survey.can_commit() {
            return None;
        }
        let mut leaving = self.replaced().chain(self.with_part(Part::Evicted));
        if let Some(id) = leaving.find(|id| !self.votes(*id) && !self.kept.contains(id)) {
            return Some(Step::Remove(id));
        }
        self.move_vote()
            .or_else(|| self.record_offer())
            .or_else(|| self.evict().map(Step::Evict))
    }

    fn move_vote(&self) -> Option<Step> {
        let due = self.seat_own_members();
        let due = due.chain(self.fill_vacancy()).chain(self.take_offer());
        let due = due.chain(self.take_over());
        // The leader's own vote moves last. Otherwise two members that are both to lose their votes
        // could transfer leadership to each other without end.
        let takes_own_vote = |it: &Move| it.from == Some(self.survey.leader);
        let due = due.chain(self.release_surplus());
        let due = due.min_by_key(takes_own_vote)?;
        if !takes_own_vote(&due) {
            return Some(Step::Move(due));
        }
        if self.survey.successor(None).is_some() {
            return Some(Step::Transfer);
        }
        // The only voter has nobody to transfer to until its replacement votes too.
        let first_half = Move { from: None, ..due };
        (due.to.is_some() && self.is_safe(first_half)).then_some(Step::Move(first_half))
    }

    /// Gives a vote to each member that is entitled to one: a new voter, the replacement of a
    /// member that votes, or a voter that is back. The previous holder loses it in the same change.
    /// With two changes, the cluster would in between have two voters or four, and would not
    /// survive the loss of a zone that it survives before and afterwards.
    fn seat_own_members(&self) -> impl Iterator<Item = Move> {
        let entitled = move |id: MemberId| {
            let intent = self.intent(id);
            let (from, reason) = match (intent.replaces, intent.part) {
                (Some(old), _) if self.votes(old) => (Some(old), Reason::Join),
                (old, Part::Joining) => {
                    let inherits_seat = old.is_some_and(|old| self.has_seat(old));
                    let seats = self.seats() + usize::from(!inherits_seat);
                    (self.spare_to_relieve(seats), Reason::Join)
                }
                (_, Part::Voter) => {
                    let spare = self.spare_to_relieve(self.seats());
                    // The next leader measures the delay again, so a spare that leads hands over
                    // at its start. The vote of an unusable spare is of no use in the meantime.
                    let is_urgent = |spare| spare == self.survey.leader || !self.is_eligible(spare);
                    let has_recovered = self.has_lasted(id, self.delay) && self.is_steady(id);
                    let is_due =
                        has_recovered || intent.offers_vote || spare.is_some_and(is_urgent);
                    (is_due.then_some(spare)?, Reason::Return)
                }
                (_, Part::Manual | Part::Spare | Part::Evicted) => return None,
            };
            let to = Some(id);
            Some(Move { from, to, reason })
        };
        let moves = self.candidates().filter_map(entitled);
        moves.filter(|it| self.is_safe(*it))
    }

    /// Fills a vacant seat without delay, because the cluster is short of a voter. A seat becomes
    /// vacant when the operator removes the spare that occupies it.
    fn fill_vacancy(&self) -> Option<Move> {
        if self.voters().len() >= self.seats() {
            return None;
        }
        self.substitution(None)
    }

    /// Moves the vote of a member that has failed, in one change. Giving first would make four
    /// voters of three, one of them down, and the loss of the spare would then stop the cluster.
    /// Taking first would leave two, and the loss of either would be permanent.
    fn take_over(&self) -> Option<Move> {
        let voters = self.voters().into_iter();
        let failed = voters.filter(|id| self.has_failed(*id));
        let mut moves = failed.filter_map(|id| self.substitution(Some(id)));
        let has_settled = |id| self.has_lasted(id, self.delay.min(SETTLING));
        // If all members answer late, the vote would move back and forth.
        let is_better = |it: &Move| {
            it.from.is_some_and(|id| !self.is_eligible(id))
                || it.to.is_some_and(|id| self.is_steady(id))
        };
        let whole = moves.find(|it| it.to.is_some_and(has_settled) && is_better(it))?;
        if faults::is(Fault::SpareVotesFirst) && self.voters().len() <= self.seats() {
            return Some(Move {
                from: None,
                ..whole
            });
        }
        Some(whole)
    }

    /// Takes a vote that no seat needs. A spare keeps it if the number of voters is odd, because
    /// the cluster would otherwise tolerate fewer failures, only because the operator has removed
    /// a member that was down.
    fn release_surplus(&self) -> impl Iterator<Item = Move> {
        let voters = self.voters().len();
        let has_surplus = voters > self.seats() && voters.is_multiple_of(2);
        let spare = self.voting_spare().filter(|_| has_surplus);
        let holders = self.replaced().filter(|id| self.votes(*id)).chain(spare);
        let holders = holders.filter(|id| self.survey.check_removal(*id).is_ok());
        holders.map(|from| Move {
            from: Some(from),
            to: None,
            reason: Reason::Surplus,
        })
    }

    /// Returns a move to the substitute that has been usable for longest, if the other voters would
    /// be a majority without it. A spare therefore never becomes the second of two voters.
    fn substitution(&self, from: Option<MemberId>) -> Option<Move> {
        let may_stand_in =
            |id: &MemberId| matches!(self.intent(*id).part, Part::Spare | Part::Voter);
        let substitutes = self.candidates().filter(may_stand_in);
        // The last of equal elements wins, and the lowest ID should.
        let usable_for = |id: &MemberId| (self.spells.is_eligible(*id), self.spells.length(*id));
        let substitute = substitutes.rev().max_by_key(usable_for)?;
        let substitution = Move {
            from,
            to: Some(substitute),
            reason: Reason::Takeover,
        };
        let mut others = self.survey.storing();
        others.remove(&substitute);
        is_majority(&others, &[substitution.applied_to(&self.voters())]).then_some(substitution)
    }

    /// Returns the members whose replacements have taken their places.
    fn replaced(&self) -> impl Iterator<Item = MemberId> {
        self.intents.iter().filter_map(|(id, intent)| {
            let old = intent
                .replaces
                .filter(|old| self.intents.contains_key(old))?;
            let has_arrived = match intent.part {
                _ if self.votes(*id) => true,
                Part::Voter => !self.votes(old),
                Part::Joining | Part::Evicted => false,
                Part::Manual | Part::Spare => self.is_eligible(*id) && !self.votes(old),
            };
            has_arrived.then_some(old)
        })
    }

    /// Returns the spare that gives up its vote to another member, unless one of this many seats is
    /// vacant.
    fn spare_to_relieve(&self, seats: usize) -> Option<MemberId> {
        self.voting_spare().filter(|_| self.voters().len() >= seats)
    }

    /// Returns the spare whose vote is missed least: an unusable one, and the leader last.
    fn voting_spare(&self) -> Option<MemberId> {
        let voters = self.voters().into_iter();
        let spares = voters.filter(|id| self.intent(*id).part == Part::Spare);
        spares.min_by_key(|id| (self.is_eligible(*id), *id == self.survey.leader))
    }

    /// Returns the members without a vote that could get one now.
    fn candidates(&self) -> impl DoubleEndedIterator<Item = MemberId> {
        let members = self.intents.keys().copied();
        members.filter(|id| !self.votes(*id) && self.is_eligible(*id) && !self.is_leaving(*id))
    }

    /// Returns whether a member's replacement has its seat. It is still a member only because it
    /// is kept for its data, and must not get a vote back.
    fn is_leaving(&self, id: MemberId) -> bool {
        !self.votes(id) && self.replaced().any(|old| old == id)
    }

    fn is_safe(&self, change: Move) -> bool {
        self.survey
            .can_change_to(&change.applied_to(&self.voters()))
    }

    fn is_eligible(&self, id: MemberId) -> bool {
        self.survey.check(id).is_ok() && !self.barred.contains(&id) && !self.stopping.contains(&id)
    }

    /// Returns whether the member is down, and has been for the delay: without a break, or in
    /// outages that are longer than the breaks between them.
    fn has_failed(&self, id: MemberId) -> bool {
        let is_down = !self.is_eligible(id) || self.spells.is_relapsing(id);
        is_down && self.spells.downtime(id) >= self.delay
    }

    /// Returns whether the member has made up for all its downtime.
    fn is_steady(&self, id: MemberId) -> bool {
        self.spells.downtime(id) == DurationMs::ZERO
    }

    /// Returns whether the member has been as eligible or ineligible as it is now for this long.
    fn has_lasted(&self, id: MemberId, time: DurationMs) -> bool {
        self.spells.is_eligible(id) == self.is_eligible(id) && self.spells.length(id) >= time
    }

    fn seats(&self) -> usize {
        self.intents.keys().filter(|id| self.has_seat(**id)).count()
    }

    fn has_seat(&self, id: MemberId) -> bool {
        match self.intent(id).part {
            Part::Voter => !self.is_leaving(id),
            Part::Spare | Part::Evicted => false,
            Part::Manual | Part::Joining => self.votes(id),
        }
    }

    fn with_part(&self, part: Part) -> impl Iterator<Item = MemberId> {
        let members = self.intents.iter().filter(move |(_, it)| it.part == part);
        members.map(|(id, _)| *id)
    }

    fn intent(&self, id: MemberId) -> Intent {
        self.intents.get(&id).copied().unwrap_or_default()
    }

    fn voters(&self) -> Members {
        self.survey.voters.last().cloned().unwrap_or_default()
    }

    fn votes(&self, id: MemberId) -> bool {
        self.survey.voters.iter().any(|set| set.contains(&id))
    }
}
