//! A copy of the runner's state, which any number of threads list and explain while it continues.

use std::sync::{Arc, OnceLock};

use caprock_model::{DurationMs, Millis};

use crate::runner::Jobs;
use crate::runner::access::{Guarded, Judge};
use crate::runner::queue::round::Forecast;

/// With more unfinished jobs than this, expected starts and obstacles may be [`OUTLOOK_LAG`] old.
pub(crate) const EXACT_JOBS_MAX: usize = 1_000;
const OUTLOOK_LAG: DurationMs = DurationMs::from_secs(5);

/// The jobs at one moment.
#[derive(Debug)]
pub struct View(Jobs);

impl View {
    /// Takes a copy of the runner. It may share the forecast of an earlier view.
    pub fn new(now: Millis, mut jobs: Jobs, earlier: Option<&Self>) -> Self {
        // It only decides which finished jobs are deleted next.
        jobs.history = Arc::default();
        if jobs.occupancy.jobs() > EXACT_JOBS_MAX && jobs.queue.is_open() {
            let mut shared = earlier.and_then(|it| it.0.shared_forecast.clone());
            // A slow computation must not be started again while it is still running.
            if let Some(pending) = shared.as_mut().filter(|it| it.forecast.get().is_none()) {
                pending.since = now;
            }
            let shared = shared.filter(|it| now.since(it.since) < OUTLOOK_LAG);
            let (since, forecast) = (now, Arc::default());
            jobs.shared_forecast = shared.or(Some(SharedForecast { since, forecast }));
        }
        Self(jobs)
    }

    #[cfg(test)]
    pub(crate) fn has_forecast(&self) -> bool {
        (self.0.shared_forecast.iter()).any(|it| it.forecast.get().is_some())
    }

    /// Reads the jobs as a caller may see them.
    pub fn read<T>(&self, judge: Judge<'_>, read: impl FnOnce(&Guarded<'_>) -> T) -> T {
        Guarded::read(&self.0, judge, read)
    }
}

/// The forecast of a long queue. The first reader that needs it computes it for all others.
#[derive(Clone, Debug)]
pub(crate) struct SharedForecast {
    since: Millis,
    pub forecast: Arc<OnceLock<Forecast>>,
}
