//! The way into the job runner. A request gets the jobs only behind the rights of its caller.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use caprock_job_runner::access::{Guarded, Judge, Rejection, Visible};
use caprock_job_runner::{EarlyExpiry, Jobs, NotStored, View};
use caprock_jobs::JobId;
use caprock_jobs::view::Summary;
use caprock_master_access::{Approved, Caller, SecretName};
use caprock_master_state::published::Published;
use caprock_model::job_task::{Inputs, Tally};
use caprock_model::team::Teams;
use caprock_model::tree::TreeId;
use caprock_model::{DurationMs, Millis};
use caprock_process::clock;
use caprock_process::metrics::Values;
use caprock_proto::caprock::registry::ChangeTeam;
use futures::future::BoxFuture;
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::last_known::{Cache, LastKnown};
use super::views::{Take, Taken, Views};
use super::waiters::Waiters;
use super::{Answer, Load, Requests, Trace, Work};

/// Capacity of the request channel.
const QUEUE: usize = 256;
/// The maximum number of threads that list jobs, and of those that show one job.
const READERS: usize = 4;

/// Trees that a majority of the masters holds, each with its size.
#[derive(Clone, Debug)]
pub enum Addition {
    /// An upload, which may have a record already.
    Workspace { owner: String, tree: (TreeId, u64) },
    /// What a task has left.
    Result {
        agent: String,
        task: String,
        files: Option<(TreeId, u64)>,
        logs: (TreeId, u64),
        tally: Option<Tally>,
    },
}

/// Sends requests from HTTP handlers to the runner.
#[derive(Clone)]
pub struct JobsHandle {
    work: mpsc::Sender<Work>,
    published: Arc<Published>,
    last_known: Cache,
    pub(super) views: Arc<Views>,
    list_readers: Arc<Semaphore>,
    /// One job must not wait for lists, whose cost grows with the queue.
    job_readers: Arc<Semaphore>,
    pub(super) load: Arc<Load>,
    pub waiters: Arc<Waiters>,
}

impl std::fmt::Debug for JobsHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JobsHandle").finish_non_exhaustive()
    }
}

impl JobsHandle {
    /// Creates a handle and the receiver to pass to [`spawn`](super::spawn).
    pub fn new(published: Arc<Published>) -> (Self, Requests) {
        let (work, requests) = mpsc::channel(QUEUE);
        let (load, waiters) = Default::default();
        (
            Self {
                work,
                views: Views::new(Arc::clone(&published)),
                list_readers: Arc::new(Semaphore::new(READERS)),
                job_readers: Arc::new(Semaphore::new(READERS)),
                published,
                last_known: Cache::default(),
                load,
                waiters,
            },
            Requests(requests),
        )
    }

    /// Returns whether this leader only lists and cancels jobs.
    pub fn is_disabled(&self) -> bool {
        self.load.disabled.load(Ordering::Relaxed)
    }

    /// Adds the runner's gauges.
    pub fn gauges(&self, values: &mut Values) {
        let (waiting, running) = (&self.load.waiting, &self.load.running);
        let disabled = self.is_disabled();
        values.set(
            "caprock/jobs/runner_disabled",
            f64::from(u8::from(disabled)),
        );
        for (name, count) in [("waiting", waiting), ("running", running)] {
            let count = count.load(Ordering::Relaxed) as f64;
            values.set(format!("caprock/jobs/tasks_{name}"), count);
        }
    }

    /// Adds the runner's counters.
    pub fn counters(&self, values: &mut Values) {
        let crashes = self.load.crashes.load(Ordering::Relaxed);
        values.set("caprock/jobs/runner_crashes", crashes as f64);
    }

    /// Runs `work` on the jobs as a caller may use them, with the rights that it has by then.
    /// Returns the result after the changes and their `trace` are in the log, or `None` if this
    /// member is not the leader, the write failed, or the runner crashed.
    pub async fn ask_as<T: Send + 'static>(
        &self,
        caller: &Caller,
        work: impl FnOnce(&mut Guarded<'_>, Millis) -> T + Send + 'static,
        trace: impl FnOnce(&T) -> Option<Trace> + Send + 'static,
    ) -> Option<T> {
        self.ask(self.guarded(caller, work), trace).await
    }

    /// Looks jobs up as a caller may see them: in the runner, or in the last known state. A read
    /// that lists or explains jobs belongs in [`Self::view_as`].
    pub async fn read_as<T: Send + 'static>(
        &self,
        caller: &Caller,
        last_known: Option<LastKnown>,
        read: impl FnOnce(&Guarded<'_>, Millis) -> T + Send + 'static,
    ) -> Option<T> {
        if last_known.is_some() {
            return self
                .view_as(caller, last_known, |jobs| read(jobs, clock::now()))
                .await;
        }
        self.ask_as(caller, |jobs, now| read(jobs, now), |_| None)
            .await
    }

    /// Reads a copy of the jobs on another thread. The copy has every acknowledged change, unless
    /// it is the last known state.
    pub async fn view_as<T: Send + 'static>(
        &self,
        caller: &Caller,
        last_known: Option<LastKnown>,
        read: impl FnOnce(&Guarded<'_>) -> T + Send + 'static,
    ) -> Option<T> {
        self.read_view(&self.list_readers, caller, last_known, read)
            .await
    }

    async fn read_view<T: Send + 'static>(
        &self,
        readers: &Arc<Semaphore>,
        caller: &Caller,
        last_known: Option<LastKnown>,
        read: impl FnOnce(&Guarded<'_>) -> T + Send + 'static,
    ) -> Option<T> {
        let view = self.view(last_known).await?;
        let permit = Arc::clone(readers).acquire_owned().await.ok()?;
        let (caller, registry) = (caller.current(), self.published.registry_to_keep());
        let root_submissions = self.published.config().root_submissions;
        let work = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            let judge = Judge {
                rights: &caller,
                registry: &registry,
                root_submissions,
            };
            view.read(judge, read)
        });
        let failed = |error: &_| tracing::error!(%error, "cannot read the jobs");
        work.await.inspect_err(failed).ok()
    }

    /// Shows the job with this ID or qualified name. The runner does that itself if it is less work
    /// than a copy.
    pub async fn show_as<T: Send + 'static>(
        &self,
        caller: &Caller,
        last_known: Option<LastKnown>,
        name: String,
        show: impl FnOnce(&Visible<'_>) -> Result<T, Rejection> + Copy + Send + 'static,
    ) -> Option<Result<T, Rejection>> {
        let wanted = name.clone();
        let cheap = self.read_as(caller, last_known, move |jobs, _| {
            match jobs.find(&wanted) {
                Ok(job) => job.is_cheap_to_show().then(|| show(&job)),
                Err(rejection) => Some(Err(rejection)),
            }
        });
        if let Some(shown) = cheap.await? {
            return Some(shown);
        }
        let read = move |jobs: &Guarded<'_>| show(&jobs.find(&name)?);
        self.read_view(&self.job_readers, caller, last_known, read)
            .await
    }

    async fn view(&self, last_known: Option<LastKnown>) -> Option<Arc<View>> {
        if last_known.is_none() {
            return self.views.get(|take| self.copy(take)).await;
        }
        let registry = self.published.registry_to_keep();
        // A member that has never had a state must not report that there are no jobs.
        registry.cluster_id()?;
        let failed = |error: &_| tracing::error!(%error, "cannot read the last known jobs");
        self.last_known.get(registry).await.inspect_err(failed).ok()
    }

    fn copy(&self, take: Take) -> BoxFuture<'_, Option<Taken>> {
        Box::pin(self.ask(|jobs, now| take(jobs, now), |_| None))
    }

    fn guarded<T, W: FnOnce(&mut Guarded<'_>, Millis) -> T>(
        &self,
        caller: &Caller,
        work: W,
    ) -> impl FnOnce(&mut Jobs, Millis) -> T + use<T, W> {
        let (caller, published) = (caller.clone(), Arc::clone(&self.published));
        move |jobs: &mut Jobs, now| {
            let root_submissions = published.config().root_submissions;
            let (caller, registry) = (caller.current(), published.registry_to_keep());
            let judge = Judge {
                rights: &caller,
                registry: &registry,
                root_submissions,
            };
            work(&mut Guarded::new(jobs, judge), now)
        }
    }

    /// Returns an unfinished job that keeps a team from being deleted.
    pub async fn job_of_team(&self, call: &Approved<ChangeTeam>) -> Option<Option<JobId>> {
        let team = call.name.clone();
        self.read(move |jobs| jobs.unfinished_of_team(&team)).await
    }

    /// Returns whether a new team would find the jobs or the usage of an earlier one.
    pub async fn remembers_team(&self, call: &Approved<ChangeTeam>) -> Option<bool> {
        let team = call.name.clone();
        self.read(move |jobs| jobs.remembers_team(&team)).await
    }

    /// Returns a job that keeps a host name or a port from being assigned, with its name and that
    /// host name or port.
    pub async fn job_displaced_by(
        &self,
        _: &Approved<ChangeTeam>,
        after: Teams,
    ) -> Option<Option<(JobId, String, String)>> {
        self.read(move |jobs| jobs.displaced_by(&after)).await
    }

    /// Returns the unfinished jobs that keep a secret from being deleted.
    pub async fn users_of_secret(&self, name: &Approved<SecretName>) -> Option<Vec<JobId>> {
        let name = name.0.clone();
        self.read(move |jobs| jobs.users_of_secret(&name)).await
    }

    /// Returns how many jobs would lose their results early under another retention.
    pub async fn early_expiry(&self, retention: DurationMs) -> Option<Option<EarlyExpiry>> {
        self.ask(move |jobs, now| jobs.early_expiry(now, retention), |_| None)
            .await
    }

    /// Returns the stored environments that are in use, for their cleanup.
    pub async fn environments(&self) -> Option<Option<BTreeSet<String>>> {
        self.read(Jobs::environments).await
    }

    /// Returns the services and the recent failures of all teams, for the cluster's own verdict.
    pub async fn services_and_failures(&self, since: Millis) -> Option<Vec<Summary>> {
        self.read(move |jobs| jobs.services_and_failures(since))
            .await
    }

    /// Records durable trees in one step, so that they share a log entry, and returns the answer to
    /// each. Like the store's other requests, it returns `None` if it has to be repeated at the
    /// leader.
    pub async fn add_trees(&self, additions: Vec<Addition>) -> Option<Vec<Result<(), NotStored>>> {
        let add = move |jobs: &mut Jobs, now| {
            let add = |addition| match addition {
                Addition::Workspace { owner, tree } => jobs.add_tree(now, &owner, tree.0, tree.1),
                Addition::Result {
                    agent,
                    task,
                    files,
                    logs,
                    tally,
                } => jobs.add_result(now, (&agent, &task), files, logs, tally),
            };
            additions.into_iter().map(add).collect()
        };
        self.ask(add, |_| None).await
    }

    /// Returns the results that a task reads, each with its path in the sandbox.
    pub async fn inputs_of(
        &self,
        agent: String,
        task: String,
    ) -> Option<Result<Inputs, NotStored>> {
        self.read(move |jobs| jobs.inputs_of(&agent, &task)).await
    }

    /// Returns the trees of an owner that give way to new ones, beginning with the least wanted.
    pub async fn spare_trees(&self, owner: String) -> Option<Vec<TreeId>> {
        self.ask(move |jobs, now| jobs.spare_trees(now, &owner), |_| None)
            .await
    }

    /// Deletes the records of those of these trees that still give way, and returns their number.
    pub async fn release_trees(&self, owner: String, trees: Vec<TreeId>) -> Option<usize> {
        let release = move |jobs: &mut Jobs, now| jobs.release_trees(now, &owner, &trees);
        self.ask(release, |_| None).await
    }

    /// Records for each tree of an owner whether no master has it.
    pub async fn set_trees_lost(&self, trees: Vec<(String, TreeId, bool)>) -> Option<()> {
        self.ask(move |jobs, _| jobs.set_trees_lost(trees), |_| None)
            .await
    }

    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Jobs) -> T + Send + 'static,
    ) -> Option<T> {
        self.ask(|jobs, _| read(jobs), |_| None).await
    }

    async fn ask<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Jobs, Millis) -> T + Send + 'static,
        trace: impl FnOnce(&T) -> Option<Trace> + Send + 'static,
    ) -> Option<T> {
        let (sender, result) = oneshot::channel();
        let work: Work = Box::new(move |jobs, now| {
            let done = work(jobs, now);
            let trace = trace(&done);
            let send = Box::new(move || {
                if sender.send(done).is_err() {
                    tracing::debug!("job client disconnected before the response");
                }
            });
            Answer { trace, send }
        });
        self.work.send(work).await.ok()?;
        result.await.ok()
    }
}
