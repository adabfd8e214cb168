//! What the entries that wait for the log will add to each owner's account. Without it, a client
//! could exceed its share by sending many calls before the first is applied.

use std::collections::BTreeMap;

use caprock_model::FrameworkId;
use caprock_model::account::{self, CLUSTER};
use caprock_proto::caprock::registry::accept_step::Step;
use caprock_proto::caprock::registry::{Launch, entry::Command};
use caprock_registry::Registry;
use prost::Message;

use crate::input::ProposalId;

/// The bytes in flight.
#[derive(Debug, Default)]
pub(crate) struct InFlight {
    entries: Sums<String>,
    tasks: Sums<FrameworkId>,
}

/// Sums of bytes by key, and what each proposal has added to them.
#[derive(Debug)]
struct Sums<K> {
    sums: BTreeMap<K, usize>,
    parts: BTreeMap<ProposalId, (K, usize)>,
}

impl<K> Default for Sums<K> {
    fn default() -> Self {
        Self {
            sums: BTreeMap::new(),
            parts: BTreeMap::new(),
        }
    }
}

impl<K: Ord + Clone> Sums<K> {
    fn add(&mut self, proposal: ProposalId, key: K, size: usize) {
        *self.sums.entry(key.clone()).or_default() += size;
        // The bytes of a replaced part would stay charged to their owner for the whole term.
        let previous = self.parts.insert(proposal, (key, size));
        assert!(previous.is_none(), "{proposal:?} is counted twice");
    }

    fn remove(&mut self, proposal: ProposalId) {
        if let Some((key, size)) = self.parts.remove(&proposal)
            && let Some(sum) = self.sums.get_mut(&key)
        {
            *sum -= size;
            if *sum == 0 {
                self.sums.remove(&key);
            }
        }
    }
}

fn size_of_tasks(launch: &Launch) -> usize {
    launch.tasks.iter().map(Message::encoded_len).sum()
}

impl InFlight {
    /// Counts a proposal whose entry has this size.
    pub fn add(&mut self, registry: &Registry, id: ProposalId, command: &Command, size: usize) {
        let mut launches = |framework: &str, tasks| {
            let framework = registry.framework(&framework.into())?;
            self.tasks.add(id, framework.id.clone(), tasks);
            Some(account::of_framework(&framework.info))
        };
        let owner = match command {
            Command::Launch(launch) => launches(&launch.framework_id, size_of_tasks(launch)),
            Command::Accept(accept) => {
                let sizes = accept.steps.iter().map(|step| match &step.step {
                    Some(Step::Launch(launch)) => size_of_tasks(launch),
                    _ => 0,
                });
                launches(&accept.framework_id, sizes.sum())
            }
            Command::SubscribeFramework(call) => call.info.as_ref().map(account::of_framework),
            Command::UpdateFramework(call) => call.info.as_ref().map(account::of_framework),
            Command::ApplyOperation(_) | Command::UpdateQuotas(_) | Command::UpdateWeights(_) => {
                Some(CLUSTER.into())
            }
            _ => None,
        };
        if let Some(owner) = owner {
            self.entries.add(id, owner.into_owned(), size);
        }
    }

    pub fn remove(&mut self, id: ProposalId) {
        self.entries.remove(id);
        self.tasks.remove(id);
    }

    /// Returns the size of an owner's entries.
    pub fn of_owner(&self, owner: &str) -> usize {
        self.entries.sums.get(owner).copied().unwrap_or(0)
    }

    /// Returns the size of a framework's tasks.
    pub fn tasks_of(&self, framework: &FrameworkId) -> usize {
        self.tasks.sums.get(framework).copied().unwrap_or(0)
    }
}
