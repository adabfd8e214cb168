//! The scheduler on the SDK, for the end-to-end tests and the benchmarks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use caprock_client::{ClientError, EventStream, Masters, Scheduler};
use caprock_model::task::is_terminal;
use caprock_proto::mesos::v1::framework_info::{Capability, capability};
use caprock_proto::mesos::v1::scheduler::{Call, Event, event};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{
    CommandInfo, FrameworkId, FrameworkInfo, Offer, OfferId, Resource, TaskInfo, TaskState,
    TaskStatus, value,
};

use crate::scheduler::{
    accept, acknowledge, launch, reconcile, subscribe, subscribe_despite, subscribe_once,
};
use crate::wait::WAIT_TIMEOUT;

/// The CPUs of a [`command_task`].
pub const CPUS: f64 = 0.1;
/// The memory of a [`command_task`], in MB.
pub const MEM: f64 = 32.0;
/// How long the stream must be silent before a framework assumes that it has read all events.
const SILENCE: Duration = Duration::from_millis(10);

/// How a framework treats failures and acknowledgements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// It resubscribes after a failover, and launches a task again if its offer was rescinded, as a
    /// real framework does.
    Resilient,
    /// It fails if its stream breaks or an acknowledgement is rejected.
    Strict,
    /// It resubscribes despite any error, acknowledges in the background and keeps no statuses, so
    /// that it does not limit a measurement.
    Measuring,
    /// It fails if its stream breaks, and leaves all offers and updates to the caller. It sends no
    /// call while it waits for an event, so [`Framework::next`] may be cancelled and repeated.
    Passive,
}

impl Mode {
    fn resubscribes(self) -> bool {
        matches!(self, Self::Resilient | Self::Measuring)
    }
}

/// A task that the framework has launched, and whose first status it has not received yet.
#[derive(Debug)]
struct Launch {
    task: TaskInfo,
    offer: Offer,
    is_rescinded: bool,
}

impl Launch {
    /// Returns whether the task can be launched unchanged on another offer.
    fn fits(&self, offer: &Offer) -> bool {
        let has = |name| scalar(&offer.resources, name) >= scalar(&self.task.resources, name);
        offer.agent_id == self.offer.agent_id
            && offer.allocation_info == self.offer.allocation_info
            && has("cpus")
            && has("mem")
    }
}

/// A scheduler whose events the caller consumes one at a time. Unless it is passive, it
/// acknowledges every update.
#[derive(Debug)]
pub struct Framework {
    scheduler: Arc<Scheduler>,
    mode: Mode,
    failures: Arc<AtomicUsize>,
    stream: Option<EventStream<Event>>,
    /// What was read from the stream ahead of the caller. [`Framework::next`] returns it first.
    unread: VecDeque<Result<Option<Event>, ClientError>>,
    /// Offers that have been neither used nor rescinded.
    pub offers: Vec<Offer>,
    /// All statuses of each task, in order.
    pub statuses: BTreeMap<String, Vec<TaskStatus>>,
    /// Tasks that were launched a second time because the response to the first call was lost.
    sent_again: BTreeSet<String>,
    launches: BTreeMap<String, Launch>,
    /// Launches that were dropped because their offer was rescinded, and that await another one.
    dropped: Vec<Launch>,
}

impl Framework {
    /// Subscribes a partition-aware framework with a long failover timeout.
    pub async fn subscribe(masters: Masters, name: &str) -> Result<Self> {
        Self::subscribe_as(masters, info(name)).await
    }

    /// Subscribes a framework with a custom `FrameworkInfo`.
    pub async fn subscribe_as(masters: Masters, info: FrameworkInfo) -> Result<Self> {
        Self::subscribe_with(Scheduler::new(masters, info)).await
    }

    /// Subscribes with a scheduler that the test has configured, for example with a password.
    pub async fn subscribe_with(scheduler: Scheduler) -> Result<Self> {
        Self::subscribe_in(Mode::Resilient, scheduler).await
    }

    /// Subscribes in the given mode.
    pub async fn subscribe_in(mode: Mode, scheduler: Scheduler) -> Result<Self> {
        let mut framework = Framework {
            scheduler: Arc::new(scheduler),
            mode,
            failures: Arc::default(),
            stream: None,
            unread: VecDeque::new(),
            offers: Vec::new(),
            statuses: BTreeMap::new(),
            sent_again: BTreeSet::new(),
            launches: BTreeMap::new(),
            dropped: Vec::new(),
        };
        framework.connect().await?;
        Ok(framework)
    }

    /// Returns the framework's id.
    pub fn id(&self) -> FrameworkId {
        self.scheduler
            .framework_id()
            .cloned()
            .expect("a subscribed framework has an id")
    }

    /// Returns the scheduler, for calls that have no helper here.
    pub fn scheduler(&self) -> &Scheduler {
        &self.scheduler
    }

    /// Returns how many streams broke and how many calls in the background failed, in total.
    pub fn failures(&self) -> usize {
        self.failures.load(Ordering::Relaxed)
    }

    /// Opens the stream (again) and waits for SUBSCRIBED.
    pub async fn connect(&mut self) -> Result<()> {
        let scheduler = Arc::make_mut(&mut self.scheduler);
        self.stream = Some(match self.mode {
            Mode::Strict | Mode::Passive => subscribe_once(scheduler).await?,
            Mode::Resilient => subscribe(scheduler).await?,
            Mode::Measuring => subscribe_despite(scheduler, |_| true).await?,
        });
        self.unread.clear();
        self.offers.clear();
        Ok(())
    }

    /// Closes the stream, as a scheduler that dies would.
    pub fn disconnect(&mut self) {
        self.stream = None;
    }

    /// Returns the next event, and resubscribes if the stream has broken and the mode allows it.
    pub async fn next(&mut self) -> Result<Event> {
        let deadline = tokio::time::Instant::now() + WAIT_TIMEOUT;
        loop {
            let Some(stream) = &mut self.stream else {
                self.connect().await?;
                continue;
            };
            let next = match self.unread.pop_front() {
                Some(next) => next,
                None => tokio::time::timeout_at(deadline, stream.next())
                    .await
                    .context("no event in time")?,
            };
            match next {
                Ok(Some(event)) => {
                    self.take(&event).await?;
                    if !self.dropped.is_empty() {
                        // This future is large, and every wait for an event would contain it.
                        Box::pin(self.launch_dropped()).await?;
                    }
                    return Ok(event);
                }
                Ok(None) | Err(ClientError::Broken { .. }) if self.mode.resubscribes() => {
                    self.failures.fetch_add(1, Ordering::Relaxed);
                    self.stream = None;
                }
                Ok(None) => bail!("the stream ended"),
                Err(e) => return Err(e.into()),
            }
        }
    }

    async fn take(&mut self, event: &Event) -> Result<()> {
        match event.r#type() {
            event::Type::Subscribed if !self.mode.resubscribes() => bail!("a second SUBSCRIBED"),
            event::Type::Error => bail!("ERROR: {:?}", event.error),
            _ if self.mode == Mode::Passive => {}
            event::Type::Offers => {
                self.offers
                    .extend(event.offers.clone().unwrap_or_default().offers);
            }
            event::Type::Rescind => {
                self.offers.retain(|offer| !rescinds(event, &offer.id));
                for launch in self.launches.values_mut() {
                    launch.is_rescinded |= rescinds(event, &launch.offer.id);
                }
            }
            event::Type::Update => {
                let update = event.update.as_ref().context("UPDATE without update")?;
                if self.mode != Mode::Measuring {
                    self.acknowledge(update.status.clone()).await?;
                } else if let Some(call) = acknowledge(&update.status) {
                    self.call_in_background(call);
                }
            }
            _ => {}
        }
        Ok(())
    }

    async fn acknowledge(&mut self, status: TaskStatus) -> Result<()> {
        match self.scheduler.acknowledge(&status).await {
            // The agent sends the update again.
            Err(e) if is_lost(&e) && self.mode == Mode::Resilient => {}
            result => result.context("ACKNOWLEDGE")?,
        }
        let id = status.task_id.value.clone();
        // Any other rejected offer is a result, which the test must see.
        if let Some(launch) = self.launches.remove(&id)
            && launch.is_rescinded
            && status.reason() == Reason::InvalidOffers
        {
            self.dropped.push(launch);
            return Ok(());
        }
        let is_there = status.message().starts_with("Task has duplicate ID");
        if !(is_there && self.sent_again.contains(&id)) {
            self.statuses.entry(id).or_default().push(status);
        }
        Ok(())
    }

    /// Waits for an offer with at least this many CPUs.
    pub async fn offer(&mut self, cpus: f64) -> Result<Offer> {
        self.offer_with(cpus, 0.0).await
    }

    async fn offer_with(&mut self, cpus: f64, mem: f64) -> Result<Offer> {
        let deadline = tokio::time::Instant::now() + WAIT_TIMEOUT;
        loop {
            let has = |o: &Offer, name, amount| scalar(&o.resources, name) >= amount;
            let fits = |o: &Offer| has(o, "cpus", cpus) && has(o, "mem", mem);
            if let Some(place) = self.offers.iter().position(fits) {
                let offer = self.offers.remove(place);
                if self.has_unread_rescind(&offer.id).await {
                    continue;
                }
                return Ok(offer);
            }
            tokio::time::timeout_at(deadline, self.next())
                .await
                .context("no offer in time")??;
        }
    }

    /// Returns whether an offer was rescinded while the caller read no events. The caller still
    /// receives every event, and no update is acknowledged early.
    async fn has_unread_rescind(&mut self, offer: &OfferId) -> bool {
        while self.mode == Mode::Resilient
            && let Some(stream) = &mut self.stream
            && matches!(self.unread.back(), None | Some(Ok(Some(_))))
            && let Ok(next) = tokio::time::timeout(SILENCE, stream.next()).await
        {
            self.unread.push_back(next);
        }
        let mut events = self.unread.iter().flatten().flatten();
        events.any(|event| rescinds(event, offer))
    }

    /// Waits until the outstanding offers total at least this many CPUs, and returns the total.
    pub async fn offered(&mut self, cpus: f64) -> Result<f64> {
        let deadline = tokio::time::Instant::now() + WAIT_TIMEOUT;
        loop {
            let sum: f64 = self
                .offers
                .iter()
                .map(|o| scalar(&o.resources, "cpus"))
                .sum();
            // Scalars have three decimal places, but their floating-point sum may have more.
            let sum = (sum * 1000.0).round() / 1000.0;
            if sum >= cpus {
                return Ok(sum);
            }
            tokio::time::timeout_at(deadline, self.next())
                .await
                .with_context(|| format!("only {sum} CPUs are offered"))??;
        }
    }

    /// Launches a shell command on the next suitable offer. If the leader changes during the
    /// launch, it retries on the next offer with the same task ID.
    pub async fn launch(&mut self, task_id: &str, command: &str) -> Result<TaskInfo> {
        let make = |offer: &Offer| command_task(task_id, command, offer);
        self.launch_made(make).await
    }

    /// Launches like `launch`, but with a task that `make` builds for the offer.
    pub async fn launch_made(&mut self, make: impl Fn(&Offer) -> TaskInfo) -> Result<TaskInfo> {
        loop {
            let offer = self.offer_with(CPUS, MEM).await?;
            let task = make(&offer);
            if self.try_launch(offer, &task).await? {
                return Ok(task);
            }
        }
    }

    /// Launches a task once. Returns false if the leader was lost.
    async fn try_launch(&mut self, offer: Offer, task: &TaskInfo) -> Result<bool> {
        let id = task.task_id.value.clone();
        match self.accept(&offer, vec![task.clone()]).await {
            Ok(()) if self.mode == Mode::Resilient => {
                let launch = Launch {
                    task: task.clone(),
                    offer,
                    is_rescinded: false,
                };
                self.launches.insert(id, launch);
                Ok(true)
            }
            Ok(()) => Ok(true),
            Err(e) if is_lost(&e) => {
                // The task may be in the log anyway, in which case the second launch is rejected.
                self.sent_again.insert(id);
                self.stream = None;
                Ok(false)
            }
            Err(e) => Err(e.into()),
        }
    }

    /// Launches each dropped task again, if an offer can replace its rescinded one.
    async fn launch_dropped(&mut self) -> Result<()> {
        for launch in std::mem::take(&mut self.dropped) {
            let place = self.offers.iter().position(|offer| launch.fits(offer));
            let offer = place.map(|place| self.offers.remove(place));
            let is_launched = match offer {
                Some(offer) => self.try_launch(offer, &launch.task).await?,
                None => false,
            };
            if !is_launched {
                self.dropped.push(launch);
            }
        }
        Ok(())
    }

    /// Sends an idempotent call, and repeats it to the next leader if the current one is lost.
    pub async fn call(&mut self, call: &Call) -> Result<()> {
        let deadline = tokio::time::Instant::now() + WAIT_TIMEOUT;
        loop {
            match self.scheduler.call(call.clone()).await {
                Err(e) if is_lost(&e) && tokio::time::Instant::now() < deadline => {
                    self.connect().await?;
                }
                result => return Ok(result?),
            }
        }
    }

    /// Sends a call once, without waiting. An error counts in [`Framework::failures`].
    pub fn call_in_background(&self, call: Call) {
        let (scheduler, failures) = (Arc::clone(&self.scheduler), Arc::downgrade(&self.failures));
        tokio::spawn(async move {
            // The calls in flight at the end of a measurement fail because the cluster stops.
            if let Err(error) = scheduler.call(call).await
                && let Some(failures) = failures.upgrade()
            {
                failures.fetch_add(1, Ordering::Relaxed);
                eprintln!("a call failed: {error}");
            }
        });
    }

    /// Sends an ACCEPT with one LAUNCH.
    pub async fn accept(&self, offer: &Offer, tasks: Vec<TaskInfo>) -> Result<(), ClientError> {
        self.scheduler
            .call(accept(offer, vec![launch(tasks)]))
            .await
    }

    /// Waits until a task has been reported in this state.
    pub async fn wait_for(&mut self, task_id: &str, state: TaskState) -> Result<TaskStatus> {
        let deadline = tokio::time::Instant::now() + WAIT_TIMEOUT;
        loop {
            let of_task = self
                .statuses
                .get(task_id)
                .map(Vec::as_slice)
                .unwrap_or_default();
            if let Some(status) = of_task.iter().find(|s| s.state() == state) {
                return Ok(status.clone());
            }
            if let Some(end) = of_task.iter().find(|s| is_terminal(s.state())) {
                bail!("{task_id} ended as {:?}: {}", end.state(), end.message());
            }
            tokio::time::timeout_at(deadline, self.next())
                .await
                .with_context(|| format!("{task_id} is not {state:?} in time"))??;
        }
    }

    /// Asks for the state of one task and waits for the master's answer.
    pub async fn reconcile(&mut self, task_id: &str) -> Result<TaskStatus> {
        let seen = self.statuses.get(task_id).map_or(0, Vec::len);
        let call = reconcile(&[task_id]);
        let deadline = tokio::time::Instant::now() + WAIT_TIMEOUT;
        let mut ask = true;
        loop {
            if ask {
                self.call(&call).await?;
            }
            let new = self
                .statuses
                .get(task_id)
                .map(Vec::as_slice)
                .unwrap_or_default();
            let answer = new.iter().skip(seen).find(|s| s.uuid.is_none());
            if let Some(status) = answer {
                return Ok(status.clone());
            }
            let event = tokio::time::timeout_at(deadline, self.next())
                .await
                .context("no answer")??;
            // A heartbeat may come from a new leader, which has not received the request.
            ask = event.r#type() == event::Type::Heartbeat;
        }
    }

    /// Returns the states that a task went through, without repetitions.
    pub fn states(&self, task_id: &str) -> Vec<TaskState> {
        let mut states: Vec<TaskState> = self
            .statuses
            .get(task_id)
            .into_iter()
            .flatten()
            .map(TaskStatus::state)
            .collect();
        states.dedup();
        states
    }
}

fn rescinds(event: &Event, offer: &OfferId) -> bool {
    event
        .rescind
        .as_ref()
        .is_some_and(|it| it.offer_id == *offer)
}

/// Returns whether the leader that served the stream is gone.
fn is_lost(error: &ClientError) -> bool {
    error.is_retryable() || error.is_stream_lost()
}

/// Calls [`info_of`] for the current user and the role `test`.
pub fn info(name: &str) -> FrameworkInfo {
    info_of(name, &own_user(), "test")
}

/// Builds the `FrameworkInfo` of a partition-aware framework with a long failover timeout.
pub fn info_of(name: &str, user: &str, role: &str) -> FrameworkInfo {
    let kinds = [
        capability::Type::MultiRole,
        capability::Type::PartitionAware,
        capability::Type::ReservationRefinement,
    ];
    FrameworkInfo {
        user: user.to_owned(),
        name: name.to_owned(),
        roles: vec![role.to_owned()],
        failover_timeout: Some(3600.0),
        checkpoint: Some(true),
        capabilities: kinds
            .map(|k| Capability {
                r#type: Some(k as i32),
            })
            .to_vec(),
        ..Default::default()
    }
}

/// Builds a small task on the offer's agent.
pub fn command_task(task_id: &str, command: &str, offer: &Offer) -> TaskInfo {
    let role = offer.allocation_info.clone();
    let resource = |name: &str, value: f64| Resource {
        name: name.to_owned(),
        r#type: value::Type::Scalar as i32,
        scalar: Some(value::Scalar { value }),
        allocation_info: role
            .clone()
            .map(|r| caprock_proto::mesos::v1::resource::AllocationInfo { role: r.role }),
        ..Default::default()
    };
    TaskInfo {
        name: task_id.to_owned(),
        task_id: task_id.into(),
        agent_id: offer.agent_id.clone(),
        resources: vec![resource("cpus", CPUS), resource("mem", MEM)],
        command: Some(CommandInfo {
            value: Some(command.to_owned()),
            ..Default::default()
        }),
        ..Default::default()
    }
}

/// Returns the sum of the scalar resources with this name.
pub fn scalar(resources: &[Resource], name: &str) -> f64 {
    let of_name = resources.iter().filter(|r| r.name == name);
    of_name
        .filter_map(|r| r.scalar.as_ref())
        .map(|s| s.value)
        .sum()
}

/// Returns the user who runs the tests. An agent without root can start only that user's tasks.
fn own_user() -> String {
    // Containers often do not set USER.
    let id = std::process::Command::new("id").arg("-un").output();
    let id = id.expect("id can be started");
    assert!(id.status.success(), "the tests need a user with a name");
    String::from_utf8_lossy(&id.stdout).trim().to_owned()
}
