//! Measures for how long each member has been eligible for a vote, or has not.

use std::collections::BTreeMap;

use caprock_model::{DurationMs, Millis};

use crate::{MemberId, Members, Survey};

/// The current spell of each member, as one leader has observed it. A new leader starts again: it
/// does not know what its predecessor could reach.
#[derive(Clone, Debug, Default)]
pub struct Spells {
    noted_at: Option<Millis>,
    members: BTreeMap<MemberId, Spell>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Spell {
    is_eligible: bool,
    /// The time since `is_eligible` has changed.
    length: DurationMs,
    downtime: DurationMs,
    votes: bool,
    /// The time since `votes` has changed.
    tenure: DurationMs,
}

impl Spells {
    /// Records who is eligible now: the usable members that are not barred. `delay` is the most
    /// downtime that is remembered.
    pub fn note(&mut self, now: Millis, survey: &Survey, barred: &Members, delay: DurationMs) {
        let elapsed = self.noted_at.replace(now).map_or(0, |it| now.since(it).0);
        let spell = |id: &MemberId| {
            let is_eligible = survey.check(*id).is_ok() && !barred.contains(id);
            let mut spell = Spell {
                is_eligible,
                votes: survey.voters.iter().any(|set| set.contains(id)),
                ..Spell::default()
            };
            if let Some(before) = self.members.get(id) {
                let added = if before.is_eligible {
                    -elapsed
                } else {
                    elapsed
                };
                spell.downtime = DurationMs((before.downtime.0 + added).min(delay.0).max(0));
                if before.is_eligible == is_eligible {
                    spell.length = DurationMs(before.length.0 + elapsed);
                }
                if before.votes == spell.votes {
                    spell.tenure = DurationMs(before.tenure.0 + elapsed);
                }
            }
            (*id, spell)
        };
        self.members = survey.members.keys().map(spell).collect();
    }

    pub(super) fn is_eligible(&self, id: MemberId) -> bool {
        self.of(id).is_eligible
    }

    pub(super) fn length(&self, id: MemberId) -> DurationMs {
        self.of(id).length
    }

    /// Returns the time for which a member was ineligible, less the time for which it was eligible
    /// afterwards. A member that is down most of the time thus reaches the delay, although each of
    /// its outages is shorter.
    pub(super) fn downtime(&self, id: MemberId) -> DurationMs {
        self.of(id).downtime
    }

    /// Returns for how long a member has had a vote, or has had none, as `votes` says.
    pub(super) fn tenure(&self, id: MemberId, votes: bool) -> DurationMs {
        let spell = Some(self.of(id)).filter(|it| it.votes == votes);
        spell.map_or(DurationMs::ZERO, |it| it.tenure)
    }

    fn of(&self, id: MemberId) -> Spell {
        self.members.get(&id).copied().unwrap_or_default()
    }
}
