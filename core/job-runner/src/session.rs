//! The job runner during one term as leader: when it subscribes, what it does in one step, and when
//! it looks at the registry. The master and the simulator add the I/O.
//!
//! A caller repeats this sequence, and applies the [`Effects`] after each of the last three calls.
//! It continues only when the records are written and all calls are answered.
//!
//! ```text
//!   subscription_due ──► wait until next_step, or for input ──► step
//!                    ──► write_if_in_doubt ──► reconcile_if_due
//! ```

mod contact;

use std::ops::Deref;
use std::sync::Arc;

use caprock_leader_api::{JobCall, LeaderView, Reply};
use caprock_model::{DurationMs, FrameworkId, Millis, TaskId};
use caprock_proto::mesos::v1::scheduler::{Event, call, event};
use caprock_proto::mesos::v1::{TaskState, TaskStatus};
use caprock_registry::Registry;

use crate::runner::registry::{self, AgentTracker};
use crate::runner::{Effects, Jobs};
pub use crate::task::task_ids;
use contact::Watch;

/// A step with this many events launches nothing, because more are probably waiting. Each launch
/// causes further events, and a runner that falls too far behind loses its stream.
pub const EVENTS_PER_STEP: usize = 512;
/// A refresh visits all agents, so an early one follows a pause of a millisecond for this many.
const AGENTS_PER_MS: usize = 5;

/// The current state of the leader that hosts the runner.
pub trait Cluster {
    fn registry(&self) -> impl Deref<Target = Registry>;
    fn view(&self) -> impl Deref<Target = LeaderView>;
    /// Returns the highest log revision that all masters support.
    fn common_revision(&self) -> u32;
    /// Returns whether the cluster was restored from a snapshot.
    fn is_restored(&self) -> bool;
}

/// The periods of a session.
#[derive(Clone, Copy, Debug)]
pub struct Intervals {
    /// How often the runs are reconciled with the registry's tasks.
    pub reconcile: DurationMs,
    /// How often agents are checked for drains and lost contact, which produce no scheduler event.
    pub agents: DurationMs,
    /// The delay after a failed subscription.
    pub subscribe: DurationMs,
}

impl Default for Intervals {
    fn default() -> Self {
        Self {
            reconcile: DurationMs::from_secs(60),
            agents: DurationMs::from_secs(1),
            subscribe: DurationMs::from_secs(5),
        }
    }
}

/// The jobs, and the state of their framework's subscription.
#[derive(Debug)]
pub struct Session {
    pub jobs: Jobs,
    intervals: Intervals,
    agents: AgentTracker,
    watch: Watch,
    /// The pings for the next effects.
    pings: Option<JobCall>,
    is_subscribed: bool,
    subscribe_at: Millis,
    reconcile_at: Millis,
    /// Whether a claim that has failed may still be committed.
    has_claim_in_doubt: bool,
    refresh_at: Millis,
    /// The earliest time of the next refresh, which applies when an agent has returned.
    early_refresh_at: Millis,
    /// The number of agents that had attached in this term at the last check.
    attached: usize,
}

impl Session {
    /// Creates a session that has not subscribed yet.
    pub fn new(now: Millis, mut jobs: Jobs, intervals: Intervals) -> Self {
        jobs.pace_rounds();
        Self {
            jobs,
            intervals,
            agents: AgentTracker::default(),
            watch: Watch::default(),
            pings: None,
            is_subscribed: false,
            subscribe_at: now,
            reconcile_at: now,
            has_claim_in_doubt: false,
            refresh_at: now,
            early_refresh_at: now,
            attached: 0,
        }
    }

    /// Returns whether the runner has a subscription. An `ERROR` event ends it.
    pub fn is_subscribed(&self) -> bool {
        self.is_subscribed
    }

    /// Returns the SUBSCRIBE call to make now, if any. If it fails, the next is due after a delay.
    pub fn subscription_due(
        &mut self,
        now: Millis,
        cluster: &impl Cluster,
    ) -> Option<call::Subscribe> {
        if self.is_subscribed || now < self.subscribe_at || !self.needs_subscription(cluster) {
            return None;
        }
        self.subscribe_at = now + self.intervals.subscribe;
        let id = self.jobs.framework_id();
        let framework_info = self.jobs.roles.subscription(&self.jobs.jobs, &id);
        Some(call::Subscribe {
            suppressed_roles: framework_info.roles.clone(),
            framework_info,
            ..call::Subscribe::default()
        })
    }

    /// Records that the subscription was accepted, and adopts the registry's tasks.
    pub fn subscribed(&mut self, now: Millis, cluster: &impl Cluster) {
        (self.is_subscribed, self.subscribe_at) = (true, now);
        self.jobs.subscribed();
        self.reconcile(now, cluster);
    }

    /// Records that the subscription was refused because the framework was torn down.
    pub fn framework_removed(&mut self, now: Millis) {
        self.subscribe_at = now;
        self.jobs.framework_removed(now);
        self.jobs.unsubscribed();
    }

    /// Records that the event stream has closed.
    pub fn disconnected(&mut self) {
        self.is_subscribed = false;
        self.jobs.unsubscribed();
    }

    /// Returns when the next step is due if no request or event arrives.
    pub fn next_step(&self, now: Millis, cluster: &impl Cluster) -> Millis {
        let next = match self.is_subscribed {
            true if self.jobs.waits_for(&cluster.view().supply) => now,
            true => self.reconcile_at.min(self.refresh_at),
            false if self.needs_subscription(cluster) => self.subscribe_at,
            false => now + self.intervals.agents,
        };
        self.jobs.next_tick(now).map_or(next, |tick| tick.min(next))
    }

    /// Applies requests and events, and performs the work that is due. It takes only as many
    /// requests as fit into one write, and returns their results.
    pub fn step<T>(
        &mut self,
        now: Millis,
        cluster: &impl Cluster,
        requests: impl IntoIterator<Item = impl FnOnce(&mut Jobs, Millis) -> T>,
        events: impl IntoIterator<Item = Arc<Event>>,
    ) -> Vec<T> {
        self.jobs.discard_prepared();
        self.jobs.set_teams(cluster.registry().teams());
        (self.jobs.secrets).set(cluster.registry().secrets_by_name());
        self.adopt_after_restore(now, cluster);
        if self.agents.is_outdated(&cluster.view()) {
            self.refresh_at = self.refresh_at.min(self.early_refresh_at);
        }
        if now >= self.refresh_at && (self.is_subscribed || self.jobs.is_busy()) {
            self.refresh(now, cluster);
        } else {
            self.jobs.set_common_revision(cluster.common_revision());
            self.jobs.set_supply(Arc::clone(&cluster.view().supply));
            self.jobs.follow_quarantine(&cluster.registry());
        }
        let mut results = Vec::new();
        for request in requests {
            results.push(request(&mut self.jobs, now));
            if self.jobs.sizes.is_step_full() {
                break;
            }
        }
        let events: Vec<Arc<Event>> = events.into_iter().collect();
        if self.is_subscribed && self.mention_lost_launch(cluster, &events) {
            self.reconcile(now, cluster);
        }
        for event in &events {
            self.event(now, cluster, event);
        }
        match events.len() < EVENTS_PER_STEP {
            true => self.jobs.tick(now),
            false => self.jobs.tick_without_launches(now),
        }
        if self.jobs.quarantine.take_reconciliation_request() {
            self.reconcile_at = now;
        }
        results
    }

    /// Returns the pending effects.
    pub fn take_effects(&mut self) -> Effects {
        let mut effects = self.jobs.take_effects();
        effects.claims.extend(self.pings.take());
        if !self.is_subscribed {
            // Reconciliation after the next subscription repeats the calls that matter.
            effects.calls.clear();
            effects.claims.clear();
        }
        effects
    }

    /// Records the leader's reply to a claim of these tasks, or to any other call, which has none.
    pub fn answered(&mut self, now: Millis, tasks: &[String], reply: &Reply) {
        match reply {
            Reply::Accepted | Reply::Ok => {}
            Reply::Conflict(_) if !tasks.is_empty() => self.jobs.claim_refused(tasks),
            // The stream has closed, and the next subscription reconciles.
            Reply::Forbidden(_) => {}
            // The registry shows what the call has achieved.
            _ => {
                self.has_claim_in_doubt |= !tasks.is_empty();
                self.reconcile_at = now;
            }
        }
    }

    /// Writes a record if a claim may still be committed, and returns whether it has. The record
    /// follows the claim in the log, so the registry then shows what has become of the claim.
    pub fn write_if_in_doubt(&mut self) -> bool {
        let is_in_doubt = std::mem::take(&mut self.has_claim_in_doubt);
        if is_in_doubt {
            self.jobs.write_anything();
        }
        is_in_doubt
    }

    /// Reconciles the jobs with the registry's tasks if that is due, and returns whether it was. No
    /// call may be in flight.
    pub fn reconcile_if_due(&mut self, now: Millis, cluster: &impl Cluster) -> bool {
        let is_due = self.is_reconciliation_due(now);
        if is_due {
            self.reconcile(now, cluster);
        }
        is_due
    }

    pub fn is_reconciliation_due(&self, now: Millis) -> bool {
        self.is_subscribed && now >= self.reconcile_at && !self.has_claim_in_doubt
    }

    /// Returns whether the runner has work, or its framework would count as disconnected.
    fn needs_subscription(&self, cluster: &impl Cluster) -> bool {
        let id = FrameworkId::from(self.jobs.framework_id());
        self.jobs.mode.is_enabled()
            && (self.jobs.is_busy() || cluster.registry().framework(&id).is_some())
    }

    fn event(&mut self, now: Millis, cluster: &impl Cluster, event: &Event) {
        match (event.r#type(), &event.update) {
            _ if !self.is_subscribed => {}
            (event::Type::Update, Some(update)) => {
                self.look_for_cause(now, cluster, &update.status);
                self.look_for_killer(cluster, &update.status);
                self.jobs.update(now, &update.status);
            }
            (event::Type::Error, _) => self.disconnected(),
            // Status updates cover the remaining events.
            _ => {}
        }
    }

    /// Finds out whether an operator has killed a task, which its status does not say.
    fn look_for_killer(&mut self, cluster: &impl Cluster, status: &TaskStatus) {
        if status.state() != TaskState::TaskKilled {
            return;
        }
        let (registry, id) = (cluster.registry(), TaskId::from(&status.task_id));
        if let Some(framework) = registry.framework(&self.jobs.framework_id().into())
            && let Some(task) = framework.tasks.get(&id)
            && let Some(cause) = registry::operator_kill(framework, task, status)
        {
            self.jobs.jobs.note_killer(id.as_str(), cause);
        }
    }

    /// Finds out what is happening to the peers of a gang's task that has failed. Tasks fail when
    /// they lose a peer, often before the end of that peer is reported.
    fn look_for_cause(&mut self, now: Millis, cluster: &impl Cluster, status: &TaskStatus) {
        let peers = self.jobs.jobs.peers_of_failure(status);
        if peers.is_empty() {
            return;
        }
        self.refresh(now, cluster);
        let (registry, framework) = (cluster.registry(), self.jobs.framework_id().into());
        for peer in peers {
            let task = registry.task(&framework, &TaskId::from(peer.as_str()));
            if task.is_some_and(|task| task.kill.is_some()) {
                self.jobs.note_kill(&peer);
            }
        }
    }

    /// Reconciles as soon as agents attach to a restored cluster. They may bring tasks that started
    /// after the snapshot, which the runner would otherwise launch again under the same ID.
    fn adopt_after_restore(&mut self, now: Millis, cluster: &impl Cluster) {
        if !cluster.is_restored() || !self.is_subscribed {
            return;
        }
        let attached = cluster.view().attached_at.size();
        if std::mem::replace(&mut self.attached, attached) != attached {
            self.reconcile(now, cluster);
        }
    }

    /// Returns whether an event is about a task whose launch a restore has lost, and that the
    /// runner has not seen. It would kill that task as one that it has replaced.
    fn mention_lost_launch(&self, cluster: &impl Cluster, events: &[Arc<Event>]) -> bool {
        let registry = cluster.registry();
        let Some(quarantine) = registry.quarantine() else {
            return false;
        };
        let framework = FrameworkId::from(self.jobs.framework_id());
        let updates = events.iter().filter_map(|event| event.update.as_ref());
        let ids = updates.map(|update| &update.status.task_id);
        ids.filter(|id| !self.jobs.jobs.knows_task(&id.value))
            .filter_map(|id| registry.task(&framework, &TaskId::from(id)))
            .any(|task| quarantine.has_lost_launch(task) && task.kill.is_none())
    }

    /// Notifies the jobs of the supply, the silent agents, and the releases of the other masters.
    fn refresh(&mut self, now: Millis, cluster: &impl Cluster) {
        self.refresh_at = now + self.intervals.agents;
        self.jobs.set_common_revision(cluster.common_revision());
        let (view, registry) = (cluster.view(), cluster.registry());
        let pause_ms = view.supply.agents.size() / AGENTS_PER_MS;
        self.early_refresh_at = now + DurationMs(pause_ms as i64);
        self.agents.refresh(&mut self.jobs, (&registry, &view), now);
        self.jobs.follow_quarantine(&registry);
        self.jobs.repeat_extensions(&view);
        self.pings = self.watch.round(&mut self.jobs, &view, now);
    }

    fn reconcile(&mut self, now: Millis, cluster: &impl Cluster) {
        self.reconcile_at = now + self.intervals.reconcile;
        self.refresh(now, cluster);
        let registry = cluster.registry();
        let framework = FrameworkId::from(self.jobs.framework_id());
        self.jobs.follow_quarantine(&registry);
        if let Some(known) = registry.framework(&framework) {
            self.jobs
                .roles
                .set_subscribed(known.info.roles.iter().cloned());
        }
        self.jobs.reconcile_with(now, &registry);
    }
}
