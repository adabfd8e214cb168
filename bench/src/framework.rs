//! The workload of one framework. It keeps its share of the long-running tasks running, launches
//! short tasks continuously, and records every effect of a failover that a scheduler can observe.

mod audit;
mod calls;
mod updates;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use caprock_client::{Masters, Scheduler};
use caprock_local_cluster::framework::{Framework, Mode, info_of};
use caprock_proto::mesos::v1::scheduler::{Event, event};
use caprock_proto::mesos::v1::{Offer, TaskState};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::MissedTickBehavior;

use crate::task;
use crate::world::{World, count};
use audit::{Audit, Probe};
use calls::{Caller, Outcome};

/// The maximum number of offers held for future launches. Further ones are declined.
const OFFERS_HELD: usize = 100;
/// The filter duration for unwanted offers.
const REFUSAL: Duration = Duration::from_secs(10);
const IDLE_REFUSAL: Duration = Duration::from_secs(3_600);
/// The maximum number of long-running tasks per ACCEPT, so that they spread over the agents.
const BATCH_MAX: usize = 10;
const TICK: Duration = Duration::from_millis(100);
/// A stream without a heartbeat for this long counts as broken.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const RESUBSCRIBE_PAUSE: Duration = Duration::from_millis(200);

/// An instruction from the run to a framework.
#[derive(Debug)]
pub enum Order {
    /// Launch a task, because the leader has just failed.
    Launch,
    /// Reconcile a sample of tasks until the answers are correct.
    Probe,
    /// Reconcile all tasks and check the answers.
    Audit(oneshot::Sender<AuditResult>),
    /// Stop launching tasks.
    StopLaunching,
}

/// The findings of an audit, apart from those recorded in the ledger.
#[derive(Debug, Clone, Copy, Default)]
pub struct AuditResult {
    /// Short tasks that have not ended.
    pub short_open: usize,
    /// Tasks that were accepted and that no agent has started yet.
    pub not_started: usize,
}

/// One framework's share of the load.
#[derive(Debug, Clone)]
pub struct Plan {
    pub number: usize,
    /// The number of frameworks in the run.
    pub frameworks: usize,
    pub role: String,
    pub steady: usize,
    pub launches_per_second: f64,
    pub load_task: Duration,
    pub rests: bool,
    pub timeout: Duration,
}

/// A handle to a running framework.
#[derive(Debug)]
pub struct Handle {
    pub orders: mpsc::UnboundedSender<Order>,
    task: JoinHandle<()>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        // Abort immediately, so that the framework does not see the gateways stop at the end of the
        // run.
        self.task.abort();
    }
}

#[derive(Debug)]
struct Task {
    steady: bool,
    /// The time at which it was launched.
    sent: Instant,
    /// Whether the master responded to its launch with 202.
    accepted: bool,
    state: TaskState,
}

struct Workload {
    plan: Plan,
    world: Arc<World>,
    framework: Framework,
    caller: Caller,
    offers: VecDeque<Offer>,
    tasks: HashMap<String, Task>,
    /// The number of long-running tasks.
    steady: usize,
    sequence: u64,
    has_stopped_launching: bool,
    /// Whether the framework has declined offers with long filters since it last revived.
    has_refused: bool,
    /// The number of short tasks that are due to be launched.
    due: f64,
    probe: Option<Probe>,
    audit: Option<Audit>,
}

/// Subscribes and begins to launch.
///
/// # Errors
/// Fails if the first subscription fails.
pub async fn start(gateway: &str, plan: Plan, world: Arc<World>) -> Result<Handle> {
    let masters: Masters = gateway.parse()?;
    let info = info_of(&format!("bench-{}", plan.number), "root", &plan.role);
    let framework = Framework::subscribe_in(Mode::Passive, Scheduler::new(masters, info)).await?;
    let (orders, received) = mpsc::unbounded_channel();
    let (outcomes, done) = mpsc::unbounded_channel();
    let workload = Workload {
        caller: Caller::new(
            framework.scheduler().clone(),
            outcomes,
            Arc::clone(&world),
            plan.frameworks,
        ),
        plan,
        world,
        framework,
        offers: VecDeque::new(),
        tasks: HashMap::new(),
        steady: 0,
        sequence: 0,
        has_stopped_launching: false,
        has_refused: false,
        due: 0.0,
        probe: None,
        audit: None,
    };
    let task = tokio::spawn(workload.run(received, done));
    Ok(Handle { orders, task })
}

impl Workload {
    async fn run(
        mut self,
        mut orders: mpsc::UnboundedReceiver<Order>,
        mut outcomes: mpsc::UnboundedReceiver<Outcome>,
    ) {
        let mut tick = tokio::time::interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut heard = Instant::now();
        loop {
            tokio::select! {
                event = self.framework.next() => {
                    heard = Instant::now();
                    match event {
                        Ok(event) => self.event(event),
                        Err(why) => self.subscribe_again(&why.to_string()).await,
                    }
                }
                order = orders.recv() => match order {
                    Some(order) => self.order(order),
                    None => return,
                },
                Some(outcome) = outcomes.recv() => self.outcome(outcome),
                _ = tick.tick() => {
                    self.tick();
                    if heard.elapsed() > SILENCE_MAX {
                        self.subscribe_again("no heartbeat received").await;
                        heard = Instant::now();
                    }
                }
            }
        }
    }

    /// Resubscribes, which counts as a failure that the scheduler has noticed.
    async fn subscribe_again(&mut self, why: &str) {
        let number = self.plan.number;
        count(&self.world.counts.streams_broken);
        self.world
            .note(format!("the stream of framework {number} broke: {why}"));
        self.offers.clear();
        loop {
            match self.framework.connect().await {
                Ok(()) => return self.caller.use_stream_of(self.framework.scheduler()),
                Err(error) => self
                    .world
                    .note(format!("framework {number} cannot resubscribe: {error:#}")),
            }
            tokio::time::sleep(RESUBSCRIBE_PAUSE).await;
        }
    }

    fn event(&mut self, event: Event) {
        match event.r#type() {
            event::Type::Offers => {
                self.take_offers(event.offers.unwrap_or_default().offers);
            }
            event::Type::Rescind => {
                let id = event.rescind.map(|rescind| rescind.offer_id);
                let is_it = |offer: &Offer| Some(&offer.id) == id.as_ref();
                let place = self.offers.iter().position(is_it);
                // After a failover, the gateway delays the agent's next offer until this answer.
                if let Some(offer) = place.and_then(|it| self.offers.swap_remove_front(it)) {
                    self.caller.decline(vec![offer.id], Duration::ZERO);
                }
            }
            event::Type::Update => {
                if let Some(update) = event.update {
                    self.update(&update.status);
                }
            }
            event::Type::Failure => {
                let agent = event.failure.and_then(|failure| failure.agent_id);
                let agent = agent.map_or_else(String::new, |id| id.value);
                self.world
                    .note(format!("agent {agent} was reported as lost"));
            }
            _ => {}
        }
    }

    fn take_offers(&mut self, offers: Vec<Offer>) {
        let mut unwanted = Vec::new();
        // Keep offers that will soon be needed, or the filter duration would limit how fast a large
        // cluster fills.
        let needed = self.plan.steady.saturating_sub(self.steady) / BATCH_MAX;
        for offer in offers {
            let (id, agent) = (&offer.id.value, &offer.agent_id.value);
            self.world.watch.offer(self.plan.number, id, agent);
            if self.offers.len() < OFFERS_HELD + needed && task::room(&offer) > 0 {
                self.offers.push_back(offer);
            } else {
                unwanted.push(offer.id);
            }
        }
        self.launch();
        if !unwanted.is_empty() {
            let rests = self.plan.rests;
            self.has_refused |= rests;
            self.caller
                .decline(unwanted, if rests { IDLE_REFUSAL } else { REFUSAL });
        }
    }

    fn tick(&mut self) {
        if !self.has_stopped_launching {
            let most = (self.plan.launches_per_second / 2.0).max(2.0);
            let new = self.plan.launches_per_second * TICK.as_secs_f64();
            self.due = (self.due + new).min(most);
        }
        self.launch();
        // The held offers had less capacity than expected.
        let lacks_offers = self.offers.is_empty() && self.steady < self.plan.steady;
        if lacks_offers && std::mem::take(&mut self.has_refused) {
            self.caller.revive();
        }
        self.ask_again();
    }

    /// Uses the held offers to launch the tasks that are due.
    fn launch(&mut self) {
        while !self.has_stopped_launching {
            let steady = self.plan.steady.saturating_sub(self.steady);
            if (steady == 0 && self.due < 1.0) || (steady > 0 && self.caller.is_behind()) {
                return;
            }
            let Some(offer) = self.offers.pop_front() else {
                return;
            };
            let room = task::room(&offer);
            let steady = steady.min(BATCH_MAX).min(room);
            let short = self.due >= 1.0 && room > steady;
            let mut ids: Vec<String> = (0..steady).map(|_| self.new_task(true)).collect();
            if short {
                self.due -= 1.0;
                ids.push(self.new_task(false));
            }
            let tasks = ids.iter().map(|id| {
                let runs = self.tasks.get(id).filter(|task| !task.steady);
                let runs = runs.map(|_| self.plan.load_task);
                task::task(id, &task::command(runs), &offer)
            });
            let tasks = tasks.collect();
            self.caller.accept(&offer, tasks, ids);
        }
    }

    fn new_task(&mut self, steady: bool) -> String {
        self.sequence += 1;
        self.steady += usize::from(steady);
        let id = format!("{}-{}", self.plan.number, self.sequence);
        let task = Task {
            steady,
            sent: Instant::now(),
            accepted: false,
            state: TaskState::TaskStaging,
        };
        self.tasks.insert(id.clone(), task);
        id
    }

    /// Handles the response to an ACCEPT.
    fn outcome(&mut self, outcome: Outcome) {
        if !outcome.accepted {
            // The call may have been carried out. Tasks that turn out to be unknown are replaced.
            self.caller.reconcile(outcome.tasks.iter());
        }
        for id in outcome.tasks {
            // A task that has already finished was also accepted.
            if outcome.accepted {
                count(&self.world.counts.accepted);
            }
            if let Some(task) = self.tasks.get_mut(&id) {
                task.accepted = outcome.accepted;
            }
        }
        if outcome.accepted && self.steady < self.plan.steady {
            self.launch();
        }
    }

    fn order(&mut self, order: Order) {
        match order {
            Order::Launch => {
                self.due = self.due.max(1.0);
                self.launch();
            }
            Order::Probe => self.begin_probe(),
            Order::Audit(reply) => self.begin_audit(reply),
            Order::StopLaunching => self.has_stopped_launching = true,
        }
    }

    fn forget(&mut self, id: &str) {
        if let Some(task) = self.tasks.remove(id) {
            self.steady -= usize::from(task.steady);
        }
    }
}
