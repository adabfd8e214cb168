//! The replicated state and its queries. Only `apply` modifies it.

use std::sync::Arc;

use caprock_model::opening::Openings;
use caprock_model::team::Teams;
use caprock_model::{AgentId, DurationMs, FrameworkId, Millis, Role, TaskId};
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{Entry, HistoryLimits, MigrationRecord, SettingsRecord};

use crate::Maintenance;
use crate::audit::AuditTrail;
use crate::faults::{self, Fault};
use crate::idempotency::{Idempotency, Remembered};
use crate::jobs::JobRecords;
use crate::journal::Journal;
use crate::ledger::Ledger;
use crate::logouts::EndedTokens;
use crate::outcome::{Outcome, Rejection};
use crate::pki::PkiState;
use crate::quarantine::Quarantine;
use crate::quota::Quota;
use crate::removed::{RemovedAgent, RemovedAgents};
use crate::revoked_users::RevokedUsers;
use crate::secrets::{KeyIndex, Secrets};
use crate::upgrade::{self, Unsupported};
use crate::{Agent, FORMAT, Framework, History, Limits, LogIndex, Map, Task, apply};

/// The replicated state of a cluster. A clone costs O(1) and is unaffected by later changes.
#[derive(Clone, Debug)]
pub struct Registry {
    pub(crate) limits: Limits,
    /// The limits from the log. Until a leader has set them, the history is kept as in revision 5.
    pub(crate) history_limits: Option<HistoryLimits>,
    pub(crate) ledger: Ledger,
    pub(crate) applied: LogIndex,
    pub(crate) cluster_id: Option<Arc<str>>,
    pub(crate) revision: u32,
    pub(crate) agents: Map<AgentId, Arc<Agent>>,
    /// An index of agents by non-empty registration ID.
    pub(crate) registrations: Map<Arc<str>, AgentId>,
    pub(crate) removed_agents: RemovedAgents,
    pub(crate) maintenance: Maintenance,
    pub(crate) migration: Arc<MigrationRecord>,
    pub(crate) quarantine: Option<Arc<Quarantine>>,
    pub(crate) frameworks: Map<FrameworkId, Arc<Framework>>,
    pub(crate) completed_frameworks: History<Arc<Framework>>,
    pub(crate) idempotency: Idempotency,
    /// The non-empty quotas, by role.
    pub(crate) quotas: Map<Role, Arc<Quota>>,
    pub(crate) weights: Map<Role, f64>,
    pub(crate) jobs: JobRecords,
    pub(crate) secrets: Secrets,
    pub(crate) secret_keys: KeyIndex,
    pub(crate) settings: Arc<SettingsRecord>,
    pub(crate) openings: Arc<Openings>,
    pub(crate) teams: Arc<Teams>,
    pub(crate) revoked_users: RevokedUsers,
    pub(crate) ended_tokens: EndedTokens,
    pub(crate) pki: Arc<PkiState>,
    pub(crate) audit: AuditTrail,
    pub(crate) journal: Journal,
}

/// Creates an entry in the current format, with empty `principal` and `idempotency_key`.
pub fn entry(time: Millis, command: Command) -> Entry {
    Entry {
        format: FORMAT,
        time_ms: time.0,
        command: Some(command),
        ..Entry::default()
    }
}

impl Registry {
    /// Creates the state before the first entry.
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            history_limits: None,
            ledger: Ledger::default(),
            applied: 0,
            cluster_id: None,
            revision: 0,
            agents: Map::new_sync(),
            registrations: Map::new_sync(),
            removed_agents: RemovedAgents::new(),
            maintenance: Maintenance::default(),
            migration: Arc::default(),
            quarantine: None,
            frameworks: Map::new_sync(),
            completed_frameworks: History::default(),
            idempotency: Idempotency::new(),
            quotas: Map::new_sync(),
            weights: Map::new_sync(),
            jobs: JobRecords::new_sync(),
            secrets: Secrets::new_sync(),
            secret_keys: KeyIndex::default(),
            settings: Arc::default(),
            openings: Arc::default(),
            teams: Arc::default(),
            revoked_users: RevokedUsers::new_sync(),
            ended_tokens: EndedTokens::new_sync(),
            pki: Arc::default(),
            audit: AuditTrail::new_sync(),
            journal: Journal::new(),
        }
    }

    /// Applies the entry at this log index. Each entry must be applied exactly once and in order.
    /// An error means that this build cannot continue; a command that is invalid in the current
    /// state yields [`Outcome::Rejected`] instead.
    pub fn apply(&mut self, at: LogIndex, entry: &Entry) -> Result<Outcome, Unsupported> {
        upgrade::check_entry(entry)?;
        let command = entry.command.as_ref().ok_or(Unsupported::UnknownCommand)?;
        let moment = apply::Moment {
            index: at,
            now: Millis(entry.time_ms),
            failure_time_ms: entry.failure_time_ms,
            audit_by_team: entry.audit_by_team,
        };
        self.applied = at;
        self.review_quarantine(at);
        if faults::every(37, Fault::SkipEntries) {
            return Ok(Outcome::Applied);
        }
        let carry_out = |registry: &mut Self| {
            let mark = registry.journal_mark();
            let outcome = apply::command(registry, moment, command);
            registry.measure_changes(command, mark);
            // A rejected entry changes nothing. The leader repeats the limits in its next entry.
            let is_rejected = matches!(outcome, Outcome::Rejected(_));
            if let Some(limits) = entry.history_limits.filter(|_| !is_rejected) {
                registry.change_history_limits(limits);
            }
            registry.fit_history();
            registry.audit_entry(at, entry, &outcome);
            outcome
        };
        let key = entry.idempotency_key.as_str();
        if key.is_empty() && entry.receipts.is_empty() {
            return Ok(carry_out(self));
        }
        match entry.forget_keys_to {
            Some(index) => self.idempotency.forget_to(index),
            None => (self.idempotency).expire(moment.now, self.limits.idempotency_window),
        }
        if let Some(first) = self.idempotency.get(key) {
            return Ok(first.replay());
        }
        let outcome = carry_out(self);
        let max = self.limits.idempotency_keys;
        self.idempotency.remember(at, entry, &outcome, max);
        Ok(outcome)
    }

    /// Returns how long idempotency keys are remembered.
    pub fn idempotency_window(&self) -> DurationMs {
        self.limits.idempotency_window
    }

    /// Returns the position of the last applied entry. Entries that do not change the registry
    /// (blank entries and membership changes) do not count.
    pub fn applied(&self) -> LogIndex {
        self.applied
    }

    /// Returns the cluster's ID, once its first entry is applied.
    pub fn cluster_id(&self) -> Option<&str> {
        self.cluster_id.as_deref()
    }

    /// Returns the committed log revision, which never decreases. It is 0 until the cluster reaches
    /// revision 9, because earlier releases store none.
    pub fn revision(&self) -> u32 {
        self.revision
    }

    /// Returns the teams. The pointer changes only when they do.
    pub fn teams(&self) -> &Arc<Teams> {
        &self.teams
    }

    /// Returns the agent with this ID, unless it was removed.
    pub fn agent(&self, id: &AgentId) -> Option<&Arc<Agent>> {
        self.agents.get(id)
    }

    /// Returns the agents that were not removed, ordered by ID.
    pub fn agents(&self) -> impl DoubleEndedIterator<Item = &Arc<Agent>> + ExactSizeIterator {
        self.agents.values()
    }

    /// Returns the agent that registered with this randomly chosen registration ID.
    pub fn agent_by_registration(&self, registration_id: &str) -> Option<&Arc<Agent>> {
        self.agents.get(self.registrations.get(registration_id)?)
    }

    /// Returns a removed agent's record, if it is still in the bounded history.
    pub fn removed_agent(&self, id: &AgentId) -> Option<&RemovedAgent> {
        self.removed_agents.get(id)
    }

    /// Iterates over the bounded history of removed agents, in order of removal.
    pub fn removed_agents(&self) -> impl DoubleEndedIterator<Item = (&AgentId, &RemovedAgent)> {
        self.removed_agents.iter()
    }

    /// Returns the framework with this ID, unless it was removed.
    pub fn framework(&self, id: &FrameworkId) -> Option<&Arc<Framework>> {
        self.frameworks.get(id)
    }

    /// Returns the frameworks that were not removed, ordered by ID.
    pub fn frameworks(
        &self,
    ) -> impl DoubleEndedIterator<Item = &Arc<Framework>> + ExactSizeIterator {
        self.frameworks.values()
    }

    /// Returns a removed framework, if it is still in the bounded history.
    pub fn completed_framework(&self, id: &FrameworkId) -> Option<&Arc<Framework>> {
        self.completed_frameworks
            .iter()
            .find(|framework| framework.id == *id)
    }

    /// Iterates over the bounded history of removed frameworks, in order of removal.
    pub fn completed_frameworks(
        &self,
    ) -> impl DoubleEndedIterator<Item = &Arc<Framework>> + ExactSizeIterator {
        self.completed_frameworks.iter()
    }

    /// Returns an active or unacknowledged terminal task.
    pub fn task(&self, framework_id: &FrameworkId, task_id: &TaskId) -> Option<&Arc<Task>> {
        self.framework(framework_id)?.task(task_id)
    }

    /// Returns the outcome of an earlier entry with this key, unless it has been evicted.
    pub fn remembered(&self, idempotency_key: &str) -> Option<&Arc<Remembered>> {
        self.idempotency.get(idempotency_key)
    }

    /// Returns the framework, or the reason why it is unavailable.
    pub(crate) fn live_framework(&self, id: &FrameworkId) -> Result<&Arc<Framework>, Rejection> {
        self.framework(id)
            .ok_or_else(|| match self.completed_framework(id) {
                Some(_) => Rejection::FrameworkRemoved(id.clone()),
                None => Rejection::UnknownFramework(id.clone()),
            })
    }

    /// Returns the agent, reachable or not, or the reason why it is unavailable.
    pub(crate) fn known_agent(&self, id: &AgentId) -> Result<&Arc<Agent>, Rejection> {
        self.agent(id).ok_or_else(|| match self.removed_agent(id) {
            Some(_) => Rejection::AgentRemoved(id.clone()),
            None => Rejection::UnknownAgent(id.clone()),
        })
    }

    /// Returns the agent if it is reachable, or the reason why it is not.
    pub(crate) fn reachable_agent(&self, id: &AgentId) -> Result<&Arc<Agent>, Rejection> {
        let agent = self.known_agent(id)?;
        match agent.is_reachable() {
            true => Ok(agent),
            false => Err(Rejection::AgentUnreachable(id.clone())),
        }
    }

    /// Returns a mutable agent, copying it first if a clone of the registry shares it.
    pub(crate) fn agent_mut(&mut self, id: &AgentId) -> Option<&mut Agent> {
        let agent = self.agents.get_mut(id)?;
        self.journal.note_agent(&agent.id);
        Some(Arc::make_mut(agent))
    }

    /// Inserts or replaces an agent.
    pub(crate) fn put_agent(&mut self, agent: Agent) {
        self.journal.note_agent(&agent.id);
        self.agents.insert_mut(agent.id.clone(), Arc::new(agent));
    }

    pub(crate) fn drop_agent(&mut self, id: &AgentId) {
        self.journal.note_agent(id);
        self.agents.remove_mut(id);
    }

    /// Returns a mutable framework, copying it first if a clone of the registry shares it.
    pub(crate) fn framework_mut(&mut self, id: &FrameworkId) -> Option<&mut Framework> {
        let framework = self.frameworks.get_mut(id)?;
        self.journal.note_framework(&framework.id);
        Some(Arc::make_mut(framework))
    }

    /// Inserts or replaces a framework.
    pub(crate) fn put_framework(&mut self, framework: Framework) {
        let id = framework.id.clone();
        self.journal.note_framework(&id);
        self.frameworks.insert_mut(id, Arc::new(framework));
    }

    pub(crate) fn drop_framework(&mut self, id: &FrameworkId) {
        self.journal.note_framework(id);
        self.frameworks.remove_mut(id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, admit, framework, subscribe};

    #[test]
    fn newer_or_unknown_entries_are_rejected_and_change_nothing() {
        let mut registry = Registry::new(Limits::default());
        let mut newer = entry(Millis(1), admit("a1"));
        newer.format = FORMAT + 1;
        let found = FORMAT + 1;
        assert_eq!(
            registry.apply(1, &newer).unwrap_err(),
            Unsupported::Newer { found }
        );
        let mut empty = entry(Millis(1), admit("a1"));
        empty.command = None;
        assert_eq!(
            registry.apply(1, &empty).unwrap_err(),
            Unsupported::UnknownCommand
        );
        assert_eq!((registry.applied(), registry.agents().count()), (0, 0));
    }

    #[test]
    fn equal_states_have_equal_digests_whatever_their_history() {
        let mut first = Registry::new(Limits::default());
        let mut second = Registry::new(Limits::default());
        let at = Millis(7);
        let (one, two) = (entry(at, admit("a1")), entry(at, admit("a2")));
        let third = entry(at, subscribe(framework("f1", &[])));
        for (index, entry) in [&one, &two, &third].into_iter().enumerate() {
            first.apply(index as u64 + 1, entry).unwrap();
        }
        for (index, entry) in [&third, &two, &two, &one].into_iter().enumerate() {
            second.apply(index as u64 + 1, entry).unwrap();
        }
        assert_eq!(first.digest(), second.digest());
        assert_eq!(first.diff(&second), [""; 0]);
        first.apply(9, &entry(at, admit("a3"))).unwrap();
        assert_ne!(first.digest(), second.digest());
    }

    #[test]
    fn a_clone_does_not_change() {
        let mut cluster = Cluster::with_running_task();
        let frozen = cluster.registry.clone();
        let digest = frozen.digest();
        cluster.update("t1", crate::testing::FINISHED, "", crate::testing::FINISHED);
        cluster.done(admit("a2"));
        assert_eq!(frozen.digest(), digest);
        assert_ne!(cluster.registry.digest(), digest);
        assert_eq!(frozen.check_invariants(), Ok(()));
    }
}
