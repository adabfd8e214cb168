//! Moves runs from the old set of an update to the new set, `parallel` at a time.

use std::sync::Arc;

use caprock_jobs::record::Key;
use caprock_jobs::spec::constraint::Constraints;
use caprock_jobs::{Index, JobId};
use caprock_model::Millis;

use super::lineup::Lineup;
use super::overlap::Overlap;
use super::stops::{Stop, Turns};
use crate::job::{Job, Live};
use crate::runner::Jobs;

/// A run of the old set.
struct Candidate {
    index: Index,
    is_settled: bool,
    is_down: bool,
    /// Whether its turn costs availability or resources.
    needs_turn: bool,
    /// Whether it gives up the proven version when it joins. It stays in the old set until the new
    /// one can start, so that a crash in the meantime does not leave it down.
    is_final: bool,
    /// A stored rollout of an earlier release may have started the new version without a set.
    has_started: bool,
}

impl Jobs {
    pub(super) fn extend_new_set(&mut self, now: Millis, id: JobId, parallel: usize) {
        let job = &self.jobs[&id];
        if job.fallback.is_none() {
            return;
        }
        let (mut turns, mut unready, mut has_ready) = (Turns { parallel, busy: 0 }, 0, false);
        for lineup in Lineup::all(job) {
            let is_settled = lineup.is_settled();
            turns.busy += usize::from(!is_settled);
            if job.has_joined(lineup.index) {
                unready += usize::from(!is_settled);
                has_ready |= is_settled;
            }
        }
        // An update that repairs a service need not go slowly once the new version works.
        let is_old_down = !job
            .live()
            .any(|it| it.version != job.version && it.may_serve());
        let takes_all_down =
            (is_old_down && has_ready && unready < parallel) || !job.has_working_fallback();
        for run in candidates(self, job) {
            let (job, index) = (&self.jobs[&id], run.index);
            let stop = Stop {
                index,
                successor: (Arc::clone(&job.spec), job.version),
                needs_turn: run.needs_turn,
            };
            let is_urgent = run.is_down && (takes_all_down || !job.had_instance(index));
            let joins = match () {
                () if run.has_started => true,
                () if !run.needs_turn && unready >= parallel && !is_urgent => false,
                () if run.is_final => self.clear_stop(now, id, &stop, &turns),
                () => !run.needs_turn || turns.has_free(),
            };
            if joins {
                turns.busy += usize::from(run.is_settled);
                unready += 1;
                self.join(id, index);
            }
        }
    }

    fn join(&mut self, id: JobId, index: Index) {
        self.dequeue(id, index);
        let version = self.jobs[&id].version;
        let run = &mut self.jobs[(id, index)];
        (run.joined, run.not_before) = (version, None);
        run.cover.failures = std::mem::take(&mut run.failures);
        run.failed_on.clear();
        self.changed.insert(Key::Run(id, index));
    }
}

impl Job {
    /// Returns whether the version before an update has ever worked.
    pub(super) fn has_working_fallback(&self) -> bool {
        let version = self.proven().1;
        self.history.get(&version).is_some_and(|it| it.deployed)
            || self.live().any(|it| it.stable && it.version == version)
    }

    /// Returns whether the version before an update has an instance with this index.
    pub(super) fn had_instance(&self, index: Index) -> bool {
        self.awaits_promotion() || self.spec.every_agent || index.0 < self.proven().0.count
    }
}

/// Returns the runs that wait to join, in the order of their turns.
fn candidates(jobs: &Jobs, job: &Job) -> Vec<Candidate> {
    let (overlap, has_working_fallback) = (Overlap::new(jobs, job), job.has_working_fallback());
    let describe = |lineup: Lineup<'_>| {
        let (index, is_settled) = (lineup.index, lineup.is_settled());
        let is_down = !lineup.tasks().any(Live::may_serve);
        let would_stop = lineup.tasks().any(|it| {
            overlap.must_stop_first(index, it) && (it.may_serve() || it.lost_since().is_some())
        });
        let could_recover = is_down && has_working_fallback && job.had_instance(index);
        Candidate {
            index,
            is_settled,
            is_down,
            needs_turn: is_settled || would_stop,
            is_final: would_stop || (could_recover && !overlap.allows_cover(index)),
            has_started: lineup.run.kept().any(|it| it.version == job.version),
        }
    };
    let waiting = Lineup::all(job).filter(Lineup::waits_to_join);
    let mut waiting: Vec<Candidate> = waiting.map(describe).collect();
    let constraints = Constraints::of(&job.spec.constraints);
    // The runs that are disturbed already go first, because their turn costs no availability. Those
    // on agents that the update excludes never get a place, and must not delay the others.
    waiting.sort_by_cached_key(|run| {
        let pin = job.pins.get(run.index.position());
        let host = pin.and_then(|it| jobs.hosts.get(it));
        let is_excluded = host.is_some_and(|it| !constraints.matches(&it.stock.info));
        (is_excluded, run.is_settled)
    });
    waiting
}
