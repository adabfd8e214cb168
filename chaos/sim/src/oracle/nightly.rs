//! Promises to a schedule that reads another one:
//!
//! - Each of its runs reads the newest run that had started before it or was due with it.
//! - The newest results of the other schedule stay, whatever the retention is.

use caprock_job_runner::Jobs;
use caprock_jobs::JobId;
use caprock_jobs::view::{Detail, State, Summary};

use crate::jobs::nightly::{PRODUCER, READER};

fn runs_of_producer(jobs: &Jobs) -> impl DoubleEndedIterator<Item = Summary> {
    let all = jobs.list(true).into_iter();
    all.filter(|it| it.name == PRODUCER && it.started_by.is_some())
}

/// Returns the run that a run of the reader has to read.
pub(super) fn input_of(jobs: &Jobs, reader: JobId) -> Option<Detail> {
    let started_at = jobs.detail(&reader.to_string()).ok()?.summary.submitted_at;
    let is_earlier = |it: &Summary| it.id < reader || it.submitted_at == started_at;
    let newest = runs_of_producer(jobs).rfind(is_earlier)?;
    jobs.detail(&newest.id.to_string()).ok()
}

/// Returns the runs of the producer whose results have to be stored.
pub(super) fn needed_runs(jobs: &Jobs) -> Vec<Detail> {
    let readers = jobs.list(false).into_iter().filter(|it| it.name == READER);
    let needed = readers.filter_map(|reader| {
        if reader.started_by.is_some() {
            return input_of(jobs, reader.id);
        }
        let newest = runs_of_producer(jobs).rfind(|it| it.state == State::Succeeded)?;
        jobs.detail(&newest.id.to_string()).ok()
    });
    needed.collect()
}
