//! Ties the instances of services to the agents that hold their persistent volumes.
//!
//! A binding is written before the first launch of an instance. It belongs to the name of the
//! service, so it outlives scaling and cancellation. The runner never destroys a volume: a binding
//! ends when an operator has destroyed its volumes, or when a user detaches the instance.

use std::collections::{BTreeMap, BTreeSet};

use caprock_jobs::record::Key;
use caprock_jobs::spec::Spec;
use caprock_jobs::view::VolumeSummary;
use caprock_jobs::{Index, JobId};
use caprock_model::{Millis, Quantities, Resource, Scalar};

use crate::cluster::{Host, Hosts};
use crate::faults::{self, Fault};
use crate::job::{Killed, Live, Run};
use crate::runner::requests::submit::invalid;
use crate::runner::{Changed, Jobs, Refusal};
use crate::task::{self, volumes};

/// Where the volumes of one instance are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VolumeBinding {
    pub agent: String,
    pub hostname: String,
    /// The user whose task last had the volumes.
    pub user: String,
    pub role: String,
    /// Whether the agent has reported the volumes. Until then, the launch may have been lost.
    pub created: bool,
    /// Set while the volumes of a moved service have their former role and ID.
    pub former: Option<FormerVolumes>,
}

/// The qualified name and the role that a service had before it moved to another team.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FormerVolumes {
    pub name: String,
    pub role: String,
}

impl VolumeBinding {
    pub(super) fn volumes_on<'a>(
        &'a self,
        host: Host<'a>,
        (name, index): &(String, Index),
    ) -> impl Iterator<Item = (&'a str, &'a Resource)> + use<'a> {
        let current = volumes::of_instance(&host.stock.total, &self.role, name, *index);
        current.chain(self.former_volumes_on(host, *index))
    }

    /// Returns the volumes that have yet to be renamed.
    pub(super) fn former_volumes_on<'a>(
        &'a self,
        host: Host<'a>,
        index: Index,
    ) -> impl Iterator<Item = (&'a str, &'a Resource)> + use<'a> {
        let (former, total) = (self.former.iter(), &host.stock.total);
        former.flat_map(move |it| volumes::of_instance(total, &it.role, &it.name, index))
    }
}

/// The bindings, by service name and instance index.
#[derive(Clone, Debug, Default)]
pub(crate) struct VolumeBindings {
    all: BTreeMap<(String, Index), VolumeBinding>,
    /// The bindings that have former volumes.
    moving: BTreeSet<(String, Index)>,
}

impl VolumeBindings {
    pub fn get(&self, name: &str, index: Index) -> Option<&VolumeBinding> {
        self.all.get(&(name.to_owned(), index))
    }

    pub fn of(
        &self,
        name: &str,
    ) -> impl Iterator<Item = (&(String, Index), &VolumeBinding)> + use<'_> {
        let name = name.to_owned();
        self.all
            .range((name.clone(), Index::MIN)..=(name, Index::MAX))
    }

    pub fn load(&mut self, key: (String, Index), binding: VolumeBinding) {
        match binding.former {
            Some(_) => self.moving.insert(key.clone()),
            None => self.moving.remove(&key),
        };
        self.all.insert(key, binding);
    }

    /// Returns the bindings whose volumes have yet to be renamed.
    pub fn moving(&self) -> impl Iterator<Item = (&(String, Index), &VolumeBinding)> {
        self.moving.iter().map(|key| (key, &self.all[key]))
    }

    pub fn set(
        &mut self,
        key: (String, Index),
        binding: Option<VolumeBinding>,
        changed: &mut Changed,
    ) {
        if self.all.get(&key) != binding.as_ref() {
            changed.insert(Key::VolumeBinding(key.0.clone(), key.1));
            match binding {
                Some(binding) => self.load(key, binding),
                None => {
                    self.moving.remove(&key);
                    self.all.remove(&key);
                }
            }
        }
    }

    /// Compares the bindings with the volumes that the agents have, and returns whether one has
    /// changed. If no launch is in flight, `launched` has the instances that have a task with
    /// volumes. Those of the others will not be created any more.
    pub fn review(
        &mut self,
        hosts: &Hosts,
        launched: Option<&BTreeSet<(String, Index)>>,
        changed: &mut Changed,
    ) -> bool {
        if !hosts.are_known {
            return false;
        }
        let mut changes = Vec::new();
        for (key, binding) in &self.all {
            let has_volumes = |host| binding.volumes_on(host, key).next().is_some();
            let home = hosts.get(&binding.agent);
            let holder = match home {
                Some(host) => has_volumes(host).then_some(host),
                // An agent that registers with a new ID may bring its volumes along.
                None => {
                    (hosts.iter()).find(|it| it.hostname() == binding.hostname && has_volumes(*it))
                }
            };
            let (holder, is_known) = (holder.map(|host| host.id.as_str()), home.is_some());
            // After a launch with an unknown outcome, the supply shows its volumes only later.
            let launch_is_lost = || launched.is_some_and(|it| !it.contains(key));
            match holder {
                Some(agent) if binding.created && agent == binding.agent => {}
                Some(agent) => {
                    let mut binding = binding.clone();
                    (binding.agent, binding.created) = (agent.to_owned(), true);
                    changes.push((key.clone(), Some(binding)));
                }
                None if is_known && (binding.created || launch_is_lost()) => {
                    changes.push((key.clone(), None));
                }
                None => {}
            }
        }
        let has_changed = !changes.is_empty();
        for (key, binding) in changes {
            self.set(key, binding, changed);
        }
        has_changed
    }

    /// Rejects a specification that could not use the volumes that its instances already have.
    pub fn check(&self, hosts: &Hosts, spec: &Spec, role: &str) -> Result<(), Refusal> {
        if !spec.is_stateful() {
            return Ok(());
        }
        let name = spec.qualified_name();
        let mut formers = self
            .moving()
            .filter_map(|(_, binding)| binding.former.as_ref());
        if formers.any(|former| former.name == name) {
            let text = "volumes of this name are moving to another team: try again when they have";
            return Err(invalid(spec, "name", text.to_owned()));
        }
        if role == "*" {
            let text = "persistent volumes cannot be reserved for the role '*': set another role";
            return Err(invalid(spec, "role", text.to_owned()));
        }
        if let Some((_, binding)) = self.of(&name).find(|it| it.1.role != role) {
            let text = format!(
                "its volumes are reserved for the role '{}': keep that role, or use another name",
                binding.role
            );
            return Err(invalid(spec, "role", text));
        }
        for volume in self.summaries(hosts, &name) {
            let mut requested = spec.persistent_volumes();
            let requested = requested.find(|(_, name, _)| *name == volume.name);
            if let (Some((.., size)), Some(actual)) = (requested, volume.size_mb)
                && volume.index.0 < spec.count
                && Scalar::from_f64(size.0) > Scalar::from_f64(actual)
            {
                let text = format!(
                    "the volume {} on {} has {actual} MB and is not resized: keep its size, or \
                     enlarge it first with the operator call GROW_VOLUME",
                    volume.id, volume.hostname
                );
                return Err(invalid(spec, "volumes", text));
            }
        }
        Ok(())
    }

    fn summaries(&self, hosts: &Hosts, name: &str) -> Vec<VolumeSummary> {
        let mut summaries = Vec::new();
        for (key, binding) in self.of(name) {
            let summary = |volume: &str, size_mb| VolumeSummary {
                index: key.1,
                name: volume.to_owned(),
                id: volumes::id(name, key.1, volume),
                agent_id: binding.agent.clone(),
                hostname: binding.hostname.clone(),
                size_mb,
            };
            match hosts.get(&binding.agent) {
                Some(host) => {
                    for (volume, entry) in binding.volumes_on(host, key) {
                        summaries.push(summary(volume, entry.scalar().map(Scalar::to_f64)));
                    }
                }
                None => summaries.push(summary("*", None)),
            }
        }
        summaries
    }

    /// Returns the volume binding that determines the agent of a run.
    pub fn binding(&self, hosts: &Hosts, spec: &Spec, index: Index) -> Option<&VolumeBinding> {
        if !spec.is_stateful() || faults::is(Fault::ForgetVolumeBindings) {
            return None;
        }
        let binding = self.get(&spec.qualified_name(), index)?;
        let key = (spec.qualified_name(), index);
        let has_volumes = |host| binding.volumes_on(host, &key).next().is_some();
        // If the agent was removed just after the launch, it may hold volumes that it never
        // reported.
        (binding.created || hosts.get(&binding.agent).is_none_or(has_volumes)).then_some(binding)
    }

    /// Returns the resources that a run's task needs, including disk space for the volumes that it
    /// lacks.
    pub fn demand(&self, hosts: &Hosts, spec: &Spec, index: Index) -> Quantities {
        let mut demand = task::demand(spec);
        for (_, name, size) in spec.persistent_volumes() {
            let key = (spec.qualified_name(), index);
            let exists = self.binding(hosts, spec, index).is_some_and(|binding| {
                let host = hosts.get(&binding.agent);
                host.is_some_and(|host| binding.volumes_on(host, &key).any(|it| it.0 == name))
            });
            if !exists {
                demand.put("disk".into(), Scalar::from_f64(size.0));
            }
        }
        demand
    }

    /// Records that an instance is about to be launched with its volumes on an agent.
    pub fn bind(
        &mut self,
        hosts: &Hosts,
        (spec, index, role): (&Spec, Index, &str),
        agent: &str,
        changed: &mut Changed,
    ) {
        let binding = VolumeBinding {
            agent: agent.to_owned(),
            hostname: hosts.get(agent).map_or("", Host::hostname).to_owned(),
            user: spec.user.clone(),
            role: role.to_owned(),
            created: self.binding(hosts, spec, index).is_some(),
            former: None,
        };
        let key = (spec.qualified_name(), index);
        self.set(key, Some(binding), changed);
    }
}

impl Jobs {
    /// Ends the bindings whose launch was lost. No launch may be in flight.
    pub(crate) fn settle_volume_bindings(&mut self) {
        let mut launched = BTreeSet::new();
        for job in self.services.all(&self.jobs) {
            let tasks = job.live().filter(|it| it.has_volumes);
            launched.extend(tasks.map(|it| (job.spec.qualified_name(), it.index)));
        }
        let volumes = &mut self.services.volumes;
        let has_changed = volumes.review(&self.hosts, Some(&launched), &mut self.changed);
        self.queue.wake_if(has_changed);
    }

    /// Returns the persistent volumes of a service, including those that no instance uses.
    pub fn volumes_of_service(&self, id: JobId) -> Vec<VolumeSummary> {
        let service = self.jobs.get(&id).filter(|job| job.is_service());
        service.map_or_else(Vec::new, |job| {
            (self.services.volumes).summaries(&self.hosts, &job.spec.qualified_name())
        })
    }

    /// Lets an instance whose agent is unavailable start elsewhere with empty volumes.
    pub(crate) fn detach(&mut self, now: Millis, id: JobId, index: Index) -> Result<(), Refusal> {
        let name = self.jobs[&id].spec.qualified_name();
        let Some(binding) = self.services.volumes.get(&name, index) else {
            return Err(Refusal::Conflict(format!(
                "instance {index} of '{name}' has no volumes: see 'caprock job status {name}'"
            )));
        };
        if !self.hosts.are_known
            || self
                .hosts
                .get(&binding.agent)
                .is_some_and(Host::accepts_tasks)
        {
            return Err(Refusal::Conflict(format!(
                "the volumes of instance {index} are available on {}: to move the instance without \
                 its data, drain or deactivate that agent first",
                binding.hostname
            )));
        }
        (self.services.volumes).set((name, index), None, &mut self.changed);
        self.queue.wake();
        let run = self.jobs.run(id, index);
        if run.and_then(Run::live).and_then(Live::lost_since).is_some() {
            let message = "it was detached from its volumes".to_owned();
            self.abandon_live(now, (id, index), message);
        } else {
            self.kill_live(id, index, Killed::Replaced);
        }
        Ok(())
    }
}
