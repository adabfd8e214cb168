//! Measures for how long each member has been eligible for a vote, or has not.

use std::collections::BTreeMap;

use caprock_model::{DurationMs, Millis};

use crate::{MemberId, Members, Survey};

/// The current spell of each member, as one leader has observed it. A new leader starts again: it
/// does not know what its predecessor could reach.
#[derive(Clone, Debug, Default)]
pub struct Spells(BTreeMap<MemberId, Spell>);

#[derive(Clone, Copy, Debug)]
struct Spell {
    is_eligible: bool,
    began: Millis,
    length: DurationMs,
}

impl Spells {
    /// Records who is eligible now: the usable members that are not barred.
    pub fn note(&mut self, now: Millis, survey: &Survey, barred: &Members) {
        let spell = |id: &MemberId| {
            let is_eligible = survey.check(*id).is_ok() && !barred.contains(id);
            let continued = self.0.get(id).filter(|it| it.is_eligible == is_eligible);
            let began = continued.map_or(now, |it| it.began);
            let spell = Spell {
                is_eligible,
                began,
                length: now.since(began),
            };
            (*id, spell)
        };
        self.0 = survey.members.keys().map(spell).collect();
    }

    pub(super) fn is_eligible(&self, id: MemberId) -> bool {
        self.0.get(&id).is_some_and(|it| it.is_eligible)
    }

    pub(super) fn length(&self, id: MemberId) -> DurationMs {
        self.0.get(&id).map_or(DurationMs::ZERO, |it| it.length)
    }
}
