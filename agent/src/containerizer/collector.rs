//! The one task that frees the disk of the work directory.
//!
//! A sandbox is deleted when `--gc-delay` has passed. Below `--gc-disk-headroom`, sandboxes that
//! are no longer young go earlier. Once the disk is too full to start tasks, the fetcher cache and
//! unused images follow, which can be downloaded again, and young sandboxes go last, if that ends
//! the shortage. Before that, the state machine may delete logs, or stop a task, whose sandbox is
//! not kept.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use caprock_agent_core::collection::{Space, YOUNG_FOR};
use caprock_model::{ContainerId, Millis};
use caprock_process::{clock, supervise};
use parking_lot::Mutex;
use tokio::sync::{OwnedRwLockReadGuard, RwLock, mpsc, oneshot};

use super::counts::Counts;
use super::deletions::{Cause, Deletions};
use super::ended::Ended;
use super::settings::Settings;
use super::unused_images;
use crate::container::run_dir::RunDir;
use crate::disk_reserve;

/// How long a request for space waits for terminated containers to be cleaned up.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);
/// It waits longer once a task was stopped, because a second one would be stopped for its files.
const STOPPED_CLEANUP_TIMEOUT: Duration = Duration::from_secs(15);

/// A handle to the task.
#[derive(Debug)]
pub(super) struct Collector {
    sender: mpsc::UnboundedSender<Message>,
    /// Locked for reading by each terminated container that is about to be collected.
    announced: Arc<RwLock<()>>,
    pub deletions: Arc<Deletions>,
    ended: Arc<Mutex<Ended>>,
    /// When the disk was last measured for a baseline.
    baseline_at: Mutex<Millis>,
}

/// The task handles these in order.
#[derive(Debug)]
enum Message {
    Collect(ContainerId, RunDir, Millis),
    CollectShort(ContainerId, PathBuf, Millis),
    FreeExpendable(Vec<ContainerId>, oneshot::Sender<()>),
    FreeYoung,
}

impl Collector {
    /// Starts the task, which stops when the handle is dropped.
    pub fn start(settings: &Settings, counts: Arc<Counts>) -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        let deletions = Arc::new(Deletions::open(&settings.work_dir));
        let ended = Ended::resume(&settings.work_dir, counts, Arc::clone(&deletions));
        let ended = Arc::new(Mutex::new(ended));
        let task = Task {
            settings: Arc::new(settings.clone()),
            ended: Arc::clone(&ended),
        };
        tokio::spawn(supervise::essential("sandbox cleanup", task.run(receiver)));
        Self {
            sender,
            announced: Arc::default(),
            deletions,
            ended,
            baseline_at: Mutex::new(clock::now()),
        }
    }

    pub fn note_baseline(&self) {
        *self.baseline_at.lock() = clock::now();
    }

    /// Returns the sizes of the sandboxes that were collected since the last baseline. This blocks.
    pub fn finished_since_baseline(&self) -> BTreeMap<ContainerId, Space> {
        let since = *self.baseline_at.lock();
        self.ended.lock().sizes_since(since)
    }

    /// Frees space with everything but young sandboxes. Those of `stopped` are not kept.
    pub async fn free_expendable(&self, stopped: Vec<ContainerId>) {
        let timeout = if stopped.is_empty() {
            CLEANUP_TIMEOUT
        } else {
            STOPPED_CLEANUP_TIMEOUT
        };
        drop(tokio::time::timeout(timeout, self.announced.write()).await);
        let (reply, freed) = oneshot::channel();
        self.send(Message::FreeExpendable(stopped, reply));
        // The task drops the request only during shutdown.
        let _ = freed.await;
    }

    /// Frees space with sandboxes of any age, if that is enough.
    pub fn free_young(&self) {
        self.send(Message::FreeYoung);
    }

    /// Makes later requests for space wait, until the caller has passed its container to
    /// [`Self::collect`] and dropped the result.
    pub fn announce(&self) -> Option<OwnedRwLockReadGuard<()>> {
        Arc::clone(&self.announced).try_read_owned().ok()
    }

    /// Schedules the sandbox of a terminated container for removal. The caller passes the time of
    /// termination, because the task may be busy and then receive many containers in one instant.
    pub fn collect(&self, container: ContainerId, run: RunDir, ended: Millis) {
        self.send(Message::Collect(container, run, ended));
    }

    /// Does the same for a sandbox that only a ledger records.
    pub fn collect_short(&self, container: ContainerId, sandbox: PathBuf, ended: Millis) {
        self.send(Message::CollectShort(container, sandbox, ended));
    }

    fn send(&self, message: Message) {
        // The receiver outlives this handle.
        let _ = self.sender.send(message);
    }
}

struct Task {
    settings: Arc<Settings>,
    ended: Arc<Mutex<Ended>>,
}

impl Task {
    async fn run(self, mut receiver: mpsc::UnboundedReceiver<Message>) {
        let policy = self.settings.collection;
        let pause = policy.disk_watch_interval.0.min(policy.delay.0).max(100);
        let pause = Duration::from_millis(u64::try_from(pause).unwrap_or(60_000));
        let mut tick = tokio::time::interval(pause);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut batch = Vec::new();
        loop {
            let lacks_reserve = tokio::select! {
                count = receiver.recv_many(&mut batch, 256) => match count {
                    0 => return,
                    _ => self.handle(std::mem::take(&mut batch)).await,
                },
                _ = tick.tick() => self.on_disk(routine).await,
            };
            if lacks_reserve {
                self.free_expendable().await;
                // An agent that is in service keeps young sandboxes, unless its own writes fail.
                // Below the threshold, the state machine looks for a culprit first.
                let is_exhausted = |it: &Settings, _: &mut Ended| {
                    disk_reserve::is_exhausted(&it.work_dir)
                        && it.collection.lack_of_minimum(&it.work_dir).is_zero()
                };
                if self.on_disk(is_exhausted).await {
                    self.on_disk(free_young).await;
                }
            }
        }
    }

    /// Returns whether the disk lacks the space that the agent needs for itself.
    async fn handle(&self, batch: Vec<Message>) -> bool {
        let add = move |settings: &Settings, ended: &mut Ended| {
            let mut requests = Vec::new();
            for message in batch {
                match message {
                    Message::Collect(container, run, at) => ended.add(container, &run, at),
                    Message::CollectShort(container, sandbox, at) => {
                        ended.add_short(container, sandbox, at);
                    }
                    request => requests.push(request),
                }
            }
            (requests, disk_reserve::lack(&settings.work_dir) > 0)
        };
        let (requests, lacks_reserve) = self.on_disk(add).await;
        for request in requests {
            if let Message::FreeExpendable(stopped, reply) = request {
                self.on_disk(move |it, ended| ended.free_stopped(lack_of_minimum(it), &stopped))
                    .await;
                self.free_expendable().await;
                // The caller stops waiting only during shutdown.
                let _ = reply.send(());
            } else {
                self.on_disk(free_young).await;
            }
        }
        lacks_reserve
    }

    async fn free_expendable(&self) {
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
    }

    async fn on_disk<T: Default + Send + 'static>(
        &self,
        work: impl FnOnce(&Settings, &mut Ended) -> T + Send + 'static,
    ) -> T {
        let (settings, ended) = (Arc::clone(&self.settings), Arc::clone(&self.ended));
        let done = tokio::task::spawn_blocking(move || {
            let mut ended = ended.lock();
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

fn free_young(settings: &Settings, ended: &mut Ended) {
    ended.free_if_enough(lack_of_minimum(settings));
    // Even if the shortage remains, the agent needs space for its checkpoints.
    if disk_reserve::is_exhausted(&settings.work_dir) {
        let bytes = disk_reserve::lack(&settings.work_dir);
        ended.free_if_enough(Space { bytes, inodes: 0 });
    }
    take_reserve(settings);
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
