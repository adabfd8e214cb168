//! Stores the results and the logs of a task that has exited.
//!
//! The sandbox is packed twice: first to learn the chunks, so that the masters can promise room or
//! refuse before an upload, and then to send those that they lack. A small tree stays in memory
//! after the first pass, and goes with the commit. Nothing is written to the agent's disk, which
//! may be full, and a restarted agent simply begins again.

mod reading;

use std::collections::BTreeSet;
use std::io::{self, BufReader};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use caprock_agent_core::{Input, SaveOutcome, SaveSpec};
use caprock_model::ContainerId;
use caprock_model::job_task::Tally;
use caprock_model::tree::{Chunk, Digest, MAX_CHUNKS, MAX_ENCLOSED_BYTES, Manifest};
use caprock_proto::caprock::store::TaskName;
use tokio::sync::mpsc;
use tokio::task::{JoinError, JoinHandle, JoinSet, spawn_blocking};
use tonic::{Code, Status};

use super::error::Error;
use super::state::Containerizer;
use super::supported;
use super::tree_process::TreeProcess;
use crate::container::account::AccountError;
use crate::container::sandbox;
use crate::container::trees::{Action, Packed, Place, Work, read_line};
use reading::Reading;

/// A saving that finishes faster than this is not reported.
const QUICK_SAVE: Duration = Duration::from_secs(1);
/// The pause before another attempt doubles between these limits.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// After this time, another upload may have taken the room that the masters have promised.
const PROMISE_LIFE: Duration = Duration::from_secs(2);
/// How many chunks of one task are on their way at once.
const WRITES_MAX: usize = 3;

/// Why an attempt has ended.
#[derive(Debug)]
enum Failure {
    /// Another attempt may succeed.
    Obstacle(String),
    Final(String),
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let message = status.message().to_owned();
        match status.code() {
            Code::FailedPrecondition | Code::InvalidArgument => Self::Final(message),
            Code::Unavailable => Self::Obstacle(format!("no master accepts them ({message})")),
            _ => Self::Obstacle(message),
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Obstacle(format!("the agent cannot pack them: {error}"))
    }
}

impl From<JoinError> for Failure {
    fn from(error: JoinError) -> Self {
        io::Error::other(error).into()
    }
}

/// A tree as the first pass has found it.
#[derive(Debug)]
struct Tree {
    work: Work,
    manifest: Manifest,
    /// Its only chunk, if that is small.
    data: Option<Bytes>,
}

/// What is to be stored, and the outcome once it is.
#[derive(Debug)]
struct Plan {
    files: Option<Tree>,
    logs: Tree,
    tally: Tally,
    outcome: SaveOutcome,
}

impl Plan {
    fn trees(&self) -> impl Iterator<Item = &Tree> {
        self.files.iter().chain([&self.logs])
    }

    /// Returns all chunks, if they fit into a commit.
    fn enclosed(&self) -> Option<Vec<Bytes>> {
        let chunks: Option<Vec<Bytes>> = self.trees().map(|it| it.data.clone()).collect();
        chunks.filter(|it| it.iter().map(Bytes::len).sum::<usize>() <= MAX_ENCLOSED_BYTES)
    }
}

/// The state of one task's saving.
#[derive(Debug)]
struct Saver {
    containerizer: Containerizer,
    spec: SaveSpec,
    task: TaskName,
    /// Whether the state machine was last told of an obstacle.
    is_blocked: bool,
}

/// A process that packs a tree, and the thread that cuts its output into chunks.
struct Packing {
    process: TreeProcess,
    chunks: Reading,
    cutter: JoinHandle<io::Result<Packed>>,
}

impl Containerizer {
    /// Stores a task's results. The inbox receives `Saved`, unless the saving is stopped first.
    pub fn save_results(&self, spec: SaveSpec) {
        let container = spec.container.clone();
        let saver = Saver {
            containerizer: self.clone(),
            task: TaskName {
                agent_id: spec.agent_id.clone(),
                task_id: spec.task_id.clone(),
            },
            spec,
            is_blocked: false,
        };
        // The task removes its entry, so it must not finish before that exists.
        let mut savings = self.shared.savings.lock();
        savings.insert(container, tokio::spawn(saver.run()).abort_handle());
    }

    /// Gives up the results of a container's task.
    pub fn stop_saving(&self, container: &ContainerId) {
        let saving = self.shared.savings.lock().remove(container);
        if let Some(saving) = saving {
            saving.abort();
        }
    }

    /// Finds the sandbox and the user of a task without its run directory, whose files a power
    /// failure may have truncated. This blocks.
    fn place_of(&self, spec: &SaveSpec) -> Result<Place, Failure> {
        let account = self.account_in(spec.container_info.as_ref(), Some(&spec.user));
        let account = account.map_err(|error| match error {
            Error::Account(AccountError::Unreadable(..)) => Failure::Obstacle(error.to_string()),
            _ => Failure::Final(error.to_string()),
        })?;
        let root = sandbox::run_path(
            &self.settings().work_dir,
            &spec.agent_id,
            &spec.framework_id,
            &spec.executor_id,
            spec.parent.as_ref().unwrap_or(&spec.container),
        );
        let root = root.map_err(|error| Failure::Final(error.to_string()))?;
        let member = spec.parent.as_ref().map(|_| &spec.container);
        let place = Place::new(root, member, account);
        let mounted = &self.settings().tools.allowed.defaults.sandbox_directory;
        let info = spec.container_info.as_ref();
        // With an image, the caches in a home directory are part of the container too.
        let caches = info.is_some_and(supported::has_image).then_some(".cache");
        let temporary = ["/tmp", "/var/tmp", "/dev/shm"].into_iter().chain(caches);
        let mounts = info.iter().flat_map(|it| &it.volumes);
        let mounts = mounts.map(|it| PathBuf::from(&it.container_path));
        Ok(Place {
            temporary: temporary.map(PathBuf::from).collect(),
            // Persistent volumes are in the work directory.
            volumes: mounts.chain([self.settings().work_dir.clone()]).collect(),
            has_image_user: spec.has_image_user(),
            aliases: vec![place.root.join(&place.inner), mounted.clone()],
            ..place
        })
    }
}

impl Saver {
    async fn run(mut self) {
        let (containerizer, container) = (self.containerizer.clone(), self.spec.container.clone());
        let (mut plan, mut pause) = (None, PAUSE_MIN);
        let outcome = loop {
            let is_unreported = !self.is_blocked;
            let attempted = {
                let mut attempt = pin!(self.attempt(&mut plan));
                match tokio::time::timeout(QUICK_SAVE, attempt.as_mut()).await {
                    Ok(attempted) => attempted,
                    Err(_) => {
                        if is_unreported {
                            containerizer.notify(delayed(&container, None)).await;
                        }
                        attempt.await
                    }
                }
            };
            let obstacle = match attempted {
                Ok(outcome) => break outcome,
                Err(Failure::Final(cause)) => break SaveOutcome::Failed(cause),
                Err(Failure::Obstacle(obstacle)) => obstacle,
            };
            if !std::mem::replace(&mut self.is_blocked, true) {
                let task = &self.task.task_id;
                tracing::warn!(%task, %obstacle, "cannot store results yet; retrying");
            }
            containerizer
                .notify(delayed(&container, Some(obstacle)))
                .await;
            tokio::time::sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
        };
        containerizer.shared.savings.lock().remove(&container);
        containerizer
            .notify(Input::Saved { container, outcome })
            .await;
    }

    /// `kept` spares later attempts the first pass.
    async fn attempt(&mut self, kept: &mut Option<Plan>) -> Result<SaveOutcome, Failure> {
        let plan = match kept.take() {
            Some(plan) => plan,
            None => self.plan().await?,
        };
        let plan = &*kept.insert(plan);
        let (containerizer, task) = (self.containerizer.clone(), self.task.clone());
        let store = &containerizer.shared.store;
        let trees = (
            plan.files.as_ref().map(|it| &it.manifest),
            &plan.logs.manifest,
        );
        if let Some(enclosed) = plan.enclosed() {
            match store
                .masters
                .commit(&task, trees, enclosed, plan.tally)
                .await
            {
                // The cluster's revision has no enclosed chunks.
                Err(status) if status.code() == Code::Aborted => {}
                committed => return Ok(committed.map(|()| plan.outcome.clone())?),
            }
        }
        let chunks = Vec::from_iter(plan.trees().flat_map(|it| &it.manifest.chunks).copied());
        let mut missing = store.masters.find_missing(&task, &chunks).await?;
        let promised_at = Instant::now();
        // The semaphore is never closed.
        let slot = store.uploads.acquire().await;
        if promised_at.elapsed() > PROMISE_LIFE {
            missing = store.masters.find_missing(&task, &chunks).await?;
        }
        let mut missing = BTreeSet::from_iter(missing);
        for tree in Vec::from_iter(plan.trees()) {
            self.upload(tree, &mut missing).await?;
        }
        drop(slot);
        if !missing.is_empty() {
            *kept = None;
            return Err(Failure::Obstacle("they changed during the upload".into()));
        }
        store
            .masters
            .commit(&task, trees, Vec::new(), plan.tally)
            .await?;
        Ok(plan.outcome.clone())
    }

    async fn plan(&self) -> Result<Plan, Failure> {
        let (containerizer, spec) = (self.containerizer.clone(), self.spec.clone());
        let place = spawn_blocking(move || containerizer.place_of(&spec)).await??;
        // The semaphore is never closed.
        let _slot = self.containerizer.shared.store.uploads.acquire().await;
        let (logs, _) = self.survey(&place, Action::PackLogs).await?;
        let action = Action::PackResults(self.spec.paths.clone());
        let mut tally = Tally {
            files: 0,
            has_succeeded: self.spec.has_succeeded,
        };
        let (files, outcome) = match self.survey(&place, action).await {
            Ok((tree, packed)) => {
                tally.files = packed.files;
                // A command that has succeeded without one of its results fails its task.
                tally.has_succeeded &= packed.missing.is_empty();
                let is_result = packed.files > 0 || (self.spec.has_succeeded && !packed.is_empty);
                let missing = packed.missing;
                let lost = packed.lost_link.filter(|_| self.spec.has_succeeded);
                let outcome = lost.map_or(SaveOutcome::Stored { missing }, SaveOutcome::Failed);
                (is_result.then_some(tree), outcome)
            }
            // The logs are still worth having.
            Err(Failure::Final(cause)) => (None, SaveOutcome::Failed(cause)),
            Err(obstacle) => return Err(obstacle),
        };
        Ok(Plan {
            files,
            logs,
            tally,
            outcome,
        })
    }

    async fn survey(&self, place: &Place, action: Action) -> Result<(Tree, Packed), Failure> {
        let place = place.clone();
        let work = Work { place, action };
        let mut packing = Packing::start(&self.containerizer, &work).await?;
        let (mut manifest, mut data) = (Manifest::default(), None);
        while let Some((chunk, bytes)) = self.next_chunk(&mut packing).await {
            if manifest.chunks.len() == MAX_CHUNKS {
                let gigabytes = manifest.size() >> 30;
                return Err(Failure::Final(format!("they exceed {gigabytes} GB")));
            }
            data =
                (manifest.chunks.is_empty() && bytes.len() <= MAX_ENCLOSED_BYTES).then_some(bytes);
            manifest.chunks.push(chunk);
        }
        Ok((
            Tree {
                work,
                manifest,
                data,
            },
            packing.finish().await?,
        ))
    }

    async fn next_chunk(&self, packing: &mut Packing) -> Option<(Chunk, Bytes)> {
        let report =
            |obstacle| (self.containerizer).notify(delayed(&self.spec.container, obstacle));
        packing.chunks.next(report).await
    }

    /// Sends the chunks of a tree that are among `missing`, and removes them from there.
    async fn upload(&mut self, tree: &Tree, missing: &mut BTreeSet<Digest>) -> Result<(), Failure> {
        if !tree
            .manifest
            .chunks
            .iter()
            .any(|it| missing.contains(&it.digest))
        {
            return Ok(());
        }
        let containerizer = self.containerizer.clone();
        if let (Some(data), [chunk]) = (&tree.data, tree.manifest.chunks.as_slice()) {
            missing.remove(&chunk.digest);
            let masters = &containerizer.shared.store.masters;
            return Ok(masters
                .write_chunk(self.task.clone(), chunk.digest, data.clone())
                .await?);
        }
        let mut packing = Packing::start(&containerizer, &tree.work).await?;
        let mut writes = JoinSet::new();
        while let Some((chunk, data)) = self.next_chunk(&mut packing).await {
            if !missing.remove(&chunk.digest) {
                continue;
            }
            let masters = Arc::clone(&containerizer.shared.store.masters);
            let task = self.task.clone();
            writes.spawn(async move { masters.write_chunk(task, chunk.digest, data).await });
            self.await_writes(&mut writes, WRITES_MAX - 1).await?;
        }
        self.await_writes(&mut writes, 0).await?;
        packing.finish().await.map(drop)
    }

    /// Waits until at most so many writes are left.
    async fn await_writes(
        &mut self,
        writes: &mut JoinSet<Result<(), Status>>,
        left: usize,
    ) -> Result<(), Failure> {
        while writes.len() > left
            && let Some(written) = writes.join_next().await
        {
            written??;
            if std::mem::take(&mut self.is_blocked) {
                let progress = delayed(&self.spec.container, None);
                self.containerizer.notify(progress).await;
            }
        }
        Ok(())
    }
}

impl Packing {
    async fn start(containerizer: &Containerizer, work: &Work) -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        let process = containerizer
            .start_tree_process(work, writer.into())
            .await?;
        let (sender, chunks) = mpsc::channel(1);
        let cutter = spawn_blocking(move || {
            let mut reader = BufReader::new(reader);
            let packed: Option<Packed> = read_line(&mut reader)?;
            // This thread frees its own buffers. The allocator would keep a hundred of those that
            // another thread has freed.
            let mut lent: Vec<Bytes> = Vec::new();
            let size = packed.as_ref().map_or(0, |it| it.size);
            for cut in caprock_trees::result_chunks(reader, size) {
                let (chunk, data) = cut?;
                let data = Bytes::from(data);
                lent.retain(|it| !it.is_unique());
                lent.push(data.clone());
                if sender.blocking_send((chunk, data)).is_err() {
                    break;
                }
            }
            packed.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
        });
        Ok(Self {
            process,
            chunks: Reading::new(chunks),
            cutter,
        })
    }

    /// Checks that the chunks were those of a whole tree.
    async fn finish(self) -> Result<Packed, Failure> {
        self.process.finish().await?.map_err(Failure::Final)?;
        Ok(self.cutter.await??)
    }
}

fn delayed(container: &ContainerId, obstacle: Option<String>) -> Input {
    let container = container.clone();
    Input::SavingDelayed {
        container,
        obstacle,
    }
}
