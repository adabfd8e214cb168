//! Property: resources are conserved. On each agent, the used, offered and free resources add up to
//! the total. This oracle recomputes usage independently.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, anyhow};
use caprock_model::{AgentId, Resources};
use caprock_proto::mesos::v1::Offer;
use caprock_registry::{Agent, Registry};

use super::property::RESOURCES;
use crate::world::World;

/// Outstanding offers by agent, without their allocation role.
pub type Offered = BTreeMap<AgentId, Vec<(String, Resources)>>;

/// Sums the resources in the offers.
pub fn offered(offers: &[&Offer]) -> Result<Offered> {
    let mut by_agent = Offered::new();
    for offer in offers {
        let resources = Resources::from_protos(&offer.resources)
            .map_err(|error| anyhow!("offer {}: {error}", offer.id.value))?;
        let agent = AgentId::from(&offer.agent_id);
        let entry = by_agent.entry(agent).or_default();
        entry.push((offer.id.value.clone(), resources.unallocated()));
    }
    Ok(by_agent)
}

/// Sums the resources in use on an agent, task by task. The tasks of a list count once.
fn used(registry: &Registry, agent: &Agent) -> Resources {
    let mut used = Resources::default();
    let mut lists = BTreeSet::new();
    for (framework, task) in &agent.tasks {
        if let Some(task) = registry.task(framework, task)
            && !task.has_ended()
            && task.list().is_none_or(|first| lists.insert(first))
        {
            used += &task.resources.unallocated();
        }
    }
    for executor in agent.executors.values() {
        used += &executor.resources.unallocated();
    }
    used
}

impl World {
    /// Checks that new offers contain nothing that is in use or in another offer.
    pub fn judge_offers(&mut self, member: usize, fresh: &[&Offer]) {
        let view = self.members[member].leader.view();
        let offers: Vec<Offer> = view.offers.values().map(|it| it.to_proto()).collect();
        let offers: Vec<&Offer> = offers.iter().collect();
        let by_agent = match offered(&offers) {
            Ok(by_agent) => by_agent,
            Err(text) => return self.fail(RESOURCES, text),
        };
        let registry = &self.members[member].registry;
        let mut found = None;
        for (id, offers) in &by_agent {
            let Some(agent) = registry.agent(id) else {
                // Earlier offers are rescinded only once the leader has applied its own entry, so
                // check only new offers.
                if fresh
                    .iter()
                    .any(|offer| offer.agent_id.value == id.as_str())
                {
                    found = Some(format!("agent {id} is offered and is not there"));
                    break;
                }
                continue;
            };
            let used = used(registry, agent);
            let mut free = view.total_of(agent) - &used;
            for (offer, resources) in offers {
                // Older revocable offers are shrunk only once the leader has seen the launch that
                // took their resources.
                let resources = match fresh.iter().any(|it| it.id.value == *offer) {
                    true => resources.clone(),
                    false => resources.non_revocable(),
                };
                if !free.contains(&resources) {
                    found = Some(format!(
                        "offer {offer} of agent {id} has {resources}; of {} only {free} is \
                         neither used ({used}) nor offered",
                        agent.total
                    ));
                }
                free -= resources;
            }
        }
        if let Some(text) = found {
            self.fail(RESOURCES, text);
        }
        self.judge_disjoint(member, &by_agent);
        self.judge_quota(member, &offers, fresh);
    }
}
