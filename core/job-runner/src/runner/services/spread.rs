//! Moves instances of a service until its `spread` holds again, for example after scaling down or
//! when a drained rack returns. One instance moves at a time, in the same way as in an update.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::BTreeMap;

use caprock_jobs::spec::constraint::attribute;
use caprock_jobs::{Index, JobId};
use caprock_model::{DurationMs, Millis};

use super::Services;
use super::capacity::Capacity;
use crate::job::{Job, Run};
use crate::runner::Jobs;

/// A move is abandoned if its new instance has not been launched after this long.
const MOVE_TIMEOUT: DurationMs = DurationMs::from_secs(30);

impl Services {
    /// Lets an instance stay if its replacement has failed or does not start.
    fn abandon_move(&mut self, now: Millis, job: &mut Job, paused: DurationMs) {
        // A drain changes where instances can go, so a move that failed earlier may succeed.
        if job.live().any(|task| task.draining) {
            job.progress.spread_before_move.clear();
        }
        let is_moving = |run: &&mut Run| run.previous().iter().any(|it| it.misplaced);
        let Some(run) = job
            .runs
            .iter_mut()
            .find(is_moving)
            .filter(|it| it.live().is_none())
        else {
            return;
        };
        let deadline = job.progress.since.map_or(now, |since| since + paused) + MOVE_TIMEOUT;
        if now < deadline && run.not_before.is_none() {
            self.wake_at(job, deadline);
        } else {
            run.tasks_mut().for_each(|it| it.misplaced = false);
            // A single crash does not justify an uneven spread.
            if run.not_before.is_some() && run.failures <= 1 {
                job.progress.spread_before_move.clear();
            }
        }
    }
}

impl Job {
    /// Returns a run whose move would improve the spread, and the present numbers of instances.
    fn find_move(&self, jobs: &Jobs) -> Option<(Index, Vec<usize>)> {
        let name = self.spec.spread.as_ref()?;
        let mut by_value: BTreeMap<Cow<'_, str>, Vec<Index>> = BTreeMap::new();
        for (index, run) in self.used_runs() {
            let host = jobs.hosts.get(&run.live()?.agent.id)?;
            if let Some(value) = attribute(&host.stock.info, name) {
                by_value.entry(value).or_default().push(index);
            }
        }
        let crowded = by_value.values().max_by_key(|runs| runs.len())?;
        let index = *crowded.last()?;
        let capacity = OnceCell::new();
        let mut hosts = jobs.hosts.iter().filter(|host| {
            let value = attribute(&host.stock.info, name);
            value.is_some_and(|it| by_value.get(&it).map_or(0, Vec::len) + 2 <= crowded.len())
        });
        let can_move = hosts.any(|host| {
            let capacity = capacity.get_or_init(|| Capacity::new(jobs, self, index));
            capacity.has_room(host, &[])
        });
        can_move.then(|| (index, by_value.values().map(Vec::len).collect()))
    }

    /// Returns whether a service has a spread and movable instances, and no change in progress.
    pub(crate) fn may_respread(&self) -> bool {
        let is_ready = |(index, run): (Index, &Run)| {
            let live = run.live().filter(|_| run.previous().is_empty());
            live.is_some_and(|live| live.stable && !self.is_obsolete(index, live))
        };
        self.spec.spread.is_some()
            && !self.spec.every_agent
            && !self.spec.is_stateful()
            && self.fallback.is_none()
            && self.used_runs().all(is_ready)
    }
}

impl Jobs {
    pub(crate) fn restore_spread(&mut self, now: Millis, id: JobId) {
        self.services
            .abandon_move(now, &mut self.jobs[&id], self.clock.paused());
        if !self.jobs[&id].may_respread() {
            return;
        }
        let found = self.jobs[&id].find_move(self);
        let job = &mut self.jobs[&id];
        let Some((index, counts)) = found else {
            return job.progress.spread_before_move.clear();
        };
        // A move that did not improve the spread is not repeated, because that would never end.
        if job.progress.spread_before_move != counts
            && let Some(live) = job
                .runs
                .get_mut(index.position())
                .and_then(|it| it.tasks.live_mut())
        {
            (live.misplaced, job.progress.spread_before_move) = (true, counts);
        }
    }
}
