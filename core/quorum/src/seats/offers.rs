//! Moves the vote of a member that stops in order without waiting for the delay.
//!
//! The offer stays in the log until the member is usable again. It therefore also reaches a spare
//! that boots later, as in a group that stops a machine before it starts the next one. The number
//! of voters never changes, so the same machines are a quorum after all of them have stopped.

use super::{Move, Part, Reason, Seats, Step};
use crate::MemberId;
use crate::faults::{self, Fault};

impl Seats<'_> {
    /// Returns the move of an offered vote to a substitute.
    pub(super) fn take_offer(&self) -> Option<Move> {
        if !self.takes_offers || faults::is(Fault::OfferIgnored) {
            return None;
        }
        let is_away = |id: MemberId| self.intent(id).offers_vote && !self.is_eligible(id);
        let voters = self.voters().into_iter();
        let mut offered = voters.filter(|id| self.stopping.contains(id) || is_away(*id));
        let substitution = offered.find_map(|id| self.substitution(Some(id)))?;
        Some(Move {
            reason: Reason::Offer,
            ..substitution
        })
    }

    /// Returns the step that begins or ends an offer without a move.
    pub(super) fn record_offer(&self) -> Option<Step> {
        self.intents.iter().find_map(|(&id, intent)| {
            if intent.offers_vote {
                let awaits_vote = intent.part == Part::Voter && !self.votes(id);
                (self.is_eligible(id) && !awaits_vote).then_some(Step::EndOffer(id))
            } else {
                let offers = self.takes_offers && self.stopping.contains(&id) && self.votes(id);
                offers.then_some(Step::KeepOffer(id))
            }
        })
    }
}
