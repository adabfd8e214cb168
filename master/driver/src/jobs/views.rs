//! Publishes copies of the runner's state, so that lists and explanations run on other threads.
//!
//! A copy is made only on demand, and is shared until something changes. No reader receives a state
//! older than its request.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use caprock_job_runner::{Jobs, View};
use caprock_master_state::published::Published;
use caprock_model::Millis;
use caprock_registry::LogIndex;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

/// The pause between two copies is this multiple of the time that the first took, so that readers
/// leave most of the runner's time to others.
const PAUSE_FACTOR: u32 = 8;
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The time after which a view is freed.
const LIFETIME: Duration = Duration::from_secs(60);

/// Makes a copy inside the runner.
pub(super) type Take = Box<dyn FnOnce(&Jobs, Millis) -> Taken + Send>;

pub(super) struct Taken {
    view: Arc<View>,
    version: Version,
    at: Instant,
    took: Duration,
}

/// The runner reads the registry and the supply at each step, so they can outdate a view too.
#[derive(PartialEq, Eq)]
struct Version {
    changes: u64,
    applied: LogIndex,
    supply: u64,
}

pub(super) struct Views {
    published: Arc<Published>,
    changes: AtomicU64,
    /// Locked while a copy is being made, so that concurrent readers share the next one.
    last: Mutex<Option<Taken>>,
}

impl Views {
    pub fn new(published: Arc<Published>) -> Arc<Self> {
        let (changes, last) = Default::default();
        Arc::new(Self {
            published,
            changes,
            last,
        })
    }

    /// Reports that the runner's state may have changed. It must precede the answers of that step.
    pub fn outdate(&self) {
        self.changes.fetch_add(1, Ordering::SeqCst);
    }

    fn version(&self) -> Version {
        Version {
            changes: self.changes.load(Ordering::SeqCst),
            applied: self.published.registry().applied(),
            supply: self.published.view().supply.serial,
        }
    }

    /// Returns a view that is no older than this call. `ask` passes its argument to the runner.
    pub async fn get<F: Future<Output = Option<Taken>>>(
        self: &Arc<Self>,
        ask: impl FnOnce(Take) -> F,
    ) -> Option<Arc<View>> {
        let asked_at = Instant::now();
        let mut last = self.last.lock().await;
        if let Some(taken) = &*last {
            if taken.at > asked_at || taken.version == self.version() {
                return Some(Arc::clone(&taken.view));
            }
            let next = taken.at + (taken.took * PAUSE_FACTOR).min(PAUSE_MAX);
            if next > Instant::now() {
                sleep_until(next).await;
            }
        }
        let earlier = last.as_ref().map(|it| Arc::clone(&it.view));
        let (at, version) = (Instant::now(), self.version());
        let taken = ask(Box::new(move |jobs: &Jobs, now| {
            let began = Instant::now();
            let view = Arc::new(View::new(now, jobs.clone(), earlier.as_deref()));
            let took = began.elapsed();
            Taken {
                view,
                version,
                at,
                took,
            }
        }));
        let taken = taken.await?;
        let view = Arc::clone(&taken.view);
        match last.replace(taken) {
            Some(earlier) => free(earlier),
            None => drop(tokio::spawn(Arc::clone(self).free_later())),
        }
        Some(view)
    }

    async fn free_later(self: Arc<Self>) {
        sleep(LIFETIME).await;
        free(self.last.lock().await.take());
    }
}

/// Drops a value on another thread, because that takes about as long as copying it.
pub(super) fn free(value: impl Send + 'static) {
    tokio::task::spawn_blocking(move || drop(value));
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use caprock_master_state::published::Shown;
    use futures::future::join_all;

    use super::*;

    fn views() -> Arc<Views> {
        Views::new(Arc::new(Published::new(Shown {
            completed_frameworks: 1,
            completed_tasks_per_framework: 1,
            unreachable_tasks_per_framework: 1,
        })))
    }

    #[tokio::test]
    async fn view_is_read_without_the_runner_until_its_state_changes() {
        let views = views();
        let runner = |take: Take| async { Some(take(&Jobs::default(), Millis(0))) };
        let stopped = |_: Take| async { None };
        let first = views.get(runner).await.unwrap();
        assert!(Arc::ptr_eq(&first, &views.get(stopped).await.unwrap()));
        views.outdate();
        assert!(views.get(stopped).await.is_none());
        assert!(!Arc::ptr_eq(&first, &views.get(runner).await.unwrap()));
    }

    #[tokio::test(start_paused = true)]
    async fn readers_that_arrive_during_a_copy_share_the_next_one() {
        let (views, copies) = (views(), Cell::new(0));
        let busy_runner = |take: Take| async {
            let taken = take(&Jobs::default(), Millis(0));
            copies.set(copies.get() + 1);
            views.outdate();
            sleep(Duration::from_millis(5)).await;
            Some(taken)
        };
        join_all((0..10).map(|_| views.get(busy_runner))).await;
        assert_eq!(copies.get(), 2);
    }
}
