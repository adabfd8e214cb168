//! The leader's state machine. It consumes scheduler calls and agent messages, and produces log
//! proposals, events and orders. It is synchronous and deterministic, and has no socket, disk or
//! clock. It never writes to the registry: it proposes an entry and continues once the entry is
//! applied.
//!
//! ```text
//!   Subscribe, Call ──►┌──────────────────────────────┐──► Propose ──► the log ─┐
//!   AgentMessage ─────►│ Leader::step(registry, now,  │──► Event, Reply, Close  │
//!   Timer ────────────►│              input, effects) │──► ToAgent, Wake        │
//!   Applied ──────────►└──────────────────────────────┘                         │
//!      ▲                      ▲ reads                                           │
//!      └──────────────── the registry ◄──────── applied on every member ◄───────┘
//! ```
//!
//! Reading order: [`Input`] and [`Effect`] are the interface to the I/O shell. `state` holds the
//! leader's in-memory state, `context` is passed to every handler, and `proposals` routes each
//! `Applied` input to its continuation. The rest is organised by subject:
//!
//! | Module | Responsibility |
//! |---|---|
//! | `limits` | size limits, the quota of the state, and the queue towards the log |
//! | `bulk` | the pace of large launches, which small entries may pass |
//! | `agents` | attaching (Mesos: registration), draining, liveness and removal of agents |
//! | `frameworks` | subscription, disconnection, update, suppression and removal of frameworks |
//! | `offers` | making, declining, rescinding and accepting (`offers/accept`) offers |
//! | `tasks` | kills, reconciliation, status updates, acknowledgements and executors |
//! | `operations` | reservations and volumes: orders to agents, status and reconciliation |
//! | `allocate` | scheduling of allocation runs, the allocator's view and quota accounting |
//! | `claims` | the supply that the job runner sees, its claims, and its turns on agents |
//! | `operator` | the operator API calls that modify state |
//! | `standby` | the state that a follower keeps ready for its election |
//! | `configure` | changes of the settings during a term |
//! | `migration` | imports from a Mesos cluster, and the wait for its agents |
//!
//! `call` validates a scheduler call and dispatches it. Modules that need only part of the state
//! have a handler, such as `TaskHandler`, that borrows just those fields. All orders to agents are
//! sent through `orders`.

mod agents;
mod allocate;
mod bulk;
mod call;
mod claims;
pub mod config;
mod configure;
mod context;
mod effect;
mod elected;
mod event;
mod faults;
mod frameworks;
mod ids;
mod input;
mod invariants;
mod limits;
mod log_age;
mod metrics;
mod migration;
mod offers;
mod operations;
mod operator;
mod orders;
mod proposals;
mod shared_order;
mod standby;
mod state;
mod sweep;
mod tasks;

use caprock_leader_api::view;
use caprock_model::{DurationMs, Millis};
use caprock_proto::caprock::session::from_agent;
use caprock_registry::Registry;

pub use allocate::explain::{cluster_view_of, task_facts};
pub use caprock_model::log_line::{LogLevel, LogLine};
pub use caprock_model::scheduler_view::MOVED;
pub use claims::{
    AgentState, ClaimRefusal, Demand, InstancePlace, InstancePlaces, JobCall, Kept, Offered, Reach,
    ResourceClaim, Share, Stock, Supply, VolumeMove, Window, quota_allows,
};
pub use config::Config;
pub use effect::{Effect, Effects, Reply, SubscribeError};
pub use input::{
    AgentSessionId, Applied, Caller, Input, MigrationStep, Now, ProposalFailure, ProposalId,
    ProposedEntry, RequestId, SessionId, Term, TimerKey,
};
pub use migration::imported_report;
pub use operator::caller::was_carried_out;
pub use shared_order::SharedOrder;
pub use view::{
    FrameworkTaskEnds, LeaderView, Metrics, OfferView, OperationEnds, Refusals, TaskEnd, TaskEnds,
};

use claims::held::Held;
use context::StepContext;
use frameworks::event_streams::Session;
use frameworks::first_subscribe::names_framework;
use metrics::Counters;
use operator::caller::OperatorCaller;
use standby::Standby;
use state::LeaderState;

/// Makes the cluster's decisions while this member is the leader, and prepares to otherwise.
#[derive(Debug)]
pub struct Leader {
    /// The settings in effect. During a term they may differ from `wanted`; see `configure`.
    config: Config,
    wanted: Config,
    /// The counters since the election.
    metrics: Counters,
    state: Option<Box<LeaderState>>,
    standby: Standby,
    paused: DurationMs,
}

impl Leader {
    /// Creates the state machine for a member that is not yet the leader.
    pub fn new(config: Config) -> Self {
        Self {
            standby: Standby::new(&config),
            wanted: config.clone(),
            config,
            metrics: Counters::default(),
            state: None,
            paused: DurationMs::ZERO,
        }
    }

    /// Sets the sum of this process's pauses. The `now` of a step excludes them, so that no timeout
    /// counts them. Timestamps include them.
    pub fn set_paused(&mut self, paused: DurationMs) {
        self.paused = paused;
    }

    /// Returns whether this member believes that it is the leader.
    pub fn leads(&self) -> bool {
        self.state.is_some()
    }

    /// Processes one input and appends the resulting effects to `out`, in order.
    pub fn step(&mut self, registry: &Registry, now: Millis, input: Input, out: &mut Effects) {
        self.take(registry, now, input, out);
        self.flush(registry, now, out);
    }

    /// Performs the first half of a step. Consecutive status updates taken before one
    /// [`flush`](Self::flush) share a log entry.
    pub fn take(&mut self, registry: &Registry, now: Millis, input: Input, out: &mut Effects) {
        match input {
            Input::Configured(config) => return self.configure(registry, now, *config, out),
            Input::Elected { .. } => self.config.clone_from(&self.wanted),
            _ => {}
        }
        let (leadership, standby, mut cx) = self.begin(registry, now, out);
        match input {
            Input::Elected {
                term,
                serial,
                master,
            } => {
                abandon(leadership, &mut cx);
                *cx.metrics = Counters::default();
                let standby = std::mem::replace(standby, Standby::new(cx.config));
                let mut state = standby.promote(&cx, (term, serial), master);
                state.elected(&mut cx);
                *leadership = Some(state);
            }
            Input::Deposed => abandon(leadership, &mut cx),
            input => match leadership {
                Some(state) => state.step(&mut cx, input),
                None => {
                    standby.note(now, &input);
                    refuse(&mut cx, &input);
                }
            },
        }
    }

    fn configure(&mut self, registry: &Registry, now: Millis, wanted: Config, out: &mut Effects) {
        let config = if self.leads() {
            configure::within_term(&self.config, &wanted)
        } else {
            wanted.clone()
        };
        self.wanted = wanted;
        let before = std::mem::replace(&mut self.config, config);
        let (leadership, standby, mut cx) = self.begin(registry, now, out);
        standby.configure(cx.config);
        if let Some(state) = leadership {
            state.configured(&mut cx, &before);
        }
    }

    /// Brings the state that this member would lead with up to date. A follower should call this
    /// regularly, because whatever is left is done at its election.
    pub fn stand_by(&mut self, registry: &Registry) {
        if self.state.is_none() {
            self.standby.follow(&self.config, registry);
        }
    }

    /// Proposes the queued status updates, and tells the job runner if the supply has changed.
    pub fn flush(&mut self, registry: &Registry, now: Millis, out: &mut Effects) {
        let (leadership, _, mut cx) = self.begin(registry, now, out);
        if let Some(state) = leadership {
            state.task_handler().flush_updates(&mut cx);
            state.publish_supply(&mut cx);
        }
    }

    fn begin<'a>(
        &'a mut self,
        registry: &'a Registry,
        now: Millis,
        out: &'a mut Effects,
    ) -> (
        &'a mut Option<Box<LeaderState>>,
        &'a mut Standby,
        StepContext<'a>,
    ) {
        let cx = StepContext {
            registry,
            now,
            paused: self.paused,
            config: &self.config,
            metrics: &mut self.metrics,
            out,
        };
        (&mut self.state, &mut self.standby, cx)
    }

    /// Returns a view of the in-memory state for readers.
    pub fn view(&self) -> LeaderView {
        self.state
            .as_ref()
            .map(|state| state.view(&self.metrics, self.paused))
            .unwrap_or_default()
    }

    /// Returns how long the last allocation run was queued. Each value is returned only once.
    pub fn take_allocation_wait(&mut self) -> Option<DurationMs> {
        self.state.as_mut()?.allocation.take_wait()
    }

    /// Checks that the incremental allocator's next cycle equals an allocation from scratch. Used
    /// by tests.
    pub fn check_allocator(&self, registry: &Registry) -> Result<(), Vec<String>> {
        let found = self.state.as_ref();
        let found = found.map_or_else(Vec::new, |state| state.check_allocator(registry));
        if found.is_empty() { Ok(()) } else { Err(found) }
    }

    /// Checks the in-memory state for internal consistency and against the registry. Used by tests.
    pub fn check_invariants(&self, registry: &Registry) -> Result<(), Vec<String>> {
        self.state
            .as_ref()
            .map_or(Ok(()), |state| state.check_invariants(registry))
    }
}

/// Ends this member's term as leader, if it has one.
fn abandon(state: &mut Option<Box<LeaderState>>, cx: &mut StepContext<'_>) {
    if let Some(mut state) = state.take() {
        state.abandon(cx);
    }
}

impl LeaderState {
    fn step(&mut self, cx: &mut StepContext<'_>, input: Input) {
        self.departures.note_step(cx);
        // Inputs such as an executor's exit must not overtake earlier status updates.
        if !lets_updates_wait(&input) {
            self.task_handler().flush_updates(cx);
        }
        match input {
            Input::Elected { .. } | Input::Deposed | Input::Configured(_) => {}
            Input::Subscribe {
                request,
                caller,
                session,
                stream_id,
                framework_id,
                subscribe,
            } => {
                let attempt = caller.attempt.as_deref().cloned();
                let stream = Session {
                    id: session,
                    stream_id,
                    key: caller.idempotency_key.clone(),
                    attempt: attempt.filter(|_| !faults::is(faults::Fault::IgnoreAttempts)),
                    received_at: cx.now,
                    through_gateway: caller.through_gateway,
                    resumes: caller.resumes,
                    knows_id: !caller.resumes && names_framework(&subscribe),
                    catches_up: caller.view.as_ref().is_some_and(|view| view.has_baseline),
                };
                self.subscribe(cx, request, &caller, stream, framework_id, subscribe);
            }
            Input::Call {
                request,
                caller,
                call,
            } => self.call(cx, request, &caller, call),
            Input::Jobs {
                request,
                caller,
                framework,
                call,
            } => {
                let held = Held {
                    request,
                    caller,
                    framework,
                    call,
                };
                self.hold_job_call(cx, held);
            }
            Input::SessionClosed(session) => self.session_closed(cx, session),
            Input::SchedulerLeft(stream_id) => self.sessions.note_departure(&stream_id),
            Input::Operator {
                request,
                principal,
                idempotency_key,
                call,
            } => {
                let caller = OperatorCaller::new(request, principal, idempotency_key.as_deref());
                self.operator(cx, caller, call);
            }
            Input::KillTask {
                request,
                principal,
                kill,
            } => {
                let principal = principal.unwrap_or_default();
                self.task_handler()
                    .kill_for_operator(cx, request, principal, kill);
            }
            Input::Migrate {
                request,
                principal,
                step,
            } => self.migrate(cx, OperatorCaller::new(request, principal, None), step),
            Input::AgentConnected { session, hello } => {
                self.agent_connected(cx, session, &hello);
            }
            Input::AgentMessage { session, message } => self.agent_message(cx, session, message),
            Input::AgentDisconnected(session) => self.agent_disconnected(cx, session),
            Input::Applied { proposal, result } => self.applied(cx, proposal, result),
            Input::Timer(key) => self.timer(cx, key),
        }
        self.release_job_calls(cx);
    }

    fn timer(&mut self, cx: &mut StepContext<'_>, key: TimerKey) {
        match key {
            TimerKey::Allocate => self.allocate_dirty(cx),
            TimerKey::AllocateAll => self.allocate_all(cx),
            TimerKey::Heartbeat(session) => self.heartbeat(cx, session),
            TimerKey::FrameworkDeadline(id) => self.framework_deadline(cx, &id.into()),
            TimerKey::OfferExpiry(id) => self.offer_handler().expire(cx, &id.into()),
            TimerKey::GiveTurns => self.give_turns(cx),
            TimerKey::EndSync(session) => self.attach_timed_out(cx, session),
            TimerKey::HeldClaim(request) => self.held_claim_expired(cx, request),
            TimerKey::ClaimPings => self.claim_pings_expired(cx),
            TimerKey::PingAgents => self.ping_agents(cx),
            TimerKey::SendPings => self.send_pings(cx),
            TimerKey::Reregistration => self.reregistration_deadline(cx),
            TimerKey::AgentDeadline(id) => self.agent_deadline(cx, &id.into()),
            TimerKey::GiveUpAgent => self.remove_next_missing_agent(cx),
            TimerKey::FlushUpdates => self.task_handler().flush_timer(cx),
            TimerKey::ExpireFilters => self.offer_handler().expire_filters(cx),
            TimerKey::StopTask(framework, task) => {
                tasks::stop_delay::expired(cx, &self.agents, &framework.into(), &task.into());
            }
        }
    }
}

fn lets_updates_wait(input: &Input) -> bool {
    match input {
        Input::AgentMessage { message, .. } => matches!(message, from_agent::Message::Update(_)),
        Input::Applied { .. } => true,
        _ => false,
    }
}

/// Handles an input while this member is not the leader. Proposal results and timers from a
/// previous term are ignored.
fn refuse(cx: &mut StepContext<'_>, input: &Input) {
    let unavailable = Reply::Unavailable("No leader elected".to_owned());
    match input {
        Input::Subscribe { request, .. }
        | Input::Call { request, .. }
        | Input::Jobs { request, .. }
        | Input::KillTask { request, .. }
        | Input::Migrate { request, .. }
        | Input::Operator { request, .. } => cx.reply(*request, unavailable),
        Input::Elected { .. }
        | Input::Deposed
        | Input::Configured(_)
        | Input::SessionClosed(_)
        | Input::SchedulerLeft(_)
        | Input::AgentConnected { .. }
        | Input::AgentMessage { .. }
        | Input::AgentDisconnected(_)
        | Input::Applied { .. }
        | Input::Timer(_) => {}
    }
}
