//! The bytes of the state by owner. Like the rest of the ledger, they are derived from the records.
//!
//! Tasks, executors and job records are charged to a *holder*, which is their framework or their
//! job. Only the holder has an owner, so a change of the owner moves everything in one step. What
//! has no holder, or outlives it, is charged to the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_model::account::{self, CLUSTER, Share};
use caprock_model::job_runner::is_reserved_id;
use caprock_model::job_task::JobTaskId;
use caprock_model::{FrameworkId, TaskId};
use serde::Deserialize;

use crate::{Map, Registry, Task};

/// The bytes that each owner holds. It is cheap to clone.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Accounts {
    total: usize,
    owners: Map<Arc<str>, usize>,
}

impl Accounts {
    /// Returns the bytes of all owners.
    pub fn total(&self) -> usize {
        self.total
    }

    /// Returns an owner's position within this quota.
    pub fn share(&self, owner: &str, quota: usize) -> Share {
        Share {
            own: self.owners.get(owner).copied().unwrap_or(0),
            used: self.total,
            limit: quota,
        }
    }

    /// Returns the owners with their bytes, largest first.
    pub fn ranked(&self) -> Vec<(&str, usize)> {
        let mut all = Vec::from_iter(self.owners.iter().map(|(owner, bytes)| (&**owner, *bytes)));
        all.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        all
    }

    /// Replaces `before` bytes of an owner by `after` bytes.
    pub fn exchange(&mut self, owner: &str, before: usize, after: usize) {
        if before == after {
            return;
        }
        self.total = (self.total + after).saturating_sub(before);
        match self.owners.get_mut(owner) {
            Some(held) if *held + after > before => *held = *held + after - before,
            Some(_) => drop(self.owners.remove_mut(owner)),
            None if after > before => self.owners.insert_mut(owner.into(), after - before),
            None => {}
        }
    }
}

/// A framework or a job.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Holder {
    Framework(FrameworkId),
    Job(u64),
}

impl Holder {
    /// Returns the holder of a task or an executor. A job's executor has the ID of its main task.
    pub fn of_process(framework: &FrameworkId, id: &str) -> Self {
        let job = || JobTaskId::parse(id).map(|it| it.job);
        match is_reserved_id(framework).then(job).flatten() {
            Some(job) => Self::Job(job),
            None => Self::Framework(framework.clone()),
        }
    }
}

/// Returns the job that a record belongs to, and whether it is the job's main record.
pub(crate) fn job_of_record(key: &str) -> Option<(u64, bool)> {
    let mut parts = key.split('/');
    let kind = parts.next()?;
    let id = parts.next()?.parse().ok()?;
    matches!(kind, "job" | "run" | "version" | "routes" | "result").then_some((id, kind == "job"))
}

/// Returns the owner in a key of the form `tree/TREE/OWNER`.
pub(crate) fn owner_of_tree(key: &str) -> Option<&str> {
    Some(key.strip_prefix("tree/")?.split_once('/')?.1)
}

/// The few fields of a job's main record that accounts need. `caprock-jobs` defines the format,
/// and tests that this agrees with it.
#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
struct JobOutline {
    principal: Option<String>,
    ended_at: Option<i64>,
    spec: SpecOutline,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
struct SpecOutline {
    name: String,
    team: Option<String>,
    user: String,
    role: Option<String>,
    count: usize,
}

impl JobOutline {
    fn owner(&self) -> Arc<str> {
        let (team, principal) = (self.spec.team.as_deref(), self.principal.as_deref());
        account::owner(team, principal, &self.spec.user).into()
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Holding {
    /// It is `None` while the holder does not exist.
    owner: Option<Arc<str>>,
    bytes: usize,
}

impl Holding {
    fn owner(&self) -> &str {
        self.owner.as_deref().unwrap_or(CLUSTER)
    }
}

/// The accounts, and what each holder contributes to them.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Owners {
    pub accounts: Accounts,
    holdings: Map<Holder, Holding>,
    jobs: Map<u64, Arc<JobOutline>>,
}

impl Owners {
    /// Replaces `before` bytes of a holder by `after` bytes.
    pub fn exchange(&mut self, holder: Holder, before: usize, after: usize) {
        self.edit(holder, |holding, accounts| {
            holding.bytes = (holding.bytes + after).saturating_sub(before);
            accounts.exchange(holding.owner(), before, after);
        });
    }

    /// Sets the owner of a holder, or records that the holder no longer exists.
    pub fn assign(&mut self, holder: Holder, owner: Option<Arc<str>>) {
        if self.holdings.get(&holder).and_then(|it| it.owner.as_ref()) == owner.as_ref() {
            return;
        }
        self.edit(holder, |holding, accounts| {
            accounts.exchange(holding.owner(), holding.bytes, 0);
            holding.owner = owner;
            accounts.exchange(holding.owner(), 0, holding.bytes);
        });
    }

    /// Reads a job's main record. A job whose record is empty or corrupt has no owner.
    pub fn describe_job(&mut self, id: u64, record: &[u8]) {
        let outline: Option<JobOutline> = serde_json::from_slice(record).ok();
        self.assign(Holder::Job(id), outline.as_ref().map(JobOutline::owner));
        match outline {
            Some(outline) => self.jobs.insert_mut(id, Arc::new(outline)),
            None => drop(self.jobs.remove_mut(&id)),
        }
    }

    fn edit(&mut self, holder: Holder, edit: impl FnOnce(&mut Holding, &mut Accounts)) {
        if let Some(holding) = self.holdings.get_mut(&holder) {
            edit(holding, &mut self.accounts);
            if *holding == Holding::default() {
                self.holdings.remove_mut(&holder);
            }
            return;
        }
        let mut holding = Holding::default();
        edit(&mut holding, &mut self.accounts);
        if holding != Holding::default() {
            self.holdings.insert_mut(holder, holding);
        }
    }

    fn owner_of(&self, holder: &Holder) -> &str {
        self.holdings.get(holder).map_or(CLUSTER, Holding::owner)
    }
}

/// What one owner holds of everything that has a shared limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnerUsage<'a> {
    pub owner: &'a str,
    pub bytes: usize,
    /// The unfinished jobs, the sum of their counts, and the roles that they name.
    pub jobs: usize,
    pub tasks: usize,
    pub roles: BTreeSet<&'a str>,
    pub finished_jobs: usize,
    pub secrets: usize,
}

impl Registry {
    /// Returns the bytes that each owner holds.
    pub fn accounts(&self) -> &Accounts {
        &self.ledger.owners.accounts
    }

    /// Returns the owner that a task is charged to.
    pub fn owner_of_task(&self, framework: &FrameworkId, task: &TaskId) -> &str {
        let holder = Holder::of_process(framework, task.as_str());
        self.ledger.owners.owner_of(&holder)
    }

    /// Returns the ID and the name of the job that a task belongs to.
    pub fn job_of_task(&self, task: &Task) -> Option<(u64, &str)> {
        match Holder::of_process(&task.framework_id, task.id.as_str()) {
            Holder::Job(id) => Some((id, &self.ledger.owners.jobs.get(&id)?.spec.name)),
            Holder::Framework(_) => None,
        }
    }

    /// Returns the usage of every owner, by descending bytes. This visits all jobs and secrets.
    pub fn usage_by_owner(&self) -> Vec<OwnerUsage<'_>> {
        let owners = &self.ledger.owners;
        let row = |(owner, bytes)| OwnerUsage {
            owner,
            bytes,
            ..OwnerUsage::default()
        };
        let mut rows = Vec::from_iter(owners.accounts.ranked().into_iter().map(row));
        let mut by_owner: BTreeMap<&str, _> = rows.iter_mut().map(|it| (it.owner, it)).collect();
        for (id, job) in &owners.jobs {
            match by_owner.get_mut(owners.owner_of(&Holder::Job(*id))) {
                Some(row) if job.ended_at.is_some() => row.finished_jobs += 1,
                Some(row) => {
                    row.jobs += 1;
                    row.tasks = row.tasks.saturating_add(job.spec.count);
                    row.roles.extend(job.spec.role.as_deref());
                }
                None => {}
            }
        }
        for secret in self.owned_secrets() {
            let owner = account::of_secret(&secret.name, &secret.principal);
            if let Some(row) = by_owner.get_mut(&*owner) {
                row.secrets += 1;
            }
        }
        rows
    }
}

#[cfg(test)]
mod tests;
