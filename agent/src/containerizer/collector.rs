//! The one task that frees the disk of the work directory.
//!
//! A sandbox is deleted when `--gc-delay` has passed. Below `--gc-disk-headroom`, sandboxes that
//! are no longer young go earlier. Once the disk is too full to start tasks, the fetcher cache and
//! unused images follow, which can be downloaded again, and young sandboxes go last.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use caprock_agent_core::collection::{Space, YOUNG_FOR};
use caprock_model::{ContainerId, DurationMs, Millis};
use caprock_process::supervise;
use tokio::sync::mpsc;

use super::counts::Counts;
use super::deletions::{Cause, Deletions};
use super::ended::Ended;
use super::settings::Settings;
use super::unused_images;
use crate::container::run_dir::RunDir;
use crate::disk_reserve;

/// A handle to the task.
#[derive(Debug)]
pub(super) struct Collector {
    sender: mpsc::UnboundedSender<(ContainerId, RunDir, Millis)>,
    urgent: mpsc::Sender<()>,
    pub deletions: Arc<Deletions>,
}

impl Collector {
    /// Starts the task, which stops when the handle is dropped.
    pub fn start(settings: &Settings, counts: Arc<Counts>) -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        let (urgent, hurried) = mpsc::channel(1);
        let deletions = Arc::new(Deletions::open(&settings.work_dir));
        let ended = Ended::resume(&settings.work_dir, counts, Arc::clone(&deletions));
        let task = Task {
            settings: Arc::new(settings.clone()),
            ended: Arc::new(Mutex::new(ended)),
        };
        let collecting = task.run(receiver, hurried);
        tokio::spawn(supervise::essential("sandbox cleanup", collecting));
        Self {
            sender,
            urgent,
            deletions,
        }
    }

    /// Frees space on a disk that keeps the agent from starting tasks.
    pub fn hurry(&self) {
        // This fails only if such a collection is already pending.
        let _ = self.urgent.try_send(());
    }

    /// Schedules the sandbox of a terminated container for removal. The caller passes the time of
    /// termination, because the task may be busy and then receive many containers in one instant.
    pub fn collect(&self, container: ContainerId, run: RunDir, ended: Millis) {
        // The receiver outlives this handle.
        let _ = self.sender.send((container, run, ended));
    }
}

struct Task {
    settings: Arc<Settings>,
    ended: Arc<Mutex<Ended>>,
}

impl Task {
    async fn run(
        self,
        mut receiver: mpsc::UnboundedReceiver<(ContainerId, RunDir, Millis)>,
        mut urgent: mpsc::Receiver<()>,
    ) {
        let policy = self.settings.collection;
        let pause = policy.disk_watch_interval.0.min(policy.delay.0).max(100);
        let pause = Duration::from_millis(u64::try_from(pause).unwrap_or(60_000));
        let mut tick = tokio::time::interval(pause);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut batch = Vec::new();
        loop {
            let is_urgent = tokio::select! {
                count = receiver.recv_many(&mut batch, 256) => {
                    if count == 0 {
                        return;
                    }
                    let batch = std::mem::take(&mut batch);
                    self.on_disk(|settings, ended| {
                        for (container, run, at) in batch {
                            ended.add(container, &run, at);
                        }
                        disk_reserve::lack(&settings.work_dir) > 0
                    })
                    .await
                }
                Some(()) = urgent.recv() => true,
                _ = tick.tick() => self.on_disk(routine).await,
            };
            if is_urgent {
                self.make_room().await;
            }
        }
    }

    async fn make_room(&self) {
        let has_low_images = self.on_disk(|settings, ended| {
            ended.free(lack_of_minimum(settings), YOUNG_FOR, Cause::Pressure);
            let is_low = |dir| !settings.collection.lack_of_minimum(dir).is_zero();
            if let Some(cache) = &settings.tools.fetcher_cache
                && is_low(cache.dir())
                && let Err(error) = cache.clear()
            {
                tracing::warn!(%error, "cannot empty the fetcher cache");
            }
            let images = settings.tools.images.as_ref();
            images.is_ok_and(|images| is_low(images.dir()))
        });
        if let (true, Ok(images)) = (has_low_images.await, &self.settings.tools.images) {
            let policy = self.settings.image_gc.as_ref();
            let kept = policy.map(|it| it.excluded.as_slice()).unwrap_or_default();
            let dir = self.settings.containers_dir();
            if let Err(error) = unused_images::collect(images, dir, Duration::ZERO, kept).await {
                tracing::warn!(%error, "cannot delete unused images");
            }
        }
        self.on_disk(|settings, ended| {
            ended.free(lack_of_minimum(settings), DurationMs::ZERO, Cause::Pressure);
            take_reserve(settings);
        })
        .await;
    }

    async fn on_disk<T: Default + Send + 'static>(
        &self,
        work: impl FnOnce(&Settings, &mut Ended) -> T + Send + 'static,
    ) -> T {
        let (settings, ended) = (Arc::clone(&self.settings), Arc::clone(&self.ended));
        let done = tokio::task::spawn_blocking(move || {
            let mut ended = ended.lock().unwrap_or_else(PoisonError::into_inner);
            work(&settings, &mut ended)
        });
        // Awaiting the task fails only during shutdown.
        done.await.unwrap_or_default()
    }
}

/// Does the periodic work. Returns whether the disk is nearly full nevertheless.
fn routine(settings: &Settings, ended: &mut Ended) -> bool {
    let (policy, work_dir) = (settings.collection, &settings.work_dir);
    ended.expire(policy.delay);
    ended.free(
        policy.lack_of_headroom(work_dir),
        YOUNG_FOR,
        Cause::Headroom,
    );
    if let Ok(groups) = &settings.tools.groups {
        match groups.remove_orphans(&settings.containers_dir()) {
            Ok(0) => {}
            Ok(count) => tracing::info!(count, "removed orphaned cgroups"),
            Err(error) => tracing::warn!(%error, "cannot remove orphaned cgroups"),
        }
    }
    take_reserve(settings);
    disk_reserve::lack(work_dir) > 0
}

fn lack_of_minimum(settings: &Settings) -> Space {
    let mut lack = settings.collection.lack_of_minimum(&settings.work_dir);
    lack.bytes = lack.bytes.max(disk_reserve::lack(&settings.work_dir));
    lack
}

fn take_reserve(settings: &Settings) {
    if let Err(error) = disk_reserve::take(&settings.work_dir) {
        tracing::debug!(%error, "cannot reserve disk space for checkpoints");
    }
}
