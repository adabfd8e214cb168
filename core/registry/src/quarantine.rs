//! What a restored or recovered cluster remembers about the entries that it has lost, and the
//! actions that it quarantines until an operator agrees.
//!
//! Such an action is removed from the state that would trigger it, and kept here. The leader thus
//! needs no rule for it, and an operator carries it out with the ordinary call. The job runner
//! keeps its own quarantined work in job records.

mod begin;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use caprock_model::{AgentId, FrameworkId, Resource, TaskId};
use caprock_proto::caprock::registry::held_action::Action;
use caprock_proto::caprock::registry::{FoundVolume, HeldAction, HoldRecord, LogGap};

use crate::{Agent, Framework, LogIndex, Map, Registry, Set, Task};

pub use begin::Restart;

/// The prefix of the item that stands for an awaited agent.
pub const AGENT_ITEM: &str = "agent/";
/// The prefix of the item that stands for a framework whose removal is quarantined.
pub const FRAMEWORK_ITEM: &str = "framework/";

/// The name of the setting that copies backups.
pub const BACKUP_COMMAND: &str = "snapshot-command";
/// The item that holds that setting.
const BACKUP_COMMAND_ITEM: &str = "setting/snapshot-command";

/// The state of a cluster that was restored or recovered. It stays for the life of the cluster,
/// because an agent may return at any time.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Quarantine {
    /// Whether anything waits for an operator. Otherwise only the agents' state is adopted.
    pub is_enabled: bool,
    /// The volumes that agents have reported and that the log lacked, in the order of the reports.
    pub found_volumes: rpds::VectorSync<FoundVolume>,
    /// The launches up to this index may have run already, and are not sent again.
    pub restored_index: LogIndex,
    lost_entries: Vec<LogGap>,
    /// The agents whose reservations and volumes in the log may be out of date.
    unreported: Set<AgentId>,
    /// The part of `unreported` that new volumes wait for.
    awaited: Set<AgentId>,
    actions: Map<String, HeldAction>,
    spared_frameworks: Set<FrameworkId>,
}

impl Quarantine {
    /// Returns whether a task was launched by an entry that this cluster has lost.
    pub fn has_lost_launch(&self, task: &Task) -> bool {
        let at = task.launch_index;
        let is_inside = |gap: &LogGap| gap.after < at && (at < gap.before || gap.before == 0);
        // A Mesos agent does not report the index.
        at == 0 || self.lost_entries.iter().any(is_inside)
    }

    /// Returns whether an agent of the restored state has not reported yet.
    pub fn is_unreported(&self, agent: &AgentId) -> bool {
        self.unreported.contains(agent)
    }

    pub(crate) fn to_record(&self) -> HoldRecord {
        let names = |set: &Set<AgentId>| set.iter().map(AgentId::to_string).collect();
        let spared = self.spared_frameworks.iter();
        HoldRecord {
            enabled: self.is_enabled,
            gaps: self.lost_entries.clone(),
            unreported_agents: names(&self.unreported),
            awaited_agents: names(&self.awaited),
            actions: self.actions.values().cloned().collect(),
            spared_frameworks: spared.map(FrameworkId::to_string).collect(),
            found_volumes: self.found_volumes.iter().cloned().collect(),
            restored_index: self.restored_index,
        }
    }

    pub(crate) fn from_record(record: &HoldRecord) -> Self {
        let ids = |names: &[String]| names.iter().map(|it| it.as_str().into()).collect();
        let (actions, spared) = (record.actions.iter(), record.spared_frameworks.iter());
        Self {
            is_enabled: record.enabled,
            found_volumes: record.found_volumes.iter().cloned().collect(),
            restored_index: record.restored_index,
            lost_entries: record.gaps.clone(),
            unreported: ids(&record.unreported_agents),
            awaited: ids(&record.awaited_agents),
            actions: actions.map(|it| (it.item.clone(), it.clone())).collect(),
            spared_frameworks: spared.map(|it| it.as_str().into()).collect(),
        }
    }
}

impl Registry {
    /// Returns the quarantine, if the cluster was ever restored or recovered. The pointer changes
    /// only when the quarantine does.
    pub fn quarantine(&self) -> Option<&Arc<Quarantine>> {
        self.quarantine.as_ref()
    }

    /// Returns whether the next report of an agent replaces its reservations and volumes.
    pub fn awaits_report(&self, agent: &AgentId) -> bool {
        self.quarantine()
            .is_some_and(|quarantine| quarantine.is_unreported(agent))
    }

    /// Returns the agents that may have volumes and tasks that the log lacks. If no operator is
    /// asked, the wait for an agent ends when it becomes unreachable.
    pub fn awaited_agents(&self) -> impl Iterator<Item = &Arc<Agent>> {
        self.quarantine().into_iter().flat_map(|quarantine| {
            let agents = quarantine.awaited.iter().filter_map(|id| self.agent(id));
            agents.filter(|agent| quarantine.is_enabled || agent.is_reachable())
        })
    }

    /// Returns whether a framework without a scheduler is kept although its time is up, because its
    /// removal would kill tasks.
    pub fn keeps_framework(&self, framework: &Framework) -> bool {
        let has_tasks = !framework.tasks.is_empty() || !framework.unreachable_tasks.is_empty();
        self.quarantine()
            .is_some_and(|quarantine| quarantine.is_enabled)
            && !framework.subscribed
            && framework.deadline.is_none()
            && !framework.is_job_runner
            && (has_tasks || self.awaited_agents().next().is_some())
    }

    /// Returns the frameworks that are kept, and about which no operator has decided.
    pub fn quarantined_frameworks(&self) -> impl Iterator<Item = &Arc<Framework>> {
        self.quarantine().into_iter().flat_map(|quarantine| {
            let kept = self.frameworks().filter(|it| self.keeps_framework(it));
            kept.filter(|it| !quarantine.spared_frameworks.contains(&it.id))
        })
    }

    /// Returns the quarantined actions that could be carried out now.
    pub fn quarantined_actions(&self) -> impl Iterator<Item = &HeldAction> {
        let actions = self
            .quarantine()
            .into_iter()
            .flat_map(|it| it.actions.values());
        actions.filter(|it| self.would_have_effect(it))
    }

    /// Returns whether the masters must not run the backup command yet.
    pub fn holds_backup_command(&self) -> bool {
        self.quarantine()
            .is_some_and(|it| it.actions.contains_key(BACKUP_COMMAND_ITEM))
    }

    fn has_backup_command(&self) -> bool {
        (self.settings().encrypted.iter()).any(|name| name == BACKUP_COMMAND)
    }

    /// Returns whether an action has been neither carried out nor overtaken by another change.
    fn would_have_effect(&self, quarantined: &HeldAction) -> bool {
        let agent = |id: &str| self.agent(&AgentId::from(id));
        match &quarantined.action {
            Some(Action::Kill(kill)) => {
                let framework = FrameworkId::from(kill.framework_id.as_str());
                let task = self.task(&framework, &TaskId::from(kill.task_id.as_str()));
                task.is_some_and(|task| task.kill.is_none() && !task.has_ended())
            }
            Some(Action::Drain(drain)) => {
                agent(&drain.agent_id).is_some_and(|it| it.deactivated && it.drain.is_none())
            }
            Some(Action::TakeDown(machine)) => {
                let machines = std::slice::from_ref(machine);
                self.maintenance.check_start(machines).is_ok()
            }
            Some(Action::Destroy(destroy)) => agent(&destroy.agent_id).is_some_and(|agent| {
                let volume = destroy.volume.as_ref().map(Resource::from_proto);
                let volume = volume.and_then(Result::ok);
                self.awaits_report(&agent.id) || volume.is_some_and(|it| has_volume(agent, &it))
            }),
            Some(Action::BackupCommand(_)) => self.has_backup_command(),
            None => false,
        }
    }

    /// Updates the quarantine before the entry at this index is applied. An action that has lost
    /// its effect is dropped, so that it cannot apply to a later task, drain or volume of that
    /// name.
    pub(crate) fn review_quarantine(&mut self, at: LogIndex) {
        let Some(quarantine) = self.quarantine() else {
            return;
        };
        let is_open = quarantine
            .lost_entries
            .last()
            .is_some_and(|gap| gap.before == 0);
        let moot = quarantine.actions.values();
        let moot = moot.filter(|it| !self.would_have_effect(it));
        let moot: Vec<String> = moot.map(|it| it.item.clone()).collect();
        if is_open
            && let Some(gap) = self
                .quarantine_mut()
                .and_then(|it| it.lost_entries.last_mut())
        {
            gap.before = at;
        }
        self.discard_quarantined(&moot);
    }

    /// Drops quarantined actions, stops waiting for agents, and spares frameworks. Unknown items
    /// are ignored, so that this can be repeated.
    pub(crate) fn discard_quarantined(&mut self, items: &[String]) {
        for item in items {
            let Some(quarantine) = self.quarantine_mut() else {
                return;
            };
            if let Some(agent) = item.strip_prefix(AGENT_ITEM) {
                quarantine.awaited.remove_mut(&AgentId::from(agent));
            } else if let Some(framework) = item.strip_prefix(FRAMEWORK_ITEM) {
                quarantine.spared_frameworks.insert_mut(framework.into());
            } else {
                quarantine.actions.remove_mut(item);
            }
        }
    }

    /// Records the report of an agent that the log did not have, or had only from before the
    /// quarantine.
    pub(crate) fn note_report(&mut self, before: Option<&Agent>, after: &Agent) {
        let Some(quarantine) = self.quarantine_mut() else {
            return;
        };
        quarantine.unreported.remove_mut(&after.id);
        quarantine.awaited.remove_mut(&after.id);
        for volume in &after.total {
            let is_new = before.is_none_or(|before| !has_volume(before, volume));
            if let Some(id) = volume.persistence_id().filter(|_| is_new) {
                quarantine.found_volumes.push_back_mut(FoundVolume {
                    agent_id: after.id.to_string(),
                    id: id.to_owned(),
                });
            }
        }
    }

    fn quarantine_mut(&mut self) -> Option<&mut Quarantine> {
        self.quarantine.as_mut().map(Arc::make_mut)
    }
}

fn has_volume(agent: &Agent, volume: &Resource) -> bool {
    agent.total.iter().any(|it| {
        it.persistence_id() == volume.persistence_id()
            && it.reservation_role() == volume.reservation_role()
    })
}
