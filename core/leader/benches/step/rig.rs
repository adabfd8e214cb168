//! A leader whose proposals are applied immediately, and its schedulers. Only the leader's own time
//! is measured.

use std::collections::BTreeMap;
use std::time::Duration;

use caprock_core_testing::LeaderRig;
use caprock_core_testing::leader::Scheduler;
use caprock_leader::{Config, Effect, Input, SessionId, TimerKey};
use caprock_model::{DurationMs, Quantities, Role};
use caprock_proto::mesos::v1::framework_info::{Capability, capability};
use caprock_proto::mesos::v1::master::{self, call as operator};
use caprock_proto::mesos::v1::quota::QuotaConfig;
use caprock_proto::mesos::v1::scheduler::{self, Event, call};
use caprock_proto::mesos::v1::value::Scalar;
use caprock_proto::mesos::v1::{Filters, FrameworkInfo, OfferId};

use crate::clock;

/// An interval that is longer than any pause of the allocator.
const NEXT_RUN: DurationMs = DurationMs(1_500);

/// A filter duration, in seconds, that outlasts the measurement.
const FOR_LONG: f64 = 1e7;

pub struct Rig {
    cluster: LeaderRig,
    frameworks: BTreeMap<SessionId, String>,
    offers: BTreeMap<SessionId, Vec<OfferId>>,
}

impl Rig {
    /// Creates the leader of an empty cluster.
    pub fn new() -> Self {
        // Use unsliced cycles, as Mesos' benchmarks do.
        let mut cluster = LeaderRig::with(Config {
            agents_per_run: usize::MAX,
            ..Config::default()
        });
        cluster.is_checked = false;
        cluster.stopwatch = clock::spent;
        Self {
            cluster,
            frameworks: BTreeMap::new(),
            offers: BTreeMap::new(),
        }
    }

    /// Measures the time that the leader spends in `act`.
    pub fn time(&mut self, act: impl FnOnce(&mut Self)) -> Duration {
        self.cluster.spent = Duration::ZERO;
        act(self);
        self.cluster.spent
    }

    pub fn outstanding(&self) -> usize {
        self.offers.values().map(Vec::len).sum()
    }

    pub fn frameworks(&self) -> usize {
        self.frameworks.len()
    }

    fn step(&mut self, input: Input) {
        self.cluster.step(input);
        self.look();
    }

    fn look(&mut self) {
        for effect in self.cluster.take() {
            if let Effect::Event { session, event } = effect {
                self.receive(session, &event);
            }
        }
    }

    fn receive(&mut self, session: SessionId, event: &Event) {
        if let Some(subscribed) = &event.subscribed {
            let id = subscribed.framework_id.value.clone();
            self.frameworks.insert(session, id);
        }
        let held = self.offers.entry(session).or_default();
        if let Some(offers) = &event.offers {
            held.extend(offers.offers.iter().map(|offer| offer.id.clone()));
        }
        if let Some(rescind) = &event.rescind {
            held.retain(|id| *id != rescind.offer_id);
        }
    }

    /// Runs the allocator on the changes.
    pub fn run(&mut self) {
        self.cluster.now += NEXT_RUN;
        self.step(Input::Timer(TimerKey::Allocate));
    }

    /// Runs the periodic allocation.
    pub fn run_on_all(&mut self) {
        self.cluster.now += NEXT_RUN;
        self.step(Input::Timer(TimerKey::AllocateAll));
    }

    pub fn attach(&mut self, number: usize, resources: &str) {
        self.cluster.agent_as(&number.to_string(), "", resources);
        self.look();
    }

    pub fn subscribe(&mut self, role: &Role) {
        let capability = |kind: capability::Type| Capability {
            r#type: Some(kind as i32),
        };
        let framework_info = FrameworkInfo {
            user: "user".to_owned(),
            name: "bench".to_owned(),
            failover_timeout: Some(600.0),
            roles: vec![role.to_string()],
            capabilities: vec![
                capability(capability::Type::MultiRole),
                capability(capability::Type::ReservationRefinement),
            ],
            ..FrameworkInfo::default()
        };
        self.cluster.subscribe(framework_info);
        self.look();
    }

    fn call(&mut self, session: SessionId, kind: call::Type, call: scheduler::Call) {
        let id = self.frameworks[&session].clone();
        self.cluster.call(&Scheduler { id, session }, kind, call);
        self.look();
    }

    fn decline(&mut self, session: SessionId, offer_ids: Vec<OfferId>, refuse_seconds: f64) {
        let refuse_seconds = Some(refuse_seconds);
        let decline = call::Decline {
            offer_ids,
            filters: Some(Filters { refuse_seconds }),
        };
        let call = scheduler::Call {
            decline: Some(decline),
            ..scheduler::Call::default()
        };
        self.call(session, call::Type::Decline, call);
    }

    fn decline_all(&mut self, refuse_seconds: f64) {
        for (session, offers) in std::mem::take(&mut self.offers) {
            if !offers.is_empty() {
                self.decline(session, offers, refuse_seconds);
            }
        }
    }

    /// Declines all offers without filters.
    pub fn idle(&mut self) {
        self.decline_all(0.0);
    }

    /// Declines all offers with long filters and runs the allocator again.
    pub fn storm(&mut self) {
        self.decline_all(FOR_LONG);
        self.run();
    }

    /// Clears all filters.
    pub fn revive(&mut self) {
        let sessions: Vec<SessionId> = self.frameworks.keys().copied().collect();
        for session in sessions {
            let call = scheduler::Call {
                revive: Some(call::Revive::default()),
                ..scheduler::Call::default()
            };
            self.call(session, call::Type::Revive, call);
        }
        self.run_on_all();
    }

    /// Declines one offer and makes it again. Returns false if there is no offer.
    pub fn one_event(&mut self) -> bool {
        let last = self.cluster.fresh();
        let start = SessionId(last * 7_919 % (last + 1));
        let later = self.offers.range_mut(start..);
        let has_some = |(_, offers): &(&SessionId, &mut Vec<OfferId>)| !offers.is_empty();
        let mut found = later.into_iter().find(has_some);
        if found.is_none() {
            found = self.offers.iter_mut().find(has_some);
        }
        let Some((session, offers)) = found else {
            return false;
        };
        let (session, offer) = (*session, offers.pop());
        self.decline(session, offer.into_iter().collect(), 0.0);
        self.run();
        true
    }

    pub fn set_quotas(&mut self, quotas: impl Iterator<Item = (Role, [Quantities; 2])>) {
        let amounts = |amounts: &Quantities| {
            let scalar = |(name, amount): (&caprock_model::Name, caprock_model::Scalar)| {
                let value = amount.to_f64();
                (name.to_string(), Scalar { value })
            };
            amounts.iter().map(scalar).collect()
        };
        let config = |(role, [guarantees, limits]): (Role, [Quantities; 2])| QuotaConfig {
            role: role.to_string(),
            guarantees: amounts(&guarantees),
            limits: amounts(&limits),
        };
        let update_quota = operator::UpdateQuota {
            force: Some(true),
            mask: None,
            quota_configs: quotas.map(config).collect(),
        };
        if update_quota.quota_configs.is_empty() {
            return;
        }
        let call = master::Call {
            r#type: Some(operator::Type::UpdateQuota as i32),
            update_quota: Some(update_quota),
            ..master::Call::default()
        };
        self.cluster.operate(None, call);
        self.look();
        assert!(
            self.cluster.registry.quotas().next().is_some(),
            "it was taken"
        );
    }
}
