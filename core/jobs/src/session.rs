//! The job runner during one term as leader: when it subscribes, what it does in one step, and when
//! it looks at the registry. The master and the simulator add the I/O.
//!
//! A caller repeats this sequence, and applies the [`Effects`] after each of the last two calls. It
//! continues only when the records are written and all calls are answered.
//!
//! ```text
//!   subscription_due ──► wait until next_step, or for input ──► step ──► reconcile_if_due
//! ```

use std::ops::Deref;
use std::sync::Arc;

use caprock_leader::LeaderView;
use caprock_model::{DurationMs, FrameworkId, Millis};
use caprock_proto::mesos::v1::OfferId;
use caprock_proto::mesos::v1::scheduler::{Event, call, event};
use caprock_registry::Registry;

use crate::registry::{self, AgentTracker};
use crate::{Effects, Jobs};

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
    is_subscribed: bool,
    subscribe_at: Millis,
    reconcile_at: Millis,
    refresh_at: Millis,
    /// The number of agents that had attached in this term at the last check.
    attached: usize,
}

impl Session {
    /// Creates a session that has not subscribed yet.
    pub fn new(now: Millis, jobs: Jobs, intervals: Intervals) -> Self {
        Self {
            jobs,
            intervals,
            agents: AgentTracker::default(),
            is_subscribed: false,
            subscribe_at: now,
            reconcile_at: now,
            refresh_at: now,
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
        Some(call::Subscribe {
            framework_info: self.jobs.subscription(),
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
    }

    /// Records that the event stream has closed.
    pub fn disconnected(&mut self) {
        self.is_subscribed = false;
        self.jobs.forget_offers();
    }

    /// Returns when the next step is due if no request or event arrives.
    pub fn next_step(&self, now: Millis, cluster: &impl Cluster) -> Millis {
        let next = match self.is_subscribed {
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
        self.adopt_after_restore(now, cluster);
        let mut requests = requests.into_iter().peekable();
        // A cluster without jobs does not pay for a second copy of its agents.
        let is_due = now >= self.refresh_at && (self.is_subscribed || self.jobs.is_busy());
        if requests.peek().is_some() || is_due {
            self.refresh(now, cluster);
        }
        let mut results = Vec::new();
        for request in requests {
            results.push(request(&mut self.jobs, now));
            if self.jobs.is_step_full() {
                break;
            }
        }
        for event in events {
            self.event(now, cluster, &event);
        }
        self.jobs.tick(now);
        results
    }

    /// Returns the pending effects.
    pub fn take_effects(&mut self) -> Effects {
        let mut effects = self.jobs.take_effects();
        if !self.is_subscribed {
            // Reconciliation after the next subscription repeats the calls that matter.
            effects.calls.clear();
        }
        effects
    }

    /// Records that the leader rejected a call, which accepted these offers if it was an ACCEPT.
    pub fn call_rejected(&mut self, now: Millis, offer_ids: Vec<OfferId>) {
        self.jobs.decline(offer_ids);
        self.reconcile_at = now;
    }

    /// Reconciles the jobs with the registry's tasks if that is due, and returns whether it was. No
    /// call may be in flight.
    pub fn reconcile_if_due(&mut self, now: Millis, cluster: &impl Cluster) -> bool {
        let is_due = self.is_subscribed && now >= self.reconcile_at;
        if is_due {
            self.reconcile(now, cluster);
        }
        is_due
    }

    /// Returns whether the runner has work, or its framework would count as disconnected.
    fn needs_subscription(&self, cluster: &impl Cluster) -> bool {
        let id = FrameworkId::from(self.jobs.framework_id());
        self.jobs.is_enabled()
            && (self.jobs.is_busy() || cluster.registry().framework(&id).is_some())
    }

    fn event(&mut self, now: Millis, cluster: &impl Cluster, event: &Event) {
        match (event.r#type(), &event.offers, &event.update) {
            _ if !self.is_subscribed => {}
            (event::Type::Offers, Some(offers), _) => {
                self.refresh(now, cluster);
                self.jobs.offers(now, offers.offers.clone());
            }
            (event::Type::Update, _, Some(update)) => self.jobs.update(now, &update.status),
            (event::Type::Error, ..) => self.disconnected(),
            (event::Type::Rescind, ..) => {
                if let Some(rescind) = &event.rescind {
                    self.jobs.rescind(&rescind.offer_id);
                }
            }
            // Status updates cover the remaining events.
            _ => {}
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

    /// Notifies the jobs of changed agents, the quota, and the releases of the other masters.
    fn refresh(&mut self, now: Millis, cluster: &impl Cluster) {
        self.refresh_at = now + self.intervals.agents;
        self.jobs.set_common_revision(cluster.common_revision());
        // Without a subscription the runner launches nothing and has no tasks to watch.
        if self.is_subscribed {
            let (registry, view) = (cluster.registry(), cluster.view());
            self.agents.refresh(&mut self.jobs, (&registry, &view), now);
        }
    }

    fn reconcile(&mut self, now: Millis, cluster: &impl Cluster) {
        self.reconcile_at = now + self.intervals.reconcile;
        self.refresh(now, cluster);
        let registry = cluster.registry();
        let framework = FrameworkId::from(self.jobs.framework_id());
        if let Some(known) = registry.framework(&framework) {
            self.jobs.set_held_roles(known.info.roles.iter().cloned());
        }
        let tasks = registry::tasks_of(&registry, &framework);
        self.jobs.reconcile(now, tasks);
    }
}
