//! Recognizes offers that are too small for every queued run, without a pass over the queue. Other
//! frameworks wait for these resources until the runner has declined them.

use caprock_model::Quantities;

use super::Jobs;
use super::offers::Room;
use crate::task;

impl Jobs {
    /// Returns false if no queued run fits into any of these offers.
    pub(super) fn may_fit(&mut self, rooms: &[Room]) -> bool {
        let known = self.smallest.take();
        let smallest = known.unwrap_or_else(|| self.smallest_demand());
        let mut free = rooms.iter().map(|room| room.free.counts());
        let may_fit = free.any(|free| free.contains(&smallest));
        self.smallest = Some(smallest);
        may_fit
    }

    /// The least amount of each resource that any ready run needs.
    fn smallest_demand(&self) -> Quantities {
        let mut smallest: Option<Quantities> = None;
        let mut from = 0;
        while let Some((id, _)) = self.ready.range((from, 0)..).next() {
            // A service can change its specification while its runs stay in the queue.
            let Some(job) = self.jobs.get(id).filter(|job| !job.is_service()) else {
                return Quantities::new();
            };
            let demand = task::demand(&job.spec);
            smallest = Some(match smallest {
                Some(least) if demand.contains(&least) => least,
                Some(least) => least.clone() - &(least - &demand),
                None => demand,
            });
            from = id + 1;
        }
        smallest.unwrap_or_default()
    }
}
