//! The agent's state and its step function. A step collects effects and the keys of the records
//! that it changed. The records are checkpointed first, so the agent never reports or does anything
//! that a crash would make it forget.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use caprock_model::log_line::LogLine;
use caprock_model::{
    AgentId, ContainerId, DurationMs, ExecutorId, FrameworkId, Millis, Resources, TaskId,
};
use caprock_proto::caprock::checkpoint;
use caprock_proto::caprock::session::from_agent;
use caprock_proto::mesos::v1::executor::Event;

use crate::attach::Attachment;
use crate::checkpoint::{Key, Write, encode, outlasts_power};
use crate::config::Config;
use crate::drain::Drain;
use crate::effect::{Effect, Effects, LaunchSpec, Reply};
use crate::executor::Executor;
use crate::fence::Fence;
use crate::finished::Finished;
use crate::framework::Framework;
use crate::ids::Ids;
use crate::input::{ConnectionId, Input, LinkId, Moment, RequestId, TimerKey};
use crate::link::Link;
use crate::metrics::Counters;
use crate::operations::PendingOperation;
use crate::status_updates::Stream;
use crate::view::{FrameworkView, Phase};

/// The agent's state machine.
#[derive(Debug)]
pub struct Agent {
    pub(crate) config: Config,
    /// The running time, for timeouts. It stands still while this process is paused.
    pub(crate) now: Millis,
    /// The sum of those pauses.
    pub(crate) paused: DurationMs,
    pub(crate) ids: Ids,
    effects: Effects,
    dirty: BTreeSet<Key>,
    /// Custom executors whose tasks have changed since the last flush.
    pub(crate) resized: BTreeSet<(FrameworkId, ExecutorId)>,
    pub(crate) phase: Phase,
    pub(crate) started_at: Millis,
    pub(crate) recovered_at: Option<Millis>,
    pub(crate) retirement: Option<crate::retire::Retirement>,
    pub(crate) identity: checkpoint::Identity,
    pub(crate) fence: Fence,
    pub(crate) links: BTreeMap<LinkId, Link>,
    pub(crate) attachment: Option<Attachment>,
    /// The epoch whose log has everything that this agent runs, if followers may rely on that.
    pub(crate) in_sync_with: Option<u64>,
    /// The leader's applied index at the last attachment.
    pub(crate) attached_at_index: Option<u64>,
    pub(crate) frameworks: BTreeMap<FrameworkId, Framework>,
    pub(crate) owners: BTreeMap<ContainerId, ContainerOwner>,
    /// The exited containers whose tasks' results are being stored.
    pub(crate) savings: BTreeMap<ContainerId, crate::results::Progress>,
    pub(crate) connections: BTreeMap<ConnectionId, (FrameworkId, ExecutorId)>,
    pub(crate) streams: BTreeMap<(FrameworkId, TaskId), Stream>,
    /// The memory that the pending updates of all streams are charged for.
    pub(crate) pending_update_bytes: usize,
    pub(crate) finished: Finished,
    pub(crate) lists: crate::lists::Lists,
    pub(crate) orphans: BTreeMap<ContainerId, checkpoint::Orphan>,
    pub(crate) operations: BTreeMap<Vec<u8>, PendingOperation>,
    /// The agent's total resources after operations.
    pub(crate) total: Resources,
    /// Whether an operation has changed the resources.
    pub(crate) converted: bool,
    pub(crate) ledger: crate::volumes::Ledger,
    /// The containers that start once the shell has found their volumes.
    pub(crate) awaiting_volumes: Vec<LaunchSpec>,
    pub(crate) probes: crate::launch_probes::LaunchProbes,
    /// The drain in progress, if any.
    pub(crate) drain: Option<Drain>,
    /// When the drain stops waiting for the job runner to kill the tasks that drain last.
    pub(crate) drain_last_at: Option<Millis>,
    pub(crate) health: crate::health::Health,
    pub(crate) evictions: crate::eviction::Evictions,
    pub(crate) relief: crate::shortage::Relief,
    pub(crate) slack: crate::slack::Slack,
    pub(crate) completed: VecDeque<FrameworkView>,
    pub(crate) counters: Counters,
}

/// The owner of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ContainerOwner {
    pub framework: FrameworkId,
    pub executor: ExecutorId,
    /// The task that the container runs, or `None` for a custom executor's container.
    pub task: Option<TaskId>,
}

impl Agent {
    /// Creates an agent that waits for [`Input::Start`].
    pub fn new(config: Config) -> Self {
        Self {
            config,
            now: Millis::default(),
            paused: DurationMs::ZERO,
            ids: Ids::default(),
            effects: Effects::new(),
            dirty: BTreeSet::new(),
            resized: BTreeSet::new(),
            phase: Phase::Starting,
            started_at: Millis::default(),
            recovered_at: None,
            retirement: None,
            identity: checkpoint::Identity::default(),
            fence: Fence::default(),
            links: BTreeMap::new(),
            attachment: None,
            in_sync_with: None,
            attached_at_index: None,
            frameworks: BTreeMap::new(),
            owners: BTreeMap::new(),
            savings: BTreeMap::new(),
            connections: BTreeMap::new(),
            streams: BTreeMap::new(),
            pending_update_bytes: 0,
            finished: Finished::default(),
            lists: Default::default(),
            orphans: BTreeMap::new(),
            operations: BTreeMap::new(),
            total: Resources::default(),
            converted: false,
            ledger: Default::default(),
            awaiting_volumes: Vec::new(),
            probes: Default::default(),
            drain: None,
            drain_last_at: None,
            health: Default::default(),
            evictions: Default::default(),
            relief: Default::default(),
            slack: Default::default(),
            completed: VecDeque::new(),
            counters: Counters::default(),
        }
    }

    /// Processes one input and appends the resulting effects to `out`.
    pub fn step(&mut self, moment: Moment, input: Input, out: &mut Effects) {
        self.take(moment, input);
        self.flush(out);
    }

    /// Sets the sum of this process's pauses. The time of a step excludes them, so that no timeout
    /// counts them. Timestamps and checkpoints include them, because the next process starts
    /// without pauses.
    pub fn set_paused(&mut self, paused: DurationMs) {
        self.paused = paused;
    }

    /// Performs the first half of a step. Inputs taken before one [`flush`](Self::flush) share a
    /// checkpoint, in which each changed record is written once.
    pub fn take(&mut self, moment: Moment, input: Input) {
        self.now = moment.now;
        self.ids.seed(moment.entropy);
        if self.phase == Phase::Ended {
            return self.reject_call_at_exit(&input);
        }
        match input {
            Input::Start(recovered) => self.start(recovered),
            Input::LinkUp(link) => self.link_up(link),
            Input::LinkDown(link) => self.link_down(link),
            Input::Master { link, message } => self.master_message(link, message),
            Input::Subscribe {
                request,
                connection,
                framework_id,
                executor_id,
                subscribe,
            } => {
                self.subscribe(request, connection, &framework_id, &executor_id, subscribe);
            }
            Input::Call { request, call } => self.executor_call(request, call),
            Input::ConnectionClosed(connection) => self.connection_closed(connection),
            Input::KillSent(connection, task) => self.kill_sent(connection, task),
            Input::PullBegan(container) => self.pull_began(&container),
            Input::PullEnded(container) => self.pull_ended(container),
            Input::LaunchDelayed { container, cause } => self.launch_delayed(&container, &cause),
            Input::LaunchAborted { container, cause } => self.launch_aborted(&container, &cause),
            Input::ContainerStarted {
                container,
                pid,
                networks,
            } => self.container_started(&container, pid, networks),
            Input::ContainerFailed { container, message } => {
                self.container_failed(&container, &message);
            }
            Input::ContainerSignalled {
                container,
                signal,
                principal,
            } => self.note_signal(&container, signal, &principal),
            Input::ContainerExited {
                container,
                wait_status,
                limitation,
                used,
                prologue_failed,
            } => {
                self.note_exit(&container, used, prologue_failed);
                let cause = limitation.map(|it| self.termination_by(&container, it));
                self.container_exited(&container, wait_status, cause);
            }
            Input::SavingDelayed {
                container,
                obstacle,
            } => self.saving_delayed(&container, obstacle.as_deref()),
            Input::Saved { container, outcome } => self.saved(&container, outcome),
            Input::CheckResult { container, status } => self.check_result(&container, &status),
            Input::Measured(readings) => self.measured(readings),
            Input::UsageMeasured(usage) => self.usage_measured(usage),
            Input::DiskMeasured(baseline) => self.baseline_measured(&baseline),
            Input::DiskSurveyed(shortages) => self.disk_surveyed(&shortages),
            Input::ProcessesCounted(shortage) => self.processes_counted(&shortage),
            Input::MasterTried {
                address,
                is_reached,
            } => self.master_tried(address, is_reached),
            Input::Invited {
                cluster_id,
                address,
            } => self.invited(&cluster_id, &address),
            Input::FeaturesChecked(missing) => self.features_checked(missing),
            Input::AclsRead { is_undecided } => self.acls_read(is_undecided),
            Input::GpusFound(offer) => self.gpus_found(offer),
            Input::VolumesFound(volumes) => self.volumes_found(volumes),
            Input::VolumeTended(work, outcome) => self.volume_tended(&work, outcome),
            Input::LaunchSuspect(subject) => self.launch_suspect(subject),
            Input::Timer(key) => self.timer(key),
            Input::Retire => self.retire(),
        }
    }

    /// Rejects a call that arrives while the process is exiting, because every call must be
    /// answered.
    fn reject_call_at_exit(&mut self, input: &Input) {
        if let Input::Subscribe { request, .. } | Input::Call { request, .. } = input {
            self.reply(
                *request,
                Reply::Unavailable("Agent is shutting down".to_string()),
            );
        }
    }

    fn timer(&mut self, key: TimerKey) {
        match key {
            TimerKey::RetryUpdate { framework, task } => {
                self.retry_update(&framework, &TaskId::from(task));
            }
            TimerKey::Registration(container) => self.registration_timeout(&container),
            TimerKey::Reregistration => self.reregistration_timeout(),
            TimerKey::Destroy(container) => self.destroy_timeout(&container),
            TimerKey::EscalateKill(container) => self.escalate_kill(&container),
            TimerKey::MaxCompletion(container) => self.completion_timeout(&container),
            TimerKey::Warning(container) => self.warn_if_due(&container),
            TimerKey::DrainLast => self.check_last_tasks(),
            TimerKey::Eviction => self.evictions.request_review(),
            TimerKey::MasterSilence => self.master_silence(),
            TimerKey::ExecutorHeartbeat(connection) => self.heartbeat(connection),
            TimerKey::Attach => self.attach_timeout(),
            TimerKey::Retirement => self.retirement_timeout(),
            TimerKey::RetryOperation(uuid) => self.retry_operation(&uuid),
            TimerKey::Volumes => {
                self.ledger.timer_fired();
                self.tend_volumes();
            }
            TimerKey::LaunchProbe => self.repeat_launch_probes(),
            TimerKey::List(framework, first) => self.list_timeout(framework, first),
            TimerKey::ListReport => self.report_timeout(),
        }
    }

    /// Emits the collected effects, starting with the checkpoint of changed records.
    pub fn flush(&mut self, out: &mut Effects) {
        self.advance_lists();
        self.review_evictions();
        self.announce_updates();
        self.announce_sync();
        for (framework, executor) in std::mem::take(&mut self.resized) {
            self.resize_container(&framework, &executor);
        }
        let dirty = std::mem::take(&mut self.dirty);
        if !dirty.is_empty() {
            let writes = dirty.into_iter().map(|key| {
                let record = self.record_of(&key);
                let outlasts_power = self.starts_task_of_pod(&key)
                    || (outlasts_power(&key, record.as_ref())
                        && !self.is_sync_deferred(&key)
                        && !self.lists.defers_sync(&key));
                let value = record.map(encode);
                Write {
                    key,
                    value,
                    outlasts_power,
                }
            });
            out.push(Effect::Checkpoint(writes.collect()));
        }
        out.append(&mut self.effects);
    }

    /// Returns the record to store under a key, or `None` if it must be deleted.
    fn record_of(&self, key: &Key) -> Option<checkpoint::record::Record> {
        use checkpoint::record::Record;

        match key {
            Key::Identity => {
                let known = !self.identity.registration_id.is_empty();
                known.then(|| Record::Identity(self.identity.clone()))
            }
            Key::Fence => Some(Record::Fence(self.fence.to_record())),
            Key::Framework(id) => self.frameworks.get(id).map(|framework| {
                Record::Framework(checkpoint::Framework {
                    info: Some(framework.info.as_ref().clone()),
                    terminating: framework.terminating,
                })
            }),
            Key::Run(framework, executor) => self
                .executor(framework, executor)
                .map(|found| Record::Run(found.to_record(self.paused))),
            Key::Task(framework, task) => {
                let found = self.frameworks.get(framework)?;
                let executor = found.placed.get(task)?;
                Some(Record::Task(found.task(task)?.to_record(
                    framework,
                    executor,
                    self.paused,
                )))
            }
            Key::Update(framework, task, sequence) => {
                let stream = self.streams.get(&(framework.clone(), task.clone()))?;
                stream
                    .to_record(framework, task, *sequence)
                    .map(Record::Update)
            }
            Key::Finished(framework, task) => self
                .finished
                .to_record(framework, task)
                .map(Record::Finished),
            Key::Orphan(container) => self.orphans.get(container).cloned().map(Record::Orphan),
            Key::Operation(uuid) => self
                .operations
                .get(uuid.as_ref())
                .map(|found| Record::Operation(found.to_record())),
            Key::Converted => self.converted.then(|| {
                Record::Converted(checkpoint::Converted {
                    resources: self.total.to_protos(),
                    volumes: self.ledger.to_records(),
                    tracks_volumes: true,
                })
            }),
            Key::Drain => self.drain.map(|drain| Record::Drain(drain.to_record())),
        }
    }

    /// Marks a record to be written at the end of the step.
    pub(crate) fn mark(&mut self, key: Key) {
        self.dirty.insert(key);
    }

    pub(crate) fn emit(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    /// Runs `work` and returns its effects instead of emitting them.
    pub(crate) fn deferred(&mut self, work: impl FnOnce(&mut Self)) -> Effects {
        let before = std::mem::take(&mut self.effects);
        work(self);
        std::mem::replace(&mut self.effects, before)
    }

    pub(crate) fn emit_all(&mut self, mut effects: Effects) {
        self.effects.append(&mut effects);
    }

    pub(crate) fn log(&mut self, line: LogLine) {
        self.emit(Effect::Log(Box::new(line)));
    }

    /// Logs a warning that has no fields.
    pub(crate) fn warn(&mut self, message: &'static str) {
        self.log(LogLine::warn(message));
    }

    pub(crate) fn wake(&mut self, at: Millis, key: TimerKey) {
        self.emit(Effect::Wake { at, key });
    }

    /// Returns whether a fired timer is due. Clocks can step backwards and deadlines can move, so
    /// an early timer is set again, and one without a deadline is ignored.
    pub(crate) fn is_due(&mut self, deadline: Option<Millis>, key: TimerKey) -> bool {
        match deadline {
            None => false,
            Some(at) if self.now < at => {
                self.wake(at, key);
                false
            }
            Some(_) => true,
        }
    }

    pub(crate) fn reply(&mut self, request: RequestId, reply: Reply) {
        self.emit(Effect::Reply { request, reply });
    }

    pub(crate) fn send_to_master(&mut self, link: LinkId, message: from_agent::Message) {
        let message = Box::new(message);
        self.emit(Effect::ToMaster { link, message });
    }

    pub(crate) fn send_on(&mut self, connection: ConnectionId, event: Event) {
        let event = Box::new(event);
        self.emit(Effect::Event { connection, event });
    }

    /// Sends an event to an executor. Returns false if the executor has no stream.
    pub(crate) fn send_event(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        event: Event,
    ) -> bool {
        let Some(connection) = self
            .executor(framework, executor)
            .and_then(|e| e.connection)
        else {
            return false;
        };
        self.send_on(connection, event);
        true
    }

    pub(crate) fn executor(
        &self,
        framework: &FrameworkId,
        executor: &ExecutorId,
    ) -> Option<&Executor> {
        self.frameworks.get(framework)?.executors.get(executor)
    }

    pub(crate) fn executor_mut(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
    ) -> Option<&mut Executor> {
        self.frameworks
            .get_mut(framework)?
            .executors
            .get_mut(executor)
    }

    /// Returns the ID under which the agent was admitted.
    pub fn agent_id(&self) -> Option<AgentId> {
        let id = &self.identity.agent_id;
        (!id.is_empty()).then(|| AgentId::from(id.as_str()))
    }

    /// Returns the time to report, which includes the pauses.
    pub(crate) fn timestamp(&self) -> Millis {
        self.now + self.paused
    }

    /// Returns the time that is `span` from now.
    pub(crate) fn after(&self, span: DurationMs) -> Millis {
        self.now + span
    }
}
