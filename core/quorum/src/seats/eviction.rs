//! Gives up failed members in a cluster whose masters are replaced without an operator.
//!
//! Only a member that is unusable and has no vote is evicted, so the failure tolerance stays. The
//! seat of a voter goes to the spare that occupies it, so the size of the quorum stays too.

use caprock_model::DurationMs;

use super::{Intent, Part, Seats};
use crate::faults::{self, Fault};
use crate::{MemberId, Unusable};

/// The least time that a new member has to answer. With a very short delay, each one would
/// otherwise be evicted while it starts, and join again without end.
const STARTING: DurationMs = DurationMs(10_000);

/// The decision to remove a failed member. It is stored first, so that every later leader knows
/// that no operator has removed this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Eviction {
    /// The failed member.
    pub member: MemberId,
    /// The spare that becomes an intended voter in its place, if the member was one.
    pub heir: Option<MemberId>,
}

impl Eviction {
    /// Returns a member's intent after this eviction.
    pub fn intent_after(self, id: MemberId, intent: Intent) -> Intent {
        if id == self.member {
            Part::Evicted.into()
        } else if self.heir == Some(id) && !faults::is(Fault::SeatNotInherited) {
            Part::Voter.into()
        } else {
            intent
        }
    }
}

impl Seats<'_> {
    pub(super) fn evict(&self) -> Option<Eviction> {
        if !self.evicts {
            return None;
        }
        self.evict_voter().or_else(|| self.evict_seatless())
    }

    /// Evicts a voter whose seat a usable spare has held for the delay.
    fn evict_voter(&self) -> Option<Eviction> {
        let member = self.with_part(Part::Voter).find(|id| self.may_evict(*id))?;
        let heir = self.with_part(Part::Spare).find(|id| {
            self.votes(*id)
                && self.spells.tenure(*id, true) >= self.delay
                && self.is_eligible(*id)
                && !self.is_being_replaced(*id)
        })?;
        let heir = Some(heir);
        Some(Eviction { member, heir })
    }

    /// Evicts a spare or a new master that has been down for as long as a voter would be by now.
    /// One that answers may still be copying a large state.
    fn evict_seatless(&self) -> Option<Eviction> {
        let limit = DurationMs(self.delay.0.saturating_mul(2)).max(STARTING);
        let spares = self.with_part(Part::Spare);
        let member = spares.chain(self.with_part(Part::Joining)).find(|id| {
            self.survey.check(*id) == Err(Unusable::Silent)
                && self.has_lasted(*id, limit)
                && self.may_evict(*id)
        })?;
        Some(Eviction { member, heir: None })
    }

    fn may_evict(&self, id: MemberId) -> bool {
        // An offer skips the delay of a takeover, which must not shorten the time for a reboot.
        let delays = 1 + i64::from(self.intent(id).offers_vote);
        !self.votes(id)
            && self.spells.tenure(id, false).0 >= self.delay.0.saturating_mul(delays)
            && self.has_failed(id)
            && !self.is_being_replaced(id)
            && !self.survey.may_have_last_key(id)
            && !self.kept.contains(&id)
    }

    /// A replacement has inherited the part that the member had then, which must not change.
    fn is_being_replaced(&self, id: MemberId) -> bool {
        self.intents.values().any(|it| it.replaces == Some(id))
    }
}
