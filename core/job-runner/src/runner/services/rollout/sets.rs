//! Moves runs from the old set of an update to the new set, `parallel` at a time.

use caprock_jobs::record::Key;
use caprock_jobs::{Index, JobId};

use super::lineup::Lineup;
use super::overlap::Overlap;
use crate::faults::{self, Fault};
use crate::job::{Job, Live};
use crate::runner::Jobs;

impl Jobs {
    pub(super) fn extend_new_set(&mut self, id: JobId, parallel: usize) {
        let job = &self.jobs[&id];
        if job.fallback.is_none() {
            return;
        }
        let (version, joining) = (
            job.version,
            joining(job, &Overlap::new(self, job), parallel),
        );
        for index in joining {
            self.dequeue(id, index);
            let run = &mut self.jobs[(id, index)];
            (run.joined, run.not_before) = (version, None);
            run.cover.failures = std::mem::take(&mut run.failures);
            run.failed_on.clear();
            self.changed.insert(Key::Run(id, index));
        }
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

/// Returns the runs whose turn has come.
fn joining(job: &Job, overlap: &Overlap<'_>, parallel: usize) -> Vec<Index> {
    let (mut busy, mut unready, mut has_ready) = (0, 0, false);
    let mut waiting = Vec::new();
    for lineup in Lineup::all(job) {
        let is_settled = lineup.is_settled();
        busy += usize::from(!is_settled);
        if job.has_joined(lineup.index) {
            unready += usize::from(!is_settled);
            has_ready |= is_settled;
        } else if lineup.waits_to_join() {
            waiting.push((is_settled, lineup));
        }
    }
    // An update that repairs a service need not go slowly once the new version works.
    let is_old_down = !job
        .live()
        .any(|it| it.version != job.version && it.may_serve());
    let takes_all_down =
        (is_old_down && has_ready && unready < parallel) || !job.has_working_fallback();
    // The runs that are disturbed already go first, because their turn costs no availability.
    waiting.sort_by_key(|(is_settled, _)| *is_settled);
    let mut joining = Vec::new();
    for (is_settled, lineup) in waiting {
        let index = lineup.index;
        let is_down = !lineup.tasks().any(Live::may_serve);
        let would_stop = lineup.tasks().any(|it| {
            overlap.must_stop_first(index, it) && (it.may_serve() || it.lost_since().is_some())
        });
        let has_slot = match is_settled || would_stop {
            true => busy < parallel || faults::is(Fault::IgnoreParallel),
            false => {
                unready < parallel || (is_down && (takes_all_down || !job.had_instance(index)))
            }
        };
        // A leader of an earlier release starts the new version without storing the set.
        if has_slot || lineup.run.kept().any(|it| it.version == job.version) {
            busy += usize::from(is_settled);
            unready += 1;
            joining.push(index);
        }
    }
    joining
}
