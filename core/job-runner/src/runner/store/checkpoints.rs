//! Which files the next attempt at an index finds in `inputs/OWN_NAME`.
//!
//! They are those of the last attempt, unless it has not succeeded and has stored fewer files than
//! it was given. A program that writes its settings at its start, and is evicted before its first
//! checkpoint, would otherwise lose all of its progress. Trees are never merged, because a mixture
//! of two checkpoints may be neither.

use caprock_jobs::Index;
use caprock_jobs::record::trees::ResultRecord;
use caprock_jobs::spec::Spec;
use caprock_jobs::view::StoredResult;
use caprock_model::job_task::Tally;
use caprock_model::tree::TreeId;
use caprock_registry::Feature;

use super::Store;
use crate::faults::{self, Fault};
use crate::job::Job;
use crate::runner::Jobs;

impl Store {
    /// Returns the tree from which an index continues, and its number of files if that is known.
    pub(super) fn resumed_from(&self, result: &ResultRecord) -> Option<(TreeId, Option<u64>)> {
        let checkpoint = result.checkpoint.map(|(id, count)| (id, Some(count)));
        let last = result.files.map(|(id, _)| (id, result.file_count));
        let mut both = checkpoint.into_iter().chain(last);
        both.find(|(id, _)| self.has_tree(&result.owner, *id))
    }

    /// Says that an attempt gets other files than those that the status shows.
    pub(crate) fn note_on_checkpoint(&self, job: &Job, shown: &[StoredResult]) -> Option<String> {
        shown.iter().find_map(|it| {
            let result = self.results.get(&(job.id, it.index))?;
            let (stored, (_, given)) = result.file_count.zip(result.checkpoint)?;
            Some(format!(
                "task {} has stored only {stored} of the {given} files that it was given, so its \
                 next attempt gets the earlier ones again",
                it.index
            ))
        })
    }
}

impl Jobs {
    /// Returns the `file_count` and the `checkpoint` of an index whose attempt has stored files.
    pub(super) fn count_files(
        &self,
        spec: &Spec,
        old: Option<&ResultRecord>,
        tally: Option<Tally>,
    ) -> (Option<u64>, Option<(TreeId, u64)>) {
        let is_recorded = Feature::FileCounts.is_in(self.mode.revision());
        let Some(tally) = tally.filter(|_| is_recorded) else {
            return (None, None);
        };
        let own = old.and_then(|it| self.store.resumed_from(it));
        let given = own.or_else(|| self.store.resumed_from(self.result_of_namesake(spec)?));
        let given = given.and_then(|(id, count)| Some((id, count?)));
        let is_kept = !tally.has_succeeded && !faults::is(Fault::ReplaceCheckpoints);
        let checkpoint = given.filter(|(_, count)| is_kept && tally.files < *count);
        (Some(tally.files), checkpoint)
    }

    /// Returns the result that the first attempt finds in `inputs/OWN_NAME`, if the job continues
    /// an earlier one of its name.
    fn result_of_namesake(&self, spec: &Spec) -> Option<&ResultRecord> {
        let mut inputs = spec.input_jobs().zip(spec.input_directories());
        let (id, _) = inputs.find(|(_, directory)| *directory == spec.name)?;
        let is_single = !self.jobs.get(&id)?.spec.has_task_directories();
        (self.store.results.get(&(id, Index::MIN))).filter(|_| is_single)
    }
}
