//! The event loop. Each turn takes all pending inputs, steps the leader's state machine, publishes
//! the view and then performs the effects. It never waits for I/O.

mod effects;
mod inputs;
mod leadership;
mod witnesses;

use std::sync::Arc;
use std::time::{Duration, Instant};

use caprock_leader::{Effects, Input, Leader, SessionId, Term, TimerKey};
use caprock_master_state::config::MasterConfig;
use caprock_master_state::machine::RegistryStore;
use caprock_master_state::member::MemberInfo;
use caprock_master_state::published::{Open, Published};
use caprock_model::{DurationMs, Millis};
use caprock_process::pauses;
use caprock_process::supervise;
use caprock_proto::caprock::session;
use caprock_raft_store::Leadership;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::agents::Agents;
use crate::announcements::Announcements;
use crate::handle::{Command, Commands};
use crate::proposer::{Ended, Proposer};
use crate::scheduler_streams::Sessions;
use crate::timers::Timers;

/// The maximum number of inputs of one kind per turn.
const BATCH: usize = 512;
/// How often the sockets are polled for more requests before a turn.
const GATHER_ROUNDS: usize = 3;
/// How often a leader without its lease checks for it.
const LEASE_POLL: Duration = Duration::from_millis(5);
/// How often a follower updates the state that it would lead with.
const STANDBY_INTERVAL: DurationMs = DurationMs(250);

/// The settings of the driver.
#[derive(Debug)]
pub struct DriverSettings {
    /// The loop replaces this whenever the settings of the cluster change.
    pub leader: caprock_leader::Config,
    pub scheduler_event_buffer: usize,
}

/// The leader's state machine, with the streams, timers and proposals that it works with.
pub struct Driver {
    settings: DriverSettings,
    member: MemberInfo,
    store: RegistryStore,
    published: Arc<Published>,
    /// The configuration that the state machine has last been given.
    config: Option<Arc<MasterConfig>>,
    config_changes: watch::Receiver<Arc<MasterConfig>>,

    leader: Leader,
    followed: Leadership,
    term: Option<Term>,
    /// The serial number of the last leadership of this member.
    serial: u64,
    /// Whether this member was elected in the current turn.
    is_new_leader: bool,
    effects: Effects,

    sessions: Sessions,
    agents: Agents,
    /// The member list as sent to agents.
    members: Arc<session::Members>,
    member_addresses: watch::Receiver<Vec<String>>,
    announcements: Announcements,
    timers: Timers,
    standby_at: Millis,
    witnesses: witnesses::Witnesses,
    proposer: Proposer,
    next_request: u64,
    next_session: u64,

    leadership: watch::Receiver<Leadership>,
    commands: mpsc::Receiver<Command>,
    ended: mpsc::UnboundedReceiver<Vec<Ended>>,
    closed: mpsc::UnboundedReceiver<SessionId>,
}

impl std::fmt::Debug for Driver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Driver").finish_non_exhaustive()
    }
}

/// The event that starts a turn.
#[expect(clippy::large_enum_variant, reason = "there is one at a time")]
enum Wakeup {
    Leadership,
    Settings,
    Members,
    Command(Command),
    Ended(Vec<Ended>),
    Closed(SessionId),
    Timer,
    Reannounce,
    Stop,
}

impl Driver {
    pub fn new(
        settings: DriverSettings,
        member: MemberInfo,
        store: RegistryStore,
        published: Arc<Published>,
        Commands(commands): Commands,
    ) -> Self {
        let mut leadership = store.leadership();
        // This member may have been elected already.
        leadership.mark_changed();
        let mut member_addresses = store.member_addresses();
        let addresses = member_addresses.borrow_and_update().clone();
        let (proposer, ended) = Proposer::start(store.clone());
        let (closed_sender, closed) = mpsc::unbounded_channel();
        Self {
            leader: Leader::new(settings.leader.clone()),
            sessions: Sessions::new(settings.scheduler_event_buffer, closed_sender),
            announcements: Announcements::new(settings.leader.agent_ping_timeout),
            config: None,
            config_changes: published.settings.watch(),
            settings,
            member,
            store,
            published,
            followed: Leadership::default(),
            term: None,
            serial: 0,
            is_new_leader: false,
            effects: Effects::new(),
            agents: Agents::default(),
            members: Arc::new(session::Members { addresses }),
            member_addresses,
            timers: Timers::default(),
            standby_at: Millis::default(),
            witnesses: witnesses::Witnesses::default(),
            proposer,
            next_request: 1,
            next_session: 1,
            leadership,
            commands,
            ended,
            closed,
        }
    }

    /// Starts the loop, which runs until the handle is dropped or the store stops.
    pub fn spawn(self) -> JoinHandle<()> {
        tokio::spawn(supervise::essential("event loop", self.run()))
    }

    async fn run(mut self) {
        while self.followed != Leadership::Stopped {
            let wakeup = self.wait().await;
            if matches!(wakeup, Wakeup::Stop) {
                break;
            }
            if matches!(wakeup, Wakeup::Command(_)) {
                gather_commands().await;
            }
            if self.term.is_some() {
                self.hold_without_lease().await;
            }
            self.turn(wakeup);
        }
        self.follow_leadership(&Leadership::default());
        self.finish_turn();
    }

    async fn wait(&mut self) -> Wakeup {
        let now = pauses::running();
        let timer = self
            .term
            .map_or(Some(self.standby_at), |_| self.timers.next_at());
        let timer = timer.map(|at| until(now, at));
        let announce = self.announcements.at.map(|at| until(now, at));
        let announces = announce.is_some() && self.term.is_none() && self.agents.len() > 0;
        tokio::select! {
            biased;
            changed = self.leadership.changed() => match changed {
                Ok(()) => Wakeup::Leadership,
                Err(_) => Wakeup::Stop,
            },
            Ok(()) = self.config_changes.changed() => Wakeup::Settings,
            Ok(()) = self.member_addresses.changed() => Wakeup::Members,
            Some(ended) = self.ended.recv() => Wakeup::Ended(ended),
            Some(session) = self.closed.recv() => Wakeup::Closed(session),
            () = sleep(timer.unwrap_or_default()), if timer.is_some() => Wakeup::Timer,
            command = self.commands.recv() => command.map_or(Wakeup::Stop, Wakeup::Command),
            () = sleep(announce.unwrap_or_default()), if announces => Wakeup::Reannounce,
        }
    }

    /// Waits until this leader regains its lease or loses leadership. Without the lease another
    /// member may be the leader, so this one must not answer requests.
    async fn hold_without_lease(&mut self) {
        while !self.store.has_quorum_lease() {
            let own = self.leadership.borrow().own();
            if own.map(|it| it.serial) != self.term.map(|_| self.serial) {
                return;
            }
            tokio::time::sleep(LEASE_POLL).await;
        }
    }

    fn turn(&mut self, wakeup: Wakeup) {
        // This comes first, so that a deposed leader handles nothing that is still queued.
        let leadership = self.leadership.borrow_and_update().clone();
        self.follow_settings();
        if leadership != self.followed {
            self.follow_leadership(&leadership);
            self.followed = leadership;
        }
        match wakeup {
            Wakeup::Command(command) => self.take_command(command),
            Wakeup::Ended(ended) => self.take_ended(ended),
            Wakeup::Closed(session) => self.take_closed(session),
            Wakeup::Members => self.members_changed(),
            Wakeup::Reannounce if self.term.is_none() => self.announce_leader(),
            Wakeup::Reannounce
            | Wakeup::Leadership
            | Wakeup::Settings
            | Wakeup::Timer
            | Wakeup::Stop => {}
        }
        self.take_waiting();
        self.finish_turn();
    }

    /// Gives the state machine the settings that are in effect, if they have changed.
    fn follow_settings(&mut self) {
        let config = self.published.config();
        if (self.config.as_ref()).is_some_and(|it| Arc::ptr_eq(it, &config)) {
            return;
        }
        match config.leader_config() {
            Ok(leader) => {
                self.settings.leader = leader.clone();
                self.step(Input::Configured(Box::new(leader)));
            }
            Err(error) => tracing::error!(
                error = format!("{error:#}"),
                "cannot apply the settings of the leader; keeping the previous ones"
            ),
        }
        self.config = Some(config);
    }

    fn take_waiting(&mut self) {
        for _ in 0..BATCH {
            let Ok(ended) = self.ended.try_recv() else {
                break;
            };
            self.take_ended(ended);
        }
        for _ in 0..BATCH {
            let Ok(session) = self.closed.try_recv() else {
                break;
            };
            self.take_closed(session);
        }
        let now = pauses::running();
        while let Some(key) = self.timers.pop_due(now) {
            self.step(Input::Timer(key));
        }
        for _ in 0..BATCH {
            let Ok(command) = self.commands.try_recv() else {
                break;
            };
            self.take_command(command);
        }
    }

    /// Publishes the view before it carries out the effects, so that a client that has seen an
    /// effect also finds its cause in the view.
    fn finish_turn(&mut self) {
        if self.term.is_some() {
            let now = self.read_clock();
            let registry = self.published.registry();
            self.leader.flush(&registry, now, &mut self.effects);
            self.published.set_view(self.leader.view());
        } else if pauses::running() >= self.standby_at {
            self.leader.stand_by(&self.published.registry());
            self.standby_at = pauses::running() + STANDBY_INTERVAL;
            self.ask_witnesses();
        }
        // Closing a stream that is too slow produces new effects, which must be performed too.
        while !self.effects.is_empty() {
            for effect in std::mem::take(&mut self.effects) {
                self.carry_out(effect);
            }
        }
        self.is_new_leader = false;
        self.proposer.flush();
        self.published.set_open(Open {
            scheduler_streams: self.sessions.len(),
            agent_streams: self.agents.len(),
            timers: self.timers.len(),
        });
    }

    /// Reads the running time for a step of the state machine.
    fn read_clock(&mut self) -> Millis {
        let reading = pauses::read();
        self.leader.set_paused(reading.paused);
        reading.running()
    }

    fn step(&mut self, input: Input) {
        let now = self.read_clock();
        let registry = self.published.registry();
        let allocates = matches!(
            input,
            Input::Timer(TimerKey::Allocate | TimerKey::AllocateAll)
        );
        let begun = allocates.then(Instant::now);
        self.leader.take(&registry, now, input, &mut self.effects);
        if let Some(begun) = begun {
            let timings = &self.published.timings;
            timings.allocation_run.record(begun.elapsed());
            let waited = self.leader.take_allocation_wait();
            if let Some(waited) = waited.and_then(|waited| u64::try_from(waited.0).ok()) {
                let waited = Duration::from_millis(waited);
                timings.allocation_run_latency.record(waited);
            }
        }
    }
}

/// Lets the requests that have already arrived queue their commands, so that they share a turn.
/// Tokio would otherwise run the driver directly after each of them.
async fn gather_commands() {
    for _ in 0..GATHER_ROUNDS {
        tokio::task::yield_now().await;
    }
}

/// Sleeps, or only yields for a zero duration, which Tokio would round up to a millisecond.
async fn sleep(span: Duration) {
    if span.is_zero() {
        tokio::task::yield_now().await;
    } else {
        tokio::time::sleep(span).await;
    }
}

fn until(now: Millis, at: Millis) -> Duration {
    Duration::from_millis(u64::try_from(at.0.saturating_sub(now.0)).unwrap_or(0))
}
