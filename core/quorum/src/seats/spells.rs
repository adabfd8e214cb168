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
    /// Whether it is still eligible, but has missed its heartbeats for a lease.
    is_quiet: bool,
    /// The quiet time of a first outage. It becomes downtime only when the member is back, so that
    /// a single outage has the whole delay after the member has become unusable.
    deferred: DurationMs,
    downtime: DurationMs,
    votes: bool,
    /// The time since `votes` has changed.
    tenure: DurationMs,
}

impl Spell {
    /// Accounts for the time since the previous observation.
    fn add_downtime(&mut self, before: &Self, elapsed: i64, delay: DurationMs) {
        let (mut downtime, mut deferred) = (before.downtime.0, before.deferred.0);
        if before.is_quiet && downtime == 0 {
            deferred += elapsed;
        } else if before.is_quiet || !before.is_eligible {
            downtime += elapsed;
        } else {
            downtime -= elapsed;
        }
        if self.is_eligible && !self.is_quiet {
            downtime += std::mem::take(&mut deferred);
        }
        self.downtime = DurationMs(downtime.min(delay.0).max(0));
        self.deferred = DurationMs(deferred);
    }
}

impl Spells {
    /// Records who is eligible now: the usable members that are not barred. `delay` is the most
    /// downtime that is remembered.
    pub fn note(&mut self, now: Millis, survey: &Survey, barred: &Members, delay: DurationMs) {
        let elapsed = self.noted_at.replace(now).map_or(0, |it| now.since(it).0);
        let spell = |id: &MemberId| {
            let is_eligible = survey.check(*id).is_ok() && !barred.contains(id);
            let silence = survey.members[id].silence;
            let mut spell = Spell {
                is_eligible,
                // A usable member may be silent for four leases.
                is_quiet: is_eligible && silence.is_some_and(|it| it.0 > survey.silence_max.0 / 4),
                votes: survey.voters.iter().any(|set| set.contains(id)),
                ..Spell::default()
            };
            if let Some(before) = self.members.get(id) {
                spell.add_downtime(before, elapsed, delay);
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

    /// Returns whether a member that has had an outage recently has fallen silent again, although
    /// it still counts as usable.
    pub(super) fn is_relapsing(&self, id: MemberId) -> bool {
        self.of(id).is_quiet && self.downtime(id) > DurationMs::ZERO
    }

    pub(super) fn length(&self, id: MemberId) -> DurationMs {
        self.of(id).length
    }

    /// Returns the time for which a member was ineligible or quiet, less the time for which it
    /// answered afterwards. A member that is down most of the time thus reaches the delay, although
    /// each of its outages is shorter.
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
