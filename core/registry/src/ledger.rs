//! The size of the state in bytes, which the leader compares with the quota. It is derived from the
//! records and updated with each change. Snapshots and digests do not contain it.
//!
//! Everything that clients can add without a bound on its number is counted. The history has its
//! own limit instead, because no client could free it.
//!
//! The same pass over changed agents maintains the index of irregular agents.

use std::sync::Arc;

use caprock_model::account::{self, CLUSTER};
use caprock_model::{AgentId, FrameworkId};
use caprock_proto::Protobuf;
use caprock_proto::caprock::registry::entry::Command;

use crate::owners::{Holder, Owners, job_of_record, owner_of_tree};
use crate::{Agent, Executor, Framework, JournalMark, Map, PackedStatus, Registry, Set, Task};

/// The bytes that each record needs besides its content.
const RECORD_BYTES: usize = 64;

/// A record with a size.
pub(crate) trait Measured {
    fn size(&self) -> usize;
}

impl Measured for Task {
    fn size(&self) -> usize {
        let statuses: usize = self.statuses.iter().map(PackedStatus::size).sum();
        RECORD_BYTES + self.info.size() + statuses
    }
}

impl Measured for Executor {
    fn size(&self) -> usize {
        RECORD_BYTES + self.info.protobuf_len()
    }
}

impl Measured for Framework {
    fn size(&self) -> usize {
        RECORD_BYTES + self.info_bytes()
    }
}

impl Measured for Agent {
    fn size(&self) -> usize {
        let operations = self.operations.values();
        let operations: usize = operations.map(|it| it.to_record().protobuf_len()).sum();
        RECORD_BYTES + self.to_record().protobuf_len() + operations
    }
}

/// Job records count twice, because the leader also keeps them in decoded form.
fn job_record_size(key: &str, value: &[u8]) -> usize {
    match value.len() {
        0 => 0,
        bytes => RECORD_BYTES + key.len() + 2 * bytes,
    }
}

/// The sizes of the state.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Ledger {
    pub owners: Owners,
    /// The size of all completed tasks. No owner is charged for them.
    pub history: usize,
    /// The last measurements of records that change in place.
    agents: Map<AgentId, usize>,
    frameworks: Map<FrameworkId, usize>,
    /// The size of the secrets of each owner.
    secrets: Map<String, usize>,
    irregular_agents: Set<AgentId>,
}

impl Ledger {
    /// Replaces a record of the cluster that has `before` bytes by one of `after` bytes.
    pub fn exchange(&mut self, before: usize, after: usize) {
        self.owners.accounts.exchange(CLUSTER, before, after);
    }

    /// Works like [`Self::exchange`] for a task.
    pub fn exchange_task(&mut self, task: &Task, before: usize, after: usize) {
        let holder = Holder::of_process(&task.framework_id, task.id.as_str());
        self.owners.exchange(holder, before, after);
    }

    /// Works like [`Self::exchange`] for an executor.
    pub fn exchange_executor(&mut self, executor: &Executor, before: usize, after: usize) {
        let holder = Holder::of_process(&executor.framework_id, executor.id.as_str());
        self.owners.exchange(holder, before, after);
    }

    /// Replaces the value of a job record. An empty value stands for no record.
    pub fn exchange_job_record(&mut self, key: &str, old: &[u8], new: &[u8]) {
        let (before, after) = (job_record_size(key, old), job_record_size(key, new));
        if let Some(owner) = owner_of_tree(key) {
            return self.owners.accounts.exchange(owner, before, after);
        }
        let Some((id, is_main)) = job_of_record(key) else {
            return self.exchange(before, after);
        };
        if is_main {
            self.owners.describe_job(id, new);
        }
        self.owners.exchange(Holder::Job(id), before, after);
    }

    fn set_agent(&mut self, id: &AgentId, agent: Option<&Agent>) {
        let is_irregular =
            |it: &Agent| !it.is_reachable() || it.drain.is_some() || !it.operations.is_empty();
        match agent.is_some_and(is_irregular) {
            true => self.irregular_agents.insert_mut(id.clone()),
            false => drop(self.irregular_agents.remove_mut(id)),
        }
        let size = agent.map(Measured::size);
        let before = replace(&mut self.agents, id, size);
        self.exchange(before, size.unwrap_or(0));
    }

    fn set_framework(&mut self, id: &FrameworkId, framework: Option<&Framework>) {
        let (holder, size) = (Holder::Framework(id.clone()), framework.map(Measured::size));
        let owner = framework.map(|it| account::of_framework(&it.info).into());
        self.owners.assign(holder.clone(), owner);
        let before = replace(&mut self.frameworks, id, size);
        self.owners.exchange(holder, before, size.unwrap_or(0));
    }

    fn set_secrets(&mut self, sizes: Map<String, usize>) {
        for (owner, size) in &self.secrets {
            self.owners.accounts.exchange(owner, *size, 0);
        }
        for (owner, size) in &sizes {
            self.owners.accounts.exchange(owner, 0, *size);
        }
        self.secrets = sizes;
    }
}

impl Framework {
    /// Returns the size of the tasks that have ended or become unreachable, less that of the tasks
    /// that were launched afterwards. A launch within it replaces running work.
    pub fn vacated_bytes(&self) -> usize {
        self.vacated
    }

    pub(crate) fn vacate(&mut self, task: &Task) {
        self.vacated += task.info.size();
    }

    pub(crate) fn occupy(&mut self, task: &Task) {
        self.vacated = self.vacated.saturating_sub(task.info.size());
    }
}

/// Sets or removes a measurement, and returns the previous one.
fn replace<K: Ord + Clone>(sizes: &mut Map<K, usize>, key: &K, size: Option<usize>) -> usize {
    let before = sizes.get(key).copied();
    match size {
        _ if size == before => {}
        Some(size) => sizes.insert_mut(key.clone(), size),
        None => drop(sizes.remove_mut(key)),
    }
    before.unwrap_or(0)
}

/// The size of a role's quota or weight.
pub(crate) fn rule_size(role: &str, content: usize) -> usize {
    2 * RECORD_BYTES + role.len() + content
}

impl Registry {
    /// Returns the size that counts against `--max-state-size`.
    pub fn state_bytes(&self) -> usize {
        self.accounts().total()
    }

    /// Returns the size of all completed tasks, which `--max-history-size` limits.
    pub fn history_bytes(&self) -> usize {
        self.ledger.history
    }

    /// Returns the agents that are unreachable, draining or have operations, ordered by ID. A new
    /// leader needs only these, and they are few even in a large cluster.
    pub fn irregular_agents(&self) -> impl Iterator<Item = &Arc<Agent>> {
        let ids = self.ledger.irregular_agents.iter();
        ids.filter_map(|id| self.agent(id))
    }

    /// Measures the agents, frameworks and secrets that a command has changed since `mark`. The
    /// other records are counted where they are added and removed.
    pub(crate) fn measure_changes(&mut self, command: &Command, mark: JournalMark) {
        match command {
            // These frequent commands change only tasks, executors and job records.
            Command::Launch(_)
            | Command::RecordUpdates(_)
            | Command::AcknowledgeTask(_)
            | Command::RequestKill(_)
            | Command::ForgetExecutor(_)
            | Command::WriteJobs(_) => return,
            Command::PutSecret(_) | Command::DeleteSecret(_) | Command::ResealSecrets(_) => {
                let size = self.size_of_secrets();
                return self.ledger.set_secrets(size);
            }
            _ => {}
        }
        let Some(changes) = self.changes_since(mark) else {
            self.ledger = self.measure_all();
            return;
        };
        for id in &changes.agents {
            self.ledger
                .set_agent(id, self.agents.get(id).map(AsRef::as_ref));
        }
        for id in &changes.frameworks {
            self.ledger
                .set_framework(id, self.frameworks.get(id).map(AsRef::as_ref));
        }
    }

    fn size_of_secrets(&self) -> Map<String, usize> {
        let mut sizes = Map::new_sync();
        for secret in self.owned_secrets() {
            let owner = account::of_secret(&secret.name, &secret.principal).into_owned();
            let size = RECORD_BYTES + secret.name.len() + secret.sealed.len();
            let earlier = sizes.get(&owner).copied().unwrap_or(0);
            sizes.insert_mut(owner, earlier + size);
        }
        sizes
    }

    /// Estimates the vacated bytes after a restore. A snapshot does not say which tasks have been
    /// replaced, so all that it remembers as no longer running count.
    pub(crate) fn estimate_vacated(&mut self) {
        self.edit_histories(|framework| {
            let ended = framework.tasks.values().filter(|task| task.has_ended());
            let gone = ended.chain(framework.unreachable_tasks.values());
            let gone = gone.chain(framework.completed_tasks.iter());
            let vacated = gone.map(|task| task.info.size()).sum();
            Arc::make_mut(framework).vacated = vacated;
        });
    }

    /// Measures the whole state.
    pub(crate) fn measure_all(&self) -> Ledger {
        let mut ledger = Ledger::default();
        for agent in self.agents() {
            ledger.set_agent(&agent.id, Some(agent));
            for executor in agent.executors.values() {
                ledger.exchange_executor(executor, 0, executor.size());
            }
        }
        for framework in self.frameworks() {
            ledger.set_framework(&framework.id, Some(framework));
            let unreachable = framework.unreachable_tasks.values();
            for task in framework.tasks.values().chain(unreachable) {
                ledger.exchange_task(task, 0, task.size());
            }
        }
        for (key, value) in self.job_records() {
            ledger.exchange_job_record(key, &[], value);
        }
        let roles = self.quotas.keys();
        ledger.exchange(0, roles.map(|role| self.size_of_quota(role)).sum());
        let roles = self.weights.keys();
        ledger.exchange(0, roles.map(|role| rule_size(role.as_str(), 0)).sum());
        ledger.set_secrets(self.size_of_secrets());
        let frameworks = self.frameworks().chain(self.completed_frameworks());
        let completed = frameworks.flat_map(|framework| framework.completed_tasks.iter());
        ledger.history = completed.map(|task| task.size()).sum();
        ledger
    }

    pub(crate) fn size_of_quota(&self, role: &caprock_model::Role) -> usize {
        let config = self.quotas.get(role).map(|quota| quota.to_config(role));
        config.map_or(0, |config| rule_size(role.as_str(), config.protobuf_len()))
    }

    /// Describes how the running totals differ from a new measurement.
    pub(crate) fn check_ledger(&self) -> Option<String> {
        let (kept, measured) = (&self.ledger, self.measure_all());
        if kept.irregular_agents != measured.irregular_agents {
            return Some("the index of irregular agents is wrong".to_owned());
        }
        (*kept != measured).then(|| {
            format!(
                "the sizes of state and history are {:?} and {}, and should be {:?} and {}",
                kept.owners.accounts.ranked(),
                kept.history,
                measured.owners.accounts.ranked(),
                measured.history
            )
        })
    }
}
