//! Decides whether a run may evict a task. Whichever ground applies, the victim has no ground to
//! evict the run in return.

use caprock_model::{Name, Quantities, Resources, Role};

use super::Round;
use super::victims::Victim;
use crate::faults::{self, Fault};
use crate::job::Job;
use crate::runner::queue::need::{Form, Need};

/// Why a run may evict a victim.
#[derive(Clone, Copy, Debug)]
pub(super) enum Ground {
    /// The run has a higher priority, and another role of the victim keeps its guarantee.
    Priority,
    /// The run is within its role's guarantee, and the victim is not within its own.
    Guarantee,
    /// The victim has borrowed resources that the run may use without borrowing.
    Loan,
}

/// A role's guarantee, and what the role holds without the task in question. Unlike quota, that
/// includes what its jobs have borrowed. Otherwise two roles that borrow would evict each other.
pub(super) struct Standing<'s> {
    guarantee: &'s Quantities,
    held: Quantities,
}

impl Standing<'_> {
    /// Returns whether a task stays within the guarantee: in all of its guaranteed resources, or at
    /// least in those that are `short`.
    pub fn covers(&self, task: &Quantities, short: &Quantities) -> bool {
        let fits = |is_relevant: &dyn Fn(&Name) -> bool| {
            let relevant = self.guarantee.iter().filter(|(name, _)| is_relevant(name));
            let mut used = relevant
                .filter(|(name, _)| !task.of(name).is_zero())
                .peekable();
            used.peek().is_some() && used.all(|(name, it)| self.held.of(name) + task.of(name) <= it)
        };
        fits(&|_| true) || fits(&|name| !short.of(name).is_zero())
    }

    /// Returns whether the role still has its guarantee of the `short` resources that a task uses.
    fn can_spare(&self, task: &Quantities, short: &Quantities) -> bool {
        let lost = task.least(short);
        let mut guaranteed = self.guarantee.iter().filter(|it| !lost.of(it.0).is_zero());
        !self.covers(task, short) && guaranteed.all(|(name, it)| self.held.of(name) >= it)
    }
}

impl Victim<'_> {
    /// Returns what counts towards its role's guarantee.
    pub fn amounts(&self) -> Quantities {
        self.total.unreserved().quantities()
    }
}

impl Round<'_> {
    /// Returns whether a job might have a ground against any task.
    pub(super) fn may_evict(&self, role: &Role, job: &Job) -> bool {
        let evictions = &self.jobs.evictions;
        evictions.lowest_priority().is_some_and(|lowest| {
            lowest < job.spec.priority
                || evictions.has_borrowers()
                || !self.accounts.missing(role).is_empty()
                || faults::is(Fault::ReclaimBeyondGuarantee)
        })
    }

    /// Records the revocable part of resources that a role gains or loses.
    pub(super) fn note_loan(&mut self, role: &Role, resources: &Resources, is_taken: bool) {
        let amounts = resources.revocable().quantities();
        if !amounts.is_empty() {
            let borrowed = self.borrowed.entry(role.top_level().into()).or_default();
            match is_taken {
                true => *borrowed += &amounts,
                false => *borrowed -= &amounts,
            }
        }
    }

    /// Returns a role's standing after the expected exits, or `None` if it has no guarantee.
    pub(super) fn standing(&self, role: &Role) -> Option<Standing<'_>> {
        let accounts = self
            .future
            .as_ref()
            .map_or(&self.accounts, |it| &it.accounts);
        let guarantee = &accounts.quota(role)?.guarantees;
        let mut held = accounts.consumed(role);
        if let Some(borrowed) = self.borrowed.get(role.top_level()) {
            held += borrowed;
        }
        (!guarantee.is_empty()).then_some(Standing { guarantee, held })
    }

    pub(super) fn is_within_guarantee(&self, role: &Role, amounts: &Quantities) -> bool {
        (self.standing(role)).is_some_and(|it| it.covers(amounts, &Quantities::new()))
    }

    /// Returns the standing of a victim's role without it, and without the `taken` victims.
    pub(super) fn standing_without(
        &self,
        victim: &Victim<'_>,
        taken: &[&Victim<'_>],
    ) -> Option<Standing<'_>> {
        let mut standing = self.standing(&victim.role)?;
        for other in taken.iter().copied().chain([victim]) {
            if other.role.top_level() == victim.role.top_level() {
                standing.held -= &other.amounts();
            }
        }
        Some(standing)
    }

    /// Returns why a run may evict a victim in addition to those that are `taken`. `wanted` is what
    /// the run has not been promised yet, and `short` names the resources that it lacks.
    pub(super) fn ground(
        &self,
        (need, form): (&Need<'_>, Form),
        (wanted, short): (&Quantities, &Quantities),
        victim: &Victim<'_>,
        taken: &[&Victim<'_>],
    ) -> Option<Ground> {
        let (spec, priority) = (&victim.job.spec, need.spec.priority);
        let is_own = victim.role == need.role;
        let is_related = victim.role.top_level() == need.role.top_level();
        if victim.is_evicted || (!is_own && victim.is_reserved && !victim.borrows) {
            return None;
        }
        let standing = (!is_related)
            .then(|| self.standing_without(victim, taken))
            .flatten();
        let amounts = victim.amounts();
        let is_owed = || (self.standing(&need.role)).is_some_and(|it| it.covers(wanted, short));
        let is_covered = standing
            .as_ref()
            .is_some_and(|it| it.covers(&amounts, short));
        let can_spare = standing.is_none_or(|it| it.can_spare(&amounts, short));
        // A victim that is ahead in the queue would get its resources back.
        let is_behind =
            spec.priority == priority && (need.job.is_service() || victim.job.id > need.job.id);
        let is_final = match need.spec.preemptible {
            false => !is_own || is_behind,
            true => !is_own && form == Form::Regular && spec.priority == priority && can_spare,
        };
        if (!is_related && !is_covered && is_owed())
            || (!is_own && faults::is(Fault::ReclaimBeyondGuarantee))
        {
            Some(Ground::Guarantee)
        } else if spec.priority < priority && can_spare {
            Some(Ground::Priority)
        } else {
            (is_final && victim.borrows).then_some(Ground::Loan)
        }
    }
}
