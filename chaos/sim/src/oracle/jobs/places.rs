//! Property: no instance on a healthy agent waits for room that it had. After every log entry, the
//! resources of its last task are unused until it has another, and in the end it runs again. For
//! an instance with volumes, that also holds through maintenance.
//!
//! Only the scenario with a full queue is judged, in which no service is scaled or cancelled.

use std::collections::{BTreeMap, BTreeSet};

use caprock_model::task::is_terminal;
use caprock_model::{AgentId, Resource, Resources, TaskId, marks};
use caprock_proto::mesos::v1::TaskState;

use super::{JOBS, Slot, parse};
use crate::agent::AgentHost;
use crate::world::World;

#[derive(Debug, Default)]
pub(super) struct Places {
    /// The last task of each instance that has run, with its agent and its resources.
    had: BTreeMap<Slot, (TaskId, AgentId, Resources)>,
    /// Those of them that have run a working version since they last lost their place. The others
    /// have had room only for a broken version, and their rollback may need more.
    proven: BTreeSet<Slot>,
    /// The persistence ID of each instance's volume.
    volumes: BTreeMap<Slot, String>,
    /// The instances whose volume no agent has. The operator may have wiped it during maintenance.
    away: BTreeSet<Slot>,
    /// Whether the user has begun to cancel all jobs.
    pub is_closed: bool,
}

impl World {
    pub(in crate::oracle) fn judge_places(&mut self, member: usize) {
        let (places, registry) = (
            &mut self.oracles.jobs.places,
            &self.members[member].registry,
        );
        let runner = registry.framework(&caprock_model::job_runner::id(1).into());
        let Some(runner) = runner.filter(|_| self.case.has_full_queue() && !places.is_closed)
        else {
            return;
        };
        let mut present = BTreeSet::new();
        for task in runner.tasks.values() {
            let instance = parse(&task.id).filter(|it| !["long", "short"].contains(&it.0));
            let Some((_, slot)) = instance else { continue };
            if is_terminal(task.latest_state) {
                continue;
            }
            present.insert(slot);
            let has_run = task.state == TaskState::TaskRunning;
            let is_new = (places.had.get(&slot)).map_or(has_run, |it| it.0 != task.id);
            if is_new && task.kill.is_none() {
                let resources = task.resources.filter(|it| !it.is_persistent_volume());
                let place = (
                    task.id.clone(),
                    task.agent_id.clone(),
                    resources.unallocated(),
                );
                places.had.insert(slot, place);
                let volume = task.resources.iter().find_map(Resource::persistence_id);
                places
                    .volumes
                    .extend(volume.map(|id| (slot, id.to_owned())));
            }
        }
        places.had.retain(|slot, (_, agent, _)| {
            let (stops, harm) = (&self.oracles.jobs.stops, &self.oracles.harm);
            match (registry.agent(agent), places.volumes.get(slot)) {
                (Some(it), Some(_)) => it.is_reachable() && !harm.may_lose(agent, true),
                (Some(it), None) => {
                    it.may_be_offered()
                        && !harm.may_lose(agent, true)
                        && !stops.had_maintenance(agent)
                }
                (None, Some(volume)) if stops.was_vacated(agent) => {
                    let is_volume = |it: &Resource| it.persistence_id() == Some(volume.as_str());
                    if let Some(back) = registry.agents().find(|it| it.total.iter().any(is_volume))
                    {
                        *agent = back.id.clone();
                    }
                    true
                }
                (None, _) => false,
            }
        });
        let away = places
            .had
            .iter()
            .filter(|it| registry.agent(&it.1.1).is_none());
        places.away = away.map(|(slot, _)| *slot).collect();
        places.proven.retain(|slot| places.had.contains_key(slot));
        for (slot, (task, ..)) in &places.had {
            if !places.proven.contains(slot) && serving(&self.agents).any(|it| it == task.as_str())
            {
                places.proven.insert(*slot);
            }
        }
        let mut needed: BTreeMap<&AgentId, Resources> = BTreeMap::new();
        let mut down = places.had.iter().filter(|it| !present.contains(it.0));
        let violation = down.find_map(|(_, (task, id, resources))| {
            let (agent, needed) = (registry.agent(id)?, needed.entry(id).or_default());
            *needed += resources;
            let free = &agent.total - &agent.used.unallocated();
            let text =
                || format!("the successor of {task} waits for room that it had: {free} is free");
            (!free.contains(needed)).then(text)
        });
        if let Some(text) = violation {
            self.fail(JOBS, text);
        }
    }

    /// Checks that each instance that had room for a working version runs one.
    pub(super) fn check_places(&self) -> Result<(), String> {
        let serving = serving(&self.agents).filter_map(|it| Some(parse(it)?.1));
        let (serving, places) = (BTreeSet::from_iter(serving), &self.oracles.jobs.places);
        let down = places.had.iter().filter(|it| !serving.contains(it.0));
        let mut down = down.filter(|it| !places.away.contains(it.0));
        marks::reach_if(
            "rollback_waits_for_room_that_it_never_had",
            down.clone().count() > 0,
        );
        match down.find(|(slot, _)| places.proven.contains(slot)) {
            Some((_, (task, ..))) => Err(format!("{task} has no successor, although it had room")),
            None => Ok(()),
        }
    }
}

/// Returns the tasks whose process runs a version that works.
fn serving(agents: &[AgentHost]) -> impl Iterator<Item = &str> {
    let containers = agents.iter().flat_map(|host| host.containers.values());
    let serving = containers.filter(|it| it.is_alive() && it.command.starts_with("serve"));
    serving.filter_map(|it| it.task.as_deref())
}
