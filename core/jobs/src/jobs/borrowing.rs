//! Starts preemptible runs on revocable resources.
//!
//! A round of offers places the whole queue on the regular resources first. A second pass places
//! the preemptible runs that remain on the revocable ones. They cannot delay the other runs that
//! they pass, because those may evict them.

use caprock_model::{Millis, Quantities, Resources};

use super::Jobs;
use super::offers::Room;
use super::placement::{Gathers, Pass};
use super::usage::Used;
use crate::cluster::Host;
use crate::job::Job;

impl Job {
    /// Returns whether the job's tasks may use revocable resources.
    pub(super) fn may_borrow(&self) -> bool {
        self.spec.preemptible && self.spec.resource_pool.is_none()
    }
}

/// Chooses the resources that tasks take in the revocable form, because a task cannot mix both
/// forms of one resource. Returns nothing unless every task would borrow something.
pub(super) fn chosen(regular: &Quantities, revocable: &Quantities) -> Option<Quantities> {
    let larger = revocable
        .iter()
        .filter(|(name, amount)| *amount >= regular.of(name));
    let larger: Quantities = larger
        .map(|(name, amount)| (name.clone(), amount))
        .collect();
    ["cpus", "mem"]
        .iter()
        .any(|name| !larger.get(name).is_zero())
        .then_some(larger)
}

impl Used {
    /// Returns the resources that this usage leaves on an agent for one pass.
    pub fn room_on(&self, host: &Host, pass: Pass) -> Quantities {
        let regular = self.free_on(host);
        match pass {
            Pass::Regular => regular,
            Pass::Revocable => {
                let chosen = chosen(&regular, &self.revocable_on(host));
                chosen.map(|it| regular - &it + &it).unwrap_or_default()
            }
        }
    }
}

impl Room {
    fn for_borrowers(&self) -> Resources {
        let Some(chosen) = chosen(&self.free.quantities(), &self.revocable.quantities()) else {
            return Resources::new();
        };
        let both = &self.free + &self.revocable;
        both.filter(|it| it.is_revocable() != chosen.of(it.name()).is_zero())
    }
}

impl Jobs {
    /// Runs the second pass. `gathers` is the gang that holds offers after the first pass, and the
    /// result is the one that does after both.
    pub(super) fn borrow(
        &mut self,
        now: Millis,
        role: &str,
        rooms: &mut [Room],
        gathers: Gathers,
    ) -> Gathers {
        let gang = gathers.as_ref().and_then(|(id, _)| self.jobs.get(id));
        if !self.preemption.has_jobs()
            || rooms.iter().all(|room| room.revocable.is_empty())
            || gang.is_some_and(|gang| !gang.may_borrow())
        {
            return gathers;
        }
        let swap = |room: &mut Room| {
            let free = room.for_borrowers();
            std::mem::replace(&mut room.free, free)
        };
        let regular: Vec<Resources> = rooms.iter_mut().map(swap).collect();
        let next = self.start_runs(now, (role, Pass::Revocable), rooms);
        // Only offers without launches are used again.
        for (room, free) in rooms.iter_mut().zip(regular) {
            room.free = free;
        }
        next.or(gathers.filter(|(id, _)| self.has_ready(*id)))
    }
}
