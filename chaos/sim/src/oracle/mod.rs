//! The oracles, one file per property. They observe members, agents and schedulers, and report
//! violations. This module routes events to them.

mod answers;
mod certificates;
mod conditions;
mod deadlines;
mod digests;
mod drains;
mod end;
mod evictions;
mod harm;
mod health;
mod jobs;
mod launches;
mod leaderships;
mod nightly;
mod offers;
mod once;
mod quota;
mod reconciliation;
mod resources;
mod sizes;
mod store;
mod terms;
mod updates;
pub mod views;
mod volumes;

use caprock_agent_core::{Effect as AgentEffect, LaunchSpec};
use caprock_leader::{Effect, Reply, RequestId};
use caprock_model::marks;
use caprock_proto::caprock::registry::Entry;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::session::from_master;
use caprock_proto::mesos::v1::Offer;
use caprock_proto::mesos::v1::scheduler::event;
use caprock_registry::{LogIndex, Outcome};

use crate::world::World;

/// The names under which properties are reported.
pub mod property {
    pub const ANSWERS: &str = "answers";
    pub const APPLIES: &str = "applies";
    pub const CERTIFICATES: &str = "certificates";
    pub const CONDITIONS: &str = "conditions";
    pub const DEADLINES: &str = "deadlines";
    pub const DIGESTS: &str = "digests";
    pub const EVICTIONS: &str = "evictions";
    pub const HEALTH: &str = "health";
    pub const JOBS: &str = "jobs";
    pub const LAUNCHES: &str = "launches";
    pub const LEADERSHIPS: &str = "leaderships";
    pub const LIVENESS: &str = "liveness";
    pub const OFFERS: &str = "offers";
    pub const ONCE: &str = "once";
    pub const PANICS: &str = "panics";
    pub const QUOTA: &str = "quota";
    pub const RECONCILIATION: &str = "reconciliation";
    pub const RESOURCES: &str = "resources";
    pub const SIZES: &str = "sizes";
    pub const SOUND: &str = "sound";
    pub const STORE: &str = "store";
    pub const TERMS: &str = "terms";
    pub const UPDATES: &str = "updates";
    pub const VIEWS: &str = "views";
    pub const VOLUMES: &str = "volumes";
}

/// A violation of a property.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// One of [`property`].
    pub property: &'static str,
    /// Milliseconds since the start.
    pub at: i64,
    pub text: String,
}

/// The state of all oracles.
#[derive(Debug, Default)]
pub struct Oracles {
    answers: answers::Answers,
    pub conditions: conditions::Conditions,
    digests: digests::Digests,
    evictions: evictions::Evictions,
    pub harm: harm::Harm,
    pub jobs: jobs::JobHistory,
    launches: launches::Launches,
    pub leaderships: leaderships::Leaderships,
    once: once::Once,
    pub store: store::Stored,
    pub terms: terms::Terms,
    pub updates: updates::Updates,
    /// The last entry that any member has applied.
    frontier: LogIndex,
}

fn offers_in(effect: &Effect) -> &[Offer] {
    match effect {
        Effect::Event { event, .. } => {
            let offers = event.offers.as_ref();
            offers.map_or(&[], |offers| &offers.offers[..])
        }
        _ => &[],
    }
}

/// Returns whether the effect is routine: a timer, a log line, a ping or a heartbeat.
fn is_routine(effect: &Effect) -> bool {
    match effect {
        Effect::Wake { .. } | Effect::Log(_) => true,
        Effect::ToAgent { message, .. } => matches!(**message, from_master::Message::Ping(_)),
        Effect::Event { event, .. } => event.r#type() == event::Type::Heartbeat,
        _ => false,
    }
}

impl World {
    /// Observes that a member has applied an entry.
    pub fn observe_applied(
        &mut self,
        member: usize,
        index: LogIndex,
        entry: &Entry,
        outcome: &Outcome,
    ) {
        if index > self.oracles.frontier {
            self.oracles.frontier = index;
            if let Some(command) = &entry.command
                && !matches!(outcome, Outcome::Rejected(_))
            {
                self.note_forced_stops(member, command);
            }
            self.note_harm(&entry.command);
            if matches!(entry.command, Some(Command::WriteJobs(_))) {
                self.observe_records(member);
            }
            self.judge_places(member);
            self.judge_limits(member);
            self.note_quota_of_lists(member);
            self.judge_sizes(member, &entry.command);
            self.observe_certificates(member, &entry.command, outcome);
            if !matches!(outcome, Outcome::Rejected(_)) {
                self.judge_command(member, &entry.command);
            }
        }
        self.judge_digest(member, index);
    }

    /// Checks the effect of an entry that is applied for the first time.
    fn judge_command(&mut self, member: usize, command: &Option<Command>) {
        match command {
            Some(Command::RemoveFramework(removal)) => self.judge_removal(removal),
            Some(Command::MarkAgentUnreachable(mark)) => self.judge_mark(&mark.agent_id),
            Some(Command::WriteJobs(write)) => self.judge_withdrawals(&write.records),
            Some(Command::RecordUpdates(record)) => {
                self.judge_logged_updates(member, &record.updates);
            }
            _ => {}
        }
    }

    /// Observes a member that has installed a snapshot.
    pub fn observe_installed(&mut self, member: usize) {
        self.judge_state(member);
    }

    /// Observes the start of a leadership.
    pub fn observe_office(&mut self, _member: usize) {
        self.stats.elections += 1;
        self.oracles.launches.inherited = self.quorum.log.len() as LogIndex;
        self.note_failover_during_lists();
    }

    /// Observes a leader's step before its effects are executed.
    pub fn observe_step(&mut self, member: usize, effects: &[Effect]) {
        self.note_notifications(effects);
        if !self.is_in_office(member) {
            marks::reach_if(
                "reelected_leader_acts_for_its_earlier_term",
                self.quorum.leader == Some(member)
                    && self.members[member].office.is_some()
                    && !self.quorum.is_suspended(member),
            );
            return;
        }
        let fresh: Vec<&Offer> = effects.iter().flat_map(offers_in).collect();
        if !fresh.is_empty() {
            self.judge_offers(member, &fresh);
            self.judge_offered_agents(member, &fresh);
        }
        if effects.iter().all(is_routine) {
            // Any violation from a routine step persists until the next non-routine step, which
            // checks it.
            return;
        }
        self.judge_attachments(member, effects);
        self.judge_job_launches(member, effects);
        self.judge_drain_orders(member, effects);
        self.judge_reconciliation(member, effects);
        // Check this last, because the other oracles give more specific reports.
        self.judge_soundness(member);
    }

    /// Checks that the leader's state is consistent with itself and with the registry.
    fn judge_soundness(&mut self, member: usize) {
        let state = &self.members[member];
        if let Err(found) = state.leader.check_invariants(&state.registry) {
            self.fail(property::SOUND, format!("{found:#?}"));
        }
    }

    /// Observes a leader's response to a call.
    pub fn observe_reply(&mut self, member: usize, request: RequestId, reply: &Reply) {
        if let Some(session) = reply.session() {
            self.note_opened(member, session.0);
        }
        self.judge_answer(request, reply);
        self.judge_accept(member, request, reply);
    }

    /// Observes an agent's step before its effects are executed.
    pub fn observe_agent(&mut self, agent: usize, effects: &[AgentEffect]) {
        self.judge_terms(agent, effects);
        self.judge_recipients(agent, effects);
        self.judge_updates(agent, effects);
        self.judge_agent_evictions(agent, effects);
        self.judge_grace(agent, effects);
        self.judge_lists(agent, effects);
    }

    /// Observes that an agent's checkpoint is complete. One with a new term is always synced.
    pub fn observe_written(&mut self, agent: usize, is_synced: bool) {
        self.terms_synced(agent);
        self.updates_written(agent, is_synced);
    }

    /// Observes the exit of an agent's process, which may lose its last writes.
    pub fn observe_lost(&mut self, agent: usize) {
        self.oracles.terms.forget_unsynced(agent);
        self.oracles.updates.forget_unsynced(agent);
        self.note_lost_lists(agent);
    }

    /// Observes that an agent starts a process.
    pub fn observe_start(&mut self, agent: usize, spec: &LaunchSpec) {
        if let Some(task) = &spec.task_id {
            self.observe_task_start(agent, &spec.framework_id, task);
            self.judge_job_start(task, agent, &spec.agent_id);
        }
    }
}
