//! The runner as a framework: its description, and its tasks, agents and quota in the registry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_leader::LeaderView;
use caprock_model::role::ancestors;
use caprock_model::task::is_terminal;
use caprock_model::{AgentId, FrameworkId, Millis, Quantities, Resource, Resources};
use caprock_proto::mesos::v1::framework_info::{Capability, capability};
use caprock_proto::mesos::v1::{FrameworkInfo, TaskState};
use caprock_registry::{Agent, Map, PackedStatus, Registry, Task};

use crate::cluster::{self, Guarantee, Host, HostState, Quota};
use crate::{Jobs, KnownTask};

/// The runner's failover timeout. A new leader subscribes immediately, so it expires only if the
/// runner stays disabled.
const FAILOVER_TIMEOUT_SECONDS: f64 = 7.0 * 24.0 * 3600.0;

/// Returns the description of the runner. Each task sets its own user.
pub(crate) fn framework_info(id: &str, user: &str, roles: Vec<String>) -> FrameworkInfo {
    let capabilities = [
        capability::Type::MultiRole,
        capability::Type::PartitionAware,
        capability::Type::ReservationRefinement,
        capability::Type::GpuResources,
        capability::Type::RevocableResources,
    ];
    let capability = |kind: capability::Type| Capability {
        r#type: Some(kind as i32),
    };
    FrameworkInfo {
        user: user.to_owned(),
        name: "jobs".to_owned(),
        id: Some(id.into()),
        roles,
        failover_timeout: Some(FAILOVER_TIMEOUT_SECONDS),
        checkpoint: Some(true),
        capabilities: capabilities.map(capability).to_vec(),
        ..FrameworkInfo::default()
    }
}

/// Returns all tasks of the framework that the registry remembers. A task whose terminal status has
/// not been forwarded yet counts as live, because the runner will still receive that status.
pub fn tasks_of(registry: &Registry, framework: &FrameworkId) -> Vec<KnownTask> {
    let Some(framework) = registry.framework(framework) else {
        return Vec::new();
    };
    let known = |task: &Arc<Task>, state: TaskState| {
        let agent = registry.agent(&task.agent_id);
        let is = |state| move |status: &&PackedStatus| status.state() == state;
        let running = task.statuses.iter().find(is(TaskState::TaskRunning));
        // Health checks overwrite the RUNNING status, so STARTING has the better start time.
        let starting = task.statuses.iter().find(is(TaskState::TaskStarting));
        let since = running.and_then(|running| starting.unwrap_or(running).timestamp);
        let last = task.statuses.last();
        KnownTask {
            info: Arc::new(task.info.whole()),
            agent: crate::job::Agent {
                id: task.agent_id.to_string(),
                address: agent.map_or_else(String::new, |agent| agent.address.to_string()),
            },
            state,
            message: last.map(PackedStatus::message).unwrap_or_default(),
            launched_at: task.launched_at,
            running_since: since.map(Millis::from_seconds_f64),
            healthy: last.and_then(|last| last.healthy),
        }
    };
    let live = framework.tasks.values().map(|task| {
        match task.kill.is_some() && !is_terminal(task.state) {
            true => known(task, TaskState::TaskKilling),
            false => known(task, task.state),
        }
    });
    let unreachable = framework.unreachable_tasks.values();
    let unreachable = unreachable.map(|task| known(task, TaskState::TaskUnreachable));
    let completed = framework.completed_tasks.iter();
    let completed = completed.filter(|task| is_terminal(task.state));
    let completed = completed.map(|task| known(task, task.state));
    live.chain(unreachable).chain(completed).collect()
}

/// Tracks the agent data that was last passed to the runner, so that only changes are passed again.
#[derive(Debug, Default)]
pub struct AgentTracker {
    known: BTreeMap<AgentId, (Arc<Agent>, Option<Millis>)>,
    /// The cluster at the last refresh.
    seen: Option<(Registry, LeaderView)>,
}

impl AgentTracker {
    /// Passes the changed agents and the quotas to the runner.
    pub fn refresh(
        &mut self,
        jobs: &mut Jobs,
        (registry, view): (&Registry, &LeaderView),
        now: Millis,
    ) {
        let framework = FrameworkId::from(jobs.framework_id());
        let now = jobs.running_time(now);
        let ids = self.changed(registry, view).unwrap_or_else(|| {
            let removed = self.known.keys().filter(|id| registry.agent(id).is_none());
            let present = registry.agents().map(|agent| &agent.id);
            present.chain(removed).cloned().collect()
        });
        let mut changes = Vec::new();
        for id in ids {
            let Some(agent) = registry.agent(&id) else {
                changes.extend(self.known.remove(&id).map(|_| (id.to_string(), None)));
                continue;
            };
            let known = self.known.get(&id);
            let earlier = known.and_then(|(_, since)| *since);
            let earlier = earlier.filter(|_| !self.had_contact(agent, view));
            let silent_since = silent_since(agent, view, now).map(|since| earlier.unwrap_or(since));
            let seen = self.seen.as_ref();
            if known.is_some_and(|(old, since)| Arc::ptr_eq(old, agent) && *since == silent_since)
                && seen.is_some_and(|(_, before)| {
                    before.agent_health.get(&id) == view.agent_health.get(&id)
                })
            {
                continue;
            }
            let host = Host {
                conditions: condition_kinds(view, &id),
                lending: view.lending(&id).unwrap_or_default(),
                ..host(agent, &framework, jobs.default_role(), silent_since)
            };
            changes.push((id.to_string(), Some(host)));
            self.known.insert(id, (Arc::clone(agent), silent_since));
        }
        self.seen = Some((registry.clone(), view.clone()));
        jobs.update_hosts(changes);
        refresh_quotas(jobs, registry, &framework);
    }

    /// Returns whether the agent has attached, or answered an overdue ping, since the last refresh.
    /// That restarts `lost_after`, even if the contact has been lost again.
    fn had_contact(&self, agent: &Agent, view: &LeaderView) -> bool {
        let Some((_, before)) = &self.seen else {
            return false;
        };
        let id = &agent.id;
        let attached_at = view.attached_at.get(id);
        let has_attached = attached_at.is_some() && attached_at != before.attached_at.get(id);
        let missed_at = before.silent_agents.get(id);
        let has_answered = missed_at.is_some() && missed_at != view.silent_agents.get(id);
        // The leader also drops the missed pings of an agent that it marks unreachable.
        has_attached || has_answered && agent.is_reachable()
    }

    /// Returns the agents that have changed since the last refresh, or `None` if any may have.
    fn changed(&self, registry: &Registry, view: &LeaderView) -> Option<BTreeSet<AgentId>> {
        let (earlier, before) = self.seen.as_ref()?;
        if view.mass_loss.is_some() != before.mass_loss.is_some() {
            return None;
        }
        let mut changed = registry.agent_changes_since(earlier)?;
        add_differences(
            &before.connected_agents,
            &view.connected_agents,
            &mut changed,
        );
        add_differences(&before.waiting_agents, &view.waiting_agents, &mut changed);
        add_differences(&before.attached_at, &view.attached_at, &mut changed);
        add_differences(&before.agent_health, &view.agent_health, &mut changed);
        add_differences(&before.silent_agents, &view.silent_agents, &mut changed);
        Some(changed)
    }
}

/// Adds the agents that are in only one of two versions of a map, or have different values.
fn add_differences<V: PartialEq>(
    old: &Map<AgentId, V>,
    new: &Map<AgentId, V>,
    changed: &mut BTreeSet<AgentId>,
) {
    if old.ptr_eq(new) {
        return;
    }
    let mut old = old.iter().peekable();
    for (id, value) in new {
        // The versions share most entries, whose IDs need not be read.
        if old.next_if(|(other, _)| std::ptr::eq(*other, id)).is_some() {
            continue;
        }
        while let Some((removed, _)) = old.next_if(|(other, _)| *other < id) {
            changed.insert(removed.clone());
        }
        if old.next_if(|(other, _)| *other == id) != Some((id, value)) {
            changed.insert(id.clone());
        }
    }
    changed.extend(old.map(|(removed, _)| removed.clone()));
}

fn condition_kinds(view: &LeaderView, agent: &AgentId) -> Vec<String> {
    let conditions = view.conditions(agent).iter();
    conditions.map(|condition| condition.kind.clone()).collect()
}

/// Returns when contact with an agent was lost, or `now` if the leader does not know the time.
fn silent_since(agent: &Agent, view: &LeaderView, now: Millis) -> Option<Millis> {
    // When many agents are missing, the cause is probably a network failure. The leader then marks
    // none of them unreachable, and their tasks must not be replaced either.
    if view.mass_loss.is_some() && agent.is_reachable() {
        return None;
    }
    if !agent.is_reachable() {
        Some(now)
    } else if view.waiting_agents.contains_key(&agent.id) {
        None
    } else if view.connected_agents.contains_key(&agent.id) {
        view.silent_agents.get(&agent.id).copied()
    } else if view.attached_at.contains_key(&agent.id) {
        Some(now)
    } else {
        // The agent may only be waiting for its turn to attach to the new leader.
        Some(now.max(view.announced_by))
    }
}

fn host(agent: &Agent, framework: &FrameworkId, role: &str, silent_since: Option<Millis>) -> Host {
    let (volumes, total) = agent
        .total
        .non_revocable()
        .partition(Resource::is_persistent_volume);
    let others = agent.used_by.iter().filter(|(id, _)| *id != framework);
    let foreign: Resources = others.map(|(_, used)| used).sum();
    let lent_to_others = foreign.revocable().quantities();
    let foreign = foreign
        .non_revocable()
        .unallocated()
        .filter(|it| !it.is_persistent_volume());
    let mut host = Host {
        attributes: cluster::attributes(&agent.info.hostname, &agent.info.attributes),
        state: match (agent.drain.is_some(), agent.may_be_offered()) {
            (true, _) => HostState::Draining,
            (_, false) => HostState::Inactive,
            (_, true) => HostState::Active,
        },
        silent_since,
        volumes,
        lent_to_others,
        ..Host::default()
    };
    let has_reservations = !total.iter().all(Resource::is_unreserved);
    let resources = (total, foreign);
    host.set_share(role, &resources);
    host.reservations = has_reservations.then_some(resources);
    host
}

/// Passes on the quotas of all roles, because a plan may be for a role that has no jobs yet.
fn refresh_quotas(jobs: &mut Jobs, registry: &Registry, framework: &FrameworkId) {
    let roles = registry
        .quotas()
        .map(|(role, _)| (role.as_str(), Quantities::new()));
    let mut foreign: BTreeMap<&str, Quantities> = roles.collect();
    if !foreign.is_empty() {
        let others = registry.frameworks().filter(|other| other.id != *framework);
        for (role, amounts) in others.flat_map(|other| &other.charged) {
            for role in ancestors(role).chain([role.as_str()]) {
                foreign.entry(role).and_modify(|sum| *sum += amounts);
            }
        }
    }
    let (mut quotas, mut guarantees) = (Vec::new(), BTreeMap::new());
    for (role, quota) in registry.quotas() {
        let foreign = foreign.remove(role.as_str()).unwrap_or_default();
        // The allocator honours only the guarantees of top-level roles.
        if !quota.guarantees.is_empty() && !role.contains('/') {
            let (amounts, foreign) = (quota.guarantees.clone(), foreign.clone());
            guarantees.insert(role.to_string(), Guarantee { amounts, foreign });
        }
        let (role, limits) = (role.to_string(), quota.limits.clone());
        quotas.push(Quota {
            role,
            limits,
            foreign,
        });
    }
    jobs.set_quotas(quotas);
    jobs.set_guarantees(guarantees);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_added_removed_and_changed_entries_differ() {
        let entries = ["b", "c", "e", "f", "g", "h"].map(|id| (AgentId::from(id), 1));
        let old: Map<AgentId, i32> = entries.into_iter().collect();
        let mut new = old.remove("b").remove("e").remove("h");
        for (id, value) in [("a", 1), ("d", 1), ("f", 2), ("g", 1)] {
            new.insert_mut(id.into(), value);
        }
        let mut changed = BTreeSet::new();
        add_differences(&old, &new, &mut changed);
        let changed: String = changed.iter().map(AgentId::as_str).collect();
        assert_eq!(changed, "abdefh");
    }
}
