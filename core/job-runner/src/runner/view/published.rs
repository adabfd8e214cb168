//! A copy of the runner's state, which any number of threads list and explain while it continues.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use caprock_jobs::JobId;
use caprock_model::{DurationMs, Millis};

use crate::runner::access::{Guarded, Judge};
use crate::runner::queue::outlook::Outlooks;
use crate::runner::{Jobs, Outlook};

/// With more unfinished jobs than this, positions and expected starts may be [`OUTLOOK_LAG`] old.
pub(crate) const EXACT_JOBS_MAX: usize = 1_000;
const OUTLOOK_LAG: DurationMs = DurationMs::from_secs(5);

/// The jobs at one moment.
#[derive(Debug)]
pub struct View(Jobs);

impl View {
    /// Takes a copy of the runner. It may share the outlooks of an earlier view.
    pub fn new(now: Millis, mut jobs: Jobs, earlier: Option<&Self>) -> Self {
        // It only decides which finished jobs are deleted next.
        jobs.history = Arc::default();
        if jobs.occupancy.jobs() > EXACT_JOBS_MAX && jobs.queue.is_open() {
            let mut shared = earlier.and_then(|it| it.0.shared_outlooks.clone());
            // A slow computation must not be started again while it is still running.
            if let Some(pending) = shared.as_mut().filter(|it| it.all.get().is_none()) {
                pending.since = now;
            }
            let shared = shared.filter(|it| now.since(it.since) < OUTLOOK_LAG);
            let (since, all) = (now, Arc::default());
            jobs.shared_outlooks = shared.or(Some(SharedOutlooks { since, all }));
        }
        Self(jobs)
    }

    /// Reads the jobs as a caller may see them.
    pub fn read<T>(&self, judge: Judge<'_>, read: impl FnOnce(&Guarded<'_>) -> T) -> T {
        Guarded::read(&self.0, judge, read)
    }
}

/// The outlooks of a long queue. The first reader computes them for all others.
#[derive(Clone, Debug)]
pub(crate) struct SharedOutlooks {
    since: Millis,
    all: Arc<OnceLock<BTreeMap<JobId, Outlook>>>,
}

impl SharedOutlooks {
    /// Returns the outlook of a job that was waiting then, and still is.
    pub fn of(&self, jobs: &Jobs, id: JobId) -> Option<Outlook> {
        if !jobs.queue.has_ready(id) {
            return None;
        }
        let all = self.all.get_or_init(|| {
            let outlooks = Outlooks::new(jobs);
            let ids = jobs.jobs.values().map(|job| &job.id);
            ids.filter_map(|id| Some((*id, outlooks.of(*id)?)))
                .collect()
        });
        all.get(&id).cloned()
    }
}
