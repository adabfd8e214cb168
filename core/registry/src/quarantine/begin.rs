//! Turns a restored or recovered state into the first state of a new epoch. This happens offline,
//! before a snapshot is written, and gives the same result on every member.

use std::sync::Arc;

use caprock_model::{AgentId, FrameworkId, TaskId};
use caprock_proto::caprock::registry::held_action::Action;
use caprock_proto::caprock::registry::{
    DrainAgent, HeldAction, HeldBackupCommand, HeldDestroy, JobRecord, LogGap, RequestKill,
};

use super::{BACKUP_COMMAND_ITEM, Quarantine};
use crate::{Machine, Registry, Set};

/// How a cluster starts again after it has lost its quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restart {
    /// Nothing is killed or repeated until an operator agrees. A snapshot, and the log of a member,
    /// may lack any number of changes.
    Restore,
    /// Without asking an operator.
    RestoreWithoutQuarantine,
}

impl Registry {
    /// Starts the quarantine, and writes the job runner's part of it. Actions that an earlier
    /// restore has quarantined remain so.
    pub fn begin_quarantine(&mut self, restart: Restart, job_records: &[JobRecord]) {
        let mut quarantine = self.quarantine.as_deref().cloned().unwrap_or_default();
        quarantine.is_enabled = restart != Restart::RestoreWithoutQuarantine;
        quarantine.lost_entries.retain(|gap| gap.before != 0);
        let (after, before) = (self.applied, 0);
        quarantine.lost_entries.push(LogGap { after, before });
        quarantine.spared_frameworks = Set::default();
        if restart == Restart::Restore {
            quarantine.restored_index = self.applied;
        }
        // The log always adopts the resources of a Mesos agent.
        for agent in self.agents().filter(|agent| !agent.is_mesos()) {
            quarantine.unreported.insert_mut(agent.id.clone());
            if agent.is_reachable() {
                quarantine.awaited.insert_mut(agent.id.clone());
            }
        }
        if quarantine.is_enabled {
            self.quarantine_frameworks(&mut quarantine);
            self.quarantine_agents(&mut quarantine);
            self.quarantine_machines(&mut quarantine);
        }
        for record in job_records {
            self.put_job_record(record);
        }
        self.forget_submitters();
        self.quarantine = Some(Arc::new(quarantine));
        self.ledger = self.measure_all();
    }

    /// Adds the backup command to the quarantine that has begun. A recovery does not do that,
    /// because it continues on a master that has run the command already.
    pub fn hold_backup_command(&mut self) {
        if self.has_backup_command()
            && let Some(quarantine) = self.quarantine_mut()
        {
            let action = Action::BackupCommand(HeldBackupCommand {});
            quarantine.add(BACKUP_COMMAND_ITEM.to_owned(), action);
        }
    }

    /// Stops the failover timeouts, and quarantines the requested kills. The job runner's kills
    /// continue: its task IDs are unique, and nothing revokes its decision to stop a task.
    fn quarantine_frameworks(&mut self, quarantine: &mut Quarantine) {
        let ids = self.frameworks.keys();
        let ids = ids.filter(|id| !self.is_job_runner(id));
        for id in ids.cloned().collect::<Vec<FrameworkId>>() {
            let Some(framework) = self.framework_mut(&id) else {
                continue;
            };
            (framework.subscribed, framework.deadline) = (false, None);
            let killed = framework.tasks.values();
            let killed = killed.filter(|task| task.kill.is_some() && !task.has_ended());
            for task_id in killed.map(|it| it.id.clone()).collect::<Vec<TaskId>>() {
                let task = framework.tasks.get_mut(&task_id).map(Arc::make_mut);
                let kill = RequestKill {
                    framework_id: id.to_string(),
                    task_id: task_id.to_string(),
                    kill_policy: task.and_then(|task| task.kill.take()?.policy),
                    requested_by: None,
                };
                quarantine.add(format!("kill/{id}/{task_id}"), Action::Kill(kill));
            }
        }
    }

    /// Quarantines drains, also finished ones, because the agent may have been reactivated and used
    /// since. Removes the pending operations that may have been performed and then undone.
    fn quarantine_agents(&mut self, quarantine: &mut Quarantine) {
        let ids = self.irregular_agents().map(|agent| agent.id.clone());
        for id in ids.collect::<Vec<AgentId>>() {
            let Some(agent) = self.agent_mut(&id) else {
                continue;
            };
            if let Some(drain) = agent.drain.take() {
                let drain = DrainAgent {
                    agent_id: id.to_string(),
                    config: Some(drain.config),
                    // The deadline was meant for the cluster as it was before the restore.
                    force_after_ms: None,
                };
                quarantine.add(format!("drain/{id}"), Action::Drain(drain));
            }
            let operations = agent.operations.clone();
            for operation in operations.values().filter(|it| it.is_pending()) {
                if agent.is_mesos() {
                    continue;
                }
                agent.operations.remove_mut(&operation.uuid);
                for volume in operation.info.destroy.iter().flat_map(|it| &it.volumes) {
                    let persistence = volume.disk.as_ref().and_then(|it| it.persistence.as_ref());
                    let name = persistence.map_or("", |it| &it.id);
                    let mut volume = volume.clone();
                    volume.allocation_info = None;
                    let destroy = HeldDestroy {
                        agent_id: id.to_string(),
                        volume: Some(volume),
                    };
                    quarantine.add(format!("volume/{id}/{name}"), Action::Destroy(destroy));
                }
            }
        }
    }

    /// Brings machines up, because an agent on a machine that is down has to kill its tasks.
    fn quarantine_machines(&mut self, quarantine: &mut Quarantine) {
        let machines = self.maintenance.machines().map(|(id, _)| id);
        let down = machines.filter(|id| self.maintenance.is_down(id));
        for id in down.cloned().collect::<Vec<_>>() {
            self.maintenance.down.remove_mut(&Machine::from(&id));
            let names = [id.hostname(), id.ip()].into_iter();
            let name = Vec::from_iter(names.filter(|it| !it.is_empty())).join("/");
            quarantine.add(format!("machine/{name}"), Action::TakeDown(id));
        }
    }
}

impl Quarantine {
    fn add(&mut self, item: String, action: Action) {
        let action = Some(action);
        (self.actions).insert_mut(item.clone(), HeldAction { item, action });
    }
}
