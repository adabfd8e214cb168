//! Gives the volumes whose creation a restore or a recovery has lost back to their services.

use caprock_jobs::Index;
use caprock_jobs::record::Key;
use caprock_model::job_task::JobVolumeId;
use caprock_model::{AgentId, Resource};
use caprock_proto::caprock::registry::FoundVolume;
use caprock_registry::quarantine::Quarantine;
use caprock_registry::{Agent, Registry};

use crate::cluster::Hosts;
use crate::runner::services::Services;
use crate::runner::{Changed, JobTable, VolumeBinding};

/// Without a task or a job that names the user, only an administrator or its team gets a volume.
const UNKNOWN_USER: &str = "root";

/// The parts that a found volume concerns.
pub(super) struct Recovery<'a> {
    pub registry: &'a Registry,
    pub jobs: &'a JobTable,
    pub services: &'a mut Services,
    pub quarantine: &'a mut super::Quarantine,
    pub changed: &'a mut Changed,
}

impl Recovery<'_> {
    /// Binds each found volume once, so that `job detach` can give it up again. Until all agents
    /// have reported and all their volumes are bound, no instance gets new volumes. Returns
    /// whether the queue has to be placed again.
    pub(super) fn bind_found_volumes(&mut self, hosts: &Hosts, quarantine: &Quarantine) -> bool {
        let (registry, mut has_changed) = (self.registry, false);
        let mut awaited = registry.awaited_agents().next();
        while let Some(found) = quarantine.found_volumes.get(self.quarantine.bound_volumes) {
            let agent = registry.agent(&AgentId::from(found.agent_id.as_str()));
            let is_found = |it: &&Resource| it.persistence_id() == Some(&found.id);
            let volume = agent.and_then(|agent| agent.total.iter().find(is_found));
            if let Some((agent, volume)) = agent.zip(volume.filter(|it| it.is_job_volume())) {
                // A binding ends if the supply lacks its volumes, and the supply follows the log.
                let host = hosts.get(&found.agent_id);
                if host.is_some_and(|host| !host.stock.total.iter().any(|it| is_found(&it))) {
                    awaited = Some(agent);
                    break;
                }
                has_changed |= self.bind_found_volume(agent, found, volume);
            }
            self.quarantine.bound_volumes += 1;
            self.changed.insert(Key::BoundVolumes);
        }
        let count = registry
            .awaited_agents()
            .count()
            .max(awaited.is_some().into());
        if std::mem::replace(&mut self.quarantine.awaited_count, count) != count {
            self.quarantine.reported_at = None;
            self.quarantine.needs_reconciliation |= count == 0;
            has_changed = true;
        }
        if let Some(agent) = awaited {
            self.quarantine.awaited_agent = Some(agent.info.hostname.clone());
        }
        has_changed
    }

    /// Returns whether the bound volumes of an instance may have newer data than a found one.
    fn relies_on_binding(&self, name: &str, index: Index, is_found_in_use: bool) -> bool {
        let job = self.jobs.updatable_named(name);
        let Some((job, run)) = job.and_then(|job| Some((job, job.runs.get(index.position())?)))
        else {
            return !is_found_in_use;
        };
        let has_started_since =
            run.next_number() > self.quarantine.lowest_task_number(job.id).max(1);
        has_started_since
            || (!is_found_in_use && (run.live().is_some() || self.quarantine.is_confirmed(job.id)))
    }

    /// Returns whether the volume gets a binding.
    fn bind_found_volume(&mut self, agent: &Agent, found: &FoundVolume, volume: &Resource) -> bool {
        let registry = self.registry;
        let (Some(id), Some(role)) = (JobVolumeId::parse(&found.id), volume.reservation_role())
        else {
            return false;
        };
        let (name, index) = (id.service, Index(id.index));
        let tasks = agent.tasks.iter();
        let mut tasks = tasks.filter_map(|(framework, task)| registry.task(framework, task));
        let is_found = |it: &Resource| it.persistence_id() == Some(&found.id);
        let task = tasks.find(|task| task.resources.iter().any(is_found));
        let earlier = self.services.volumes.get(name, index);
        // Otherwise the instance has moved since the snapshot, and the found volume is current.
        let stays = |binding: &VolumeBinding| {
            binding.created
                && !registry.awaits_report(&binding.agent.as_str().into())
                && self.relies_on_binding(name, index, task.is_some())
        };
        if earlier.is_some_and(stays) {
            return false;
        }
        let user = task
            .and_then(|task| task.info.without_resources().command?.user)
            .or_else(|| Some(earlier?.user.clone()))
            .or_else(|| Some(self.jobs.updatable_named(name)?.spec.user.clone()));
        let binding = VolumeBinding {
            agent: found.agent_id.clone(),
            hostname: agent.info.hostname.clone(),
            user: user.unwrap_or_else(|| UNKNOWN_USER.to_owned()),
            role: role.to_string(),
            created: true,
            former: None,
        };
        let key = (name.to_owned(), index);
        (self.services.volumes).set(key, Some(binding), self.changed);
        self.quarantine.needs_reconciliation = true;
        true
    }
}
