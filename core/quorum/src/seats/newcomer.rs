//! Decides when a new member lets its cloud group take the next machine away.
//!
//! The machine that went last may still have its vote. If it has lost power a moment ago, it even
//! counts as usable. It cannot have stored the entry that added the newcomer, however.

use std::collections::BTreeMap;

use super::{Intent, Part};
use crate::faults::{self, Fault};
use crate::{MemberId, Members};

/// The latest membership that a new member has.
#[derive(Clone, Copy, Debug)]
pub struct Lineup<'a> {
    /// The voters. There are two sets during some membership changes.
    pub voters: &'a [Members],
    /// The intent for every member.
    pub intents: &'a BTreeMap<MemberId, Intent>,
    /// Whether its entry is committed.
    pub is_committed: bool,
    /// The members that have stored its entry.
    pub confirmed: &'a Members,
}

/// Why a new member is not ready for the first time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Waiting {
    /// Until a change is finished, both the old and the new voters need a majority.
    #[error("waiting for a change of the members to finish")]
    Change,
    /// This voter has stopped, or has stored nothing since the newcomer joined.
    #[error(
        "waiting until member {0} responds or a spare has its vote, which can take the time in \
         the setting spare-delay"
    )]
    Seat(MemberId),
}

impl Lineup<'_> {
    /// Succeeds if no seat waits, or if the newcomer has filled one. The group must be able to
    /// continue then, because it may need its next machine for the other seats.
    ///
    /// # Errors
    /// Returns what the newcomer waits for.
    pub fn check(&self, newcomer: MemberId) -> Result<(), Waiting> {
        let (Some(own), [voters], true) =
            (self.intents.get(&newcomer), self.voters, self.is_committed)
        else {
            return Err(Waiting::Change);
        };
        let is_learner = own.part == Part::Manual && !voters.contains(&newcomer);
        if is_learner || faults::is(Fault::NewcomerReadyAtOnce) {
            return Ok(());
        }
        let Some(absent) = voters.iter().find(|id| !self.is_present(**id)) else {
            return Ok(());
        };
        // The replacement of a displaced voter gets its vote from a spare that works. That spare
        // counts even before it has stored the change.
        let is_idle_spare = |(id, intent): (&MemberId, &Intent)| {
            intent.part == Part::Spare && !intent.offers_vote && !voters.contains(id)
        };
        let may_have_relieved = own.replaces.is_some() && self.intents.iter().any(is_idle_spare);
        if voters.contains(&newcomer) && !may_have_relieved {
            return Ok(());
        }
        Err(Waiting::Seat(*absent))
    }

    fn is_present(&self, id: MemberId) -> bool {
        self.confirmed.contains(&id) && self.intents.get(&id).is_some_and(|it| !it.offers_vote)
    }
}
