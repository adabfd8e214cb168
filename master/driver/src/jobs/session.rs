//! The I/O around [`caprock_job_runner::session`]. Each step takes requests and events, writes
//! records, and then makes calls and claims.

use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant};

use caprock_job_runner::session::{self, Intervals};
use caprock_job_runner::{Effects, Jobs, RestoreError, Standby, Write};
use caprock_jobs::{QueueLimits, Record};
use caprock_leader::{Caller, LeaderView, Reply, SubscribeError};
use caprock_master_state::config::MasterConfig;
use caprock_master_state::events;
use caprock_model::{DurationMs, FrameworkId, Millis};
use caprock_process::{clock, pauses, threads};
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{
    AcknowledgeTask, AuditRecord, JobRecord, Receipt, WriteJobs,
};
use caprock_proto::mesos::v1::scheduler::{Event, call};
use caprock_raft_store::{Leadership, LeadershipId, ProposeError};
use caprock_registry::{Outcome, Registry};
use futures::FutureExt;
use futures::future::join_all;
use tokio::sync::{mpsc, watch};

use super::standby::has_jobs;
use super::{Answer, RunnerContext, Work, time_zones};
use crate::{Answer as CallAnswer, EventStream};

/// The maximum number of requests in one step.
const BATCH: usize = 512;
/// About a thousand years.
const RETENTION_MS_MAX: u64 = 1 << 45;

const DISABLED: &str = "the job runner is disabled, so jobs can only be listed and cancelled: \
                        run `caprock settings set job-runner true`";
const CRASHED: &str = "the job runner has crashed and will restart in a few seconds; until then \
                       jobs can only be listed and cancelled: see the leader's log";

/// Why a session ended although this member may still be the leader.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error("{0}")]
    Corrupt(#[from] RestoreError),
    #[error("panic: {0}")]
    Panic(String),
    #[error("the log rejected a write: {0}")]
    NotWritten(String),
    /// The write may still be committed.
    #[error("the outcome of a write is unknown: {0}")]
    Unknown(String),
}

impl Failure {
    /// Returns whether an immediate restart would probably fail in the same way.
    pub fn is_crash(&self) -> bool {
        matches!(self, Self::Corrupt(_) | Self::Panic(_))
    }
}

/// Whether a session runs jobs, or only lists and cancels them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Enabled,
    Disabled,
    /// The runner is disabled for this long after a crash.
    Crashed(Duration),
}

/// The job runner while this member is the leader.
pub(super) struct Session<'a> {
    master: &'a Arc<RunnerContext>,
    /// The configuration with which this session has begun.
    config: Arc<MasterConfig>,
    changes: watch::Receiver<Arc<MasterConfig>>,
    leadership: LeadershipId,
    mode: Mode,
    core: session::Session,
    stream: Option<EventStream>,
}

/// The published state of this master.
struct Cluster<'a>(&'a RunnerContext);

impl session::Cluster for Cluster<'_> {
    fn registry(&self) -> impl Deref<Target = Registry> {
        self.0.published.registry_to_keep()
    }

    fn view(&self) -> impl Deref<Target = LeaderView> {
        self.0.published.view()
    }

    fn common_revision(&self) -> u32 {
        self.0.store.common_revision()
    }

    fn is_restored(&self) -> bool {
        self.0.store.epoch() > 1
    }
}

enum Wakeup {
    Work(Work),
    Event(Option<Arc<Event>>),
    /// The time for the next step has come, or the supply has changed.
    Due,
    Leadership,
    Settings,
    Stop,
}

impl<'a> Session<'a> {
    pub async fn new(
        master: &'a Arc<RunnerContext>,
        config: Arc<MasterConfig>,
        leadership: LeadershipId,
        mode: Mode,
        after: Option<&Failure>,
        standby: Box<Standby>,
    ) -> Result<Self, Failure> {
        if matches!(after, Some(Failure::Unknown(_))) {
            // This empty write ensures that any earlier write of this leadership has been applied
            // or never will be.
            write(
                master,
                leadership,
                Write::default(),
                Vec::new(),
                Completed::default(),
            )
            .await?;
        }
        let registry = master.published.registry_to_keep();
        let records = registry.job_records();
        let (now, records) = (clock::now(), records.map(|(key, value)| (key, &value[..])));
        let mut jobs = threads::compute(has_jobs(&registry), || match mode {
            Mode::Enabled => standby.promote(now, &registry),
            Mode::Disabled => Ok(Jobs::restore_disabled(now, records, DISABLED.to_owned())),
            Mode::Crashed(_) => Ok(Jobs::restore_disabled(now, records, CRASHED.to_owned())),
        })?;
        jobs.begin_epoch(master.store.epoch());
        let user = match config.root_submissions {
            true => "root",
            false => "nobody",
        };
        let roles = config.roles.as_ref();
        jobs.configure(user, roles.map(|roles| roles.iter().cloned().collect()));
        Ok(Self {
            master,
            config,
            changes: master.published.settings.watch(),
            leadership,
            mode,
            core: session::Session::new(now, jobs, Intervals::default()),
            stream: None,
        })
    }

    /// Returns whether a setting has changed that is part of the runner's subscription.
    fn is_outdated(&self) -> bool {
        let (before, now) = (&self.config, self.master.published.config());
        before.job_runner != now.job_runner
            || before.root_submissions != now.root_submissions
            || before.roles != now.roles
    }

    /// Runs until this member stops being the leader, the pause after a crash has elapsed, or the
    /// session is outdated.
    pub async fn run(
        &mut self,
        leadership: &mut watch::Receiver<Leadership>,
        requests: &mut mpsc::Receiver<Work>,
    ) -> Result<(), Failure> {
        let own = Some(self.leadership);
        let (started, cluster) = (Instant::now(), Cluster(self.master));
        let mut zones = time_zones::Watcher::new();
        while leadership.borrow().own() == own && !self.is_outdated() {
            if matches!(self.mode, Mode::Crashed(pause) if started.elapsed() >= pause) {
                break;
            }
            if let Some(subscribe) = self.core.subscription_due(clock::now(), &cluster) {
                self.subscribe(subscribe).await;
            }
            let (mut work, mut event) = (None, None);
            match self.wait(leadership, requests).await {
                Wakeup::Stop => return Ok(()),
                Wakeup::Leadership | Wakeup::Settings => continue,
                Wakeup::Due => {}
                Wakeup::Work(first) => work = Some(first),
                Wakeup::Event(Some(first)) => event = Some(first),
                Wakeup::Event(None) => self.core.disconnected(),
            }
            // A step that only answers requests notifies if it writes. Otherwise each read of a
            // waiting request would cause the next one.
            if work.is_none() {
                self.master.jobs.waiters.notify();
            }
            let more = std::iter::from_fn(|| requests.try_recv().ok()).take(BATCH);
            // Any step with work to do can take long, and must not hold up this thread's tasks.
            let has_request = work.is_some();
            let (answers, effects) =
                threads::compute(has_request || self.core.is_subscribed(), || {
                    let answers = self.step(work.into_iter().chain(more), event);
                    (answers, self.core.take_effects())
                });
            if !has_request || effects != Effects::default() {
                self.master.jobs.views.outdate();
            }
            self.apply_effects(effects, answers).await?;
            if self.core.write_if_in_doubt() {
                let effects = self.core.take_effects();
                self.apply_effects(effects, Vec::new()).await?;
            }
            let now = self.read_clock();
            if self.core.is_reconciliation_due(now) {
                let effects = threads::compute(true, || {
                    self.core.reconcile_if_due(now, &cluster);
                    self.core.take_effects()
                });
                self.master.jobs.views.outdate();
                self.apply_effects(effects, Vec::new()).await?;
            }
            if let Some(database) = zones.poll() {
                self.core.jobs.set_time_zones(database);
            }
        }
        Ok(())
    }

    /// Frees the jobs without delaying the first steps as a follower.
    pub fn close(self) {
        super::views::free(self.core);
    }

    /// Reads the steady clock, and reports the pauses that it includes to the runner.
    fn read_clock(&mut self) -> Millis {
        let reading = pauses::read();
        self.core.jobs.set_leader_pauses(reading.paused);
        reading.steady
    }

    /// Takes one step with these requests, this event, and the events that are waiting.
    fn step(&mut self, work: impl Iterator<Item = Work>, event: Option<Arc<Event>>) -> Vec<Answer> {
        let (master, now) = (self.master, self.read_clock());
        let jobs = &mut self.core.jobs;
        jobs.set_wall_clock(now, clock::wall());
        let accounts = master.published.registry().accounts().clone();
        let config = master.published.config();
        jobs.set_state_space(accounts, config.sizes.max_state_size);
        // The end of a retention must be a time that can be represented.
        let retention = config.store.store_retention_ms.min(RETENTION_MS_MAX);
        jobs.set_store_retention(DurationMs(retention.cast_signed()));
        jobs.set_queue_limits(QueueLimits {
            jobs: config.admission.max_queued_jobs,
            tasks: config.admission.max_queued_tasks,
        });
        let framework = FrameworkId::from(jobs.framework_id());
        let more = std::iter::from_fn(|| self.stream.as_mut()?.events.try_recv().ok());
        let events = event
            .into_iter()
            .chain(more.take(session::EVENTS_PER_STEP))
            .inspect(|event| {
                master.jobs.views.outdate();
                master.framework_metrics.count_event(&framework, event);
                if let Some(error) = &event.error {
                    tracing::warn!(error = error.message, "job runner lost its subscription");
                }
            });
        let answers = self.core.step(now, &Cluster(master), work, events);
        let refused = self.core.jobs.take_space_refusals();
        let view = master.published.view();
        master.published.state_refusals.add(&view, refused);
        if !self.core.is_subscribed() {
            self.stream = None;
        }
        answers
    }

    async fn wait(
        &mut self,
        leadership: &mut watch::Receiver<Leadership>,
        requests: &mut mpsc::Receiver<Work>,
    ) -> Wakeup {
        let now = clock::now();
        let next = self.core.next_step(now, &Cluster(self.master));
        let sleep = Duration::from_millis(u64::try_from(next.since(now).0).unwrap_or(0));
        let event = async {
            match &mut self.stream {
                Some(stream) => stream.events.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            Ok(()) = self.changes.changed() => Wakeup::Settings,
            changed = leadership.changed() => match changed {
                Ok(()) => Wakeup::Leadership,
                Err(_) => Wakeup::Stop,
            },
            work = requests.recv() => work.map_or(Wakeup::Stop, Wakeup::Work),
            event = event => Wakeup::Event(event),
            () = self.master.published.new_supply.notified() => Wakeup::Due,
            () = tokio::time::sleep(sleep) => Wakeup::Due,
        }
    }

    /// Writes the changed records, answers the requests, and makes the calls, in this order.
    async fn apply_effects(
        &mut self,
        effects: Effects,
        mut answers: Vec<Answer>,
    ) -> Result<(), Failure> {
        self.master.jobs.load.set(self.core.jobs.load());
        let (mut audit, mut receipts) = (Vec::new(), Vec::new());
        for trace in answers.iter_mut().filter_map(|answer| answer.trace.take()) {
            audit.extend(trace.audit);
            receipts.extend(trace.receipt);
        }
        if !effects.records.is_empty() {
            check_view(&self.master.published.view(), self.leadership)?;
            self.master.jobs.waiters.notify();
            let acknowledged = effects.acknowledged();
            let mut pieces = caprock_job_runner::split_write(effects.records, effects.changes);
            let last = pieces.pop().unwrap_or_default();
            for piece in pieces {
                let audit = std::mem::take(&mut audit);
                write(
                    self.master,
                    self.leadership,
                    piece,
                    audit,
                    Completed::default(),
                )
                .await?;
            }
            let completed = Completed {
                receipts,
                acknowledged,
            };
            write(self.master, self.leadership, last, audit, completed).await?;
        } else if !receipts.is_empty() {
            // A request that changed nothing also needs its receipt, because a late retry might.
            let completed = Completed {
                receipts,
                ..Completed::default()
            };
            write(
                self.master,
                self.leadership,
                Write::default(),
                Vec::new(),
                completed,
            )
            .await?;
        }
        for answer in answers {
            (answer.send)();
        }
        let Some(stream_id) = self.stream.as_ref().map(|stream| stream.stream_id.clone()) else {
            return Ok(());
        };
        let (master, framework) = (self.master, self.core.jobs.framework_id());
        let caller = Caller {
            stream_id: Some(stream_id),
            term: Some(self.leadership.term),
            serial: Some(self.leadership.serial),
            is_job_runner: true,
            ..Caller::default()
        };
        let config = master.published.config();
        let claims = effects.claims.into_iter().map(|mut call| {
            let (store, dns) = (&master.store, &config.dns);
            let registry = master.published.registry();
            crate::discovery::environment::add_to_launches(
                store,
                &registry,
                &master.tls,
                dns,
                &mut call,
            );
            let tasks = session::task_ids(&call);
            let answer = (master.driver).job_call(caller.clone(), framework.as_str().into(), call);
            async move { (tasks, answer.await) }.left_future()
        });
        let calls = effects.calls.into_iter().map(|call| {
            master.framework_metrics.count_call(&call);
            let answer = master.driver.call(caller.clone(), call);
            async move { (Vec::new(), answer.await) }.right_future()
        });
        // The calls arrive in this order and are answered once they are committed.
        for (tasks, answer) in join_all(calls.chain(claims)).await {
            let CallAnswer::Reply(reply) = answer else {
                continue;
            };
            match &reply {
                Reply::Accepted | Reply::Ok => {}
                Reply::Conflict(cause) => tracing::debug!(cause, "a claim was refused"),
                _ => tracing::info!(?reply, "job runner call was rejected"),
            }
            self.core.answered(clock::now(), &tasks, &reply);
        }
        Ok(())
    }

    async fn subscribe(&mut self, subscribe: call::Subscribe) {
        let framework_id = self.core.jobs.framework_id();
        let caller = Caller {
            term: Some(self.leadership.term),
            serial: Some(self.leadership.serial),
            is_job_runner: true,
            ..Caller::default()
        };
        let driver = &self.master.driver;
        let answer = driver
            .subscribe(caller, Some(framework_id), subscribe)
            .await;
        let trouble = match answer {
            CallAnswer::Stream(stream) if stream.error.is_none() => {
                self.stream = Some(stream);
                // The runner reads all of its tasks now, which must not delay the other frameworks.
                let (now, cluster) = (self.read_clock(), Cluster(self.master));
                return threads::compute(true, || self.core.subscribed(now, &cluster));
            }
            CallAnswer::Stream(stream)
                if stream.error == Some(SubscribeError::FrameworkRemoved) =>
            {
                tracing::info!("job runner framework was removed; subscribing with a new ID");
                let now = self.read_clock();
                return self.core.framework_removed(now);
            }
            CallAnswer::Stream(mut stream) => match stream.events.recv().await {
                Some(event) => event.error.as_ref().map(|error| error.message.clone()),
                None => None,
            },
            CallAnswer::Reply(Reply::BadRequest(text) | Reply::Forbidden(text)) => Some(text),
            CallAnswer::Reply(_) => None,
        };
        if let Some(text) = trouble {
            tracing::warn!(error = text, "job runner cannot subscribe");
            let trouble = format!("the job runner cannot subscribe: {text}");
            self.core.jobs.set_trouble(trouble);
        }
    }
}

/// Fails unless the driver still publishes the view of this leadership. At a shutdown, it withdraws
/// its view while the log still accepts writes. A step that has read the empty view has concluded
/// that all agents are gone, even if the next leadership has begun since then.
fn check_view(view: &LeaderView, own: LeadershipId) -> Result<(), Failure> {
    if view.serial == own.serial {
        return Ok(());
    }
    let cause = "this member has stopped serving as the leader";
    Err(Failure::NotWritten(cause.to_owned()))
}

/// The requests and updates all of whose consequences are in the log once a write is.
#[derive(Default)]
struct Completed {
    receipts: Vec<Receipt>,
    acknowledged: Vec<AcknowledgeTask>,
}

/// Writes records and the events of their changes to the log, in this leadership or not at all.
async fn write(
    master: &RunnerContext,
    leadership: LeadershipId,
    Write { records, changes }: Write,
    mut audit: Vec<AuditRecord>,
    Completed {
        receipts,
        acknowledged,
    }: Completed,
) -> Result<(), Failure> {
    audit.extend(changes.iter().map(events::jobs::record));
    let record = |record: Record| JobRecord {
        key: record.key,
        value: record.value.into(),
    };
    let records = records.into_iter().map(record).collect();
    let command = Command::WriteJobs(WriteJobs {
        records,
        acknowledged,
    });
    let mut entry = caprock_registry::entry(clock::now(), command);
    entry.audit = audit;
    entry.receipts = receipts;
    if !entry.receipts.is_empty() {
        entry.forget_keys_to = Some(master.published.view().keys_expired_to);
    }
    let written = master.store.propose_in(
        leadership,
        caprock_master_state::audit::encode(&master.store, entry),
    );
    match written.await {
        Ok(proposed) => match proposed.outcome {
            Outcome::Rejected(rejection) => Err(Failure::NotWritten(rejection.to_string())),
            _ => Ok(()),
        },
        Err(ProposeError::Unknown { reason }) => Err(Failure::Unknown(reason)),
        Err(error) => Err(Failure::NotWritten(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_is_written_only_under_the_view_of_its_own_leadership() {
        let own = LeadershipId { term: 7, serial: 1 };
        let is_written = |term, serial| {
            let view = LeaderView {
                term,
                serial,
                ..LeaderView::default()
            };
            check_view(&view, own).is_ok()
        };
        assert!(is_written(7, 1));
        assert!(!is_written(0, 0), "the view is withdrawn");
        assert!(!is_written(7, 2), "the leader has resumed");
    }
}
