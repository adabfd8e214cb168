//! An index of tasks by name. The cost of an update is proportional to the changes since the last
//! one, plus the number of frameworks if one has subscribed, changed or left. The cost of a lookup
//! is proportional to the number of instances returned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_model::job_task::JobTaskId;
use caprock_model::{AgentId, FrameworkId, TaskId};
use caprock_registry::{Agent, Framework, Map, Registry};

use crate::holders::{self, Holder};
use crate::instance::Entry;
use crate::name::{self, Key};
use crate::ordinals::{Kind, Ordinals};
use crate::unlisted::Unlisted;
use crate::view::State;

pub(crate) type TaskKey = (FrameworkId, TaskId);

/// The discoverable tasks of one state of the registry. A clone costs O(1).
#[derive(Clone, Debug)]
pub struct Catalog {
    registry: Arc<Registry>,
    holders: Arc<BTreeMap<FrameworkId, Holder>>,
    /// The agents that have stopped answering the leader.
    silent: Arc<BTreeSet<AgentId>>,
    tasks: Map<TaskKey, Arc<Entry>>,
    /// The same entries in the order of their names.
    by_name: Map<(Key, TaskKey), Arc<Entry>>,
    /// The host name of each scheduler that has one.
    schedulers: Map<(Key, FrameworkId), String>,
    instances: InstancesVersion,
    pub(crate) unlisted: Unlisted,
    pub(crate) ordinals: Ordinals,
}

/// Catalogs with equal versions have equal entries for the services of jobs.
#[derive(Clone, Debug, Default)]
pub struct InstancesVersion(Arc<()>);

impl PartialEq for InstancesVersion {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Catalog {
    /// Indexes all tasks.
    pub fn new(registry: Arc<Registry>) -> Self {
        let mut catalog = Self {
            silent: silent_agents(&registry),
            unlisted: Unlisted::new(&registry),
            ordinals: Ordinals::new(),
            registry,
            holders: Arc::default(),
            tasks: Map::new_sync(),
            by_name: Map::new_sync(),
            schedulers: Map::new_sync(),
            instances: InstancesVersion::default(),
        };
        let tasks = catalog.assign_names();
        catalog.refresh_all(tasks);
        catalog
    }

    /// Returns the registry state that this catalog indexes.
    pub fn registry(&self) -> &Arc<Registry> {
        &self.registry
    }

    pub fn instances_version(&self) -> &InstancesVersion {
        &self.instances
    }

    /// Returns the catalog of a later state.
    pub fn updated(&self, registry: Arc<Registry>) -> Self {
        let before = &self.registry;
        let tasks = registry.task_changes_since(before);
        let Some((mut tasks, changes)) = tasks.zip(registry.changes_since(before.journal_mark()))
        else {
            return Self::new(registry);
        };
        let mut next = self.clone();
        let has_changed = |id: &FrameworkId| {
            let [old, new] = [before, &registry].map(|it| it.framework(id));
            old.map(|it| (&it.info, it.registered_at)) != new.map(|it| (&it.info, it.registered_at))
        };
        let may_be_renamed = changes.frameworks.iter().any(has_changed);
        for id in &changes.agents {
            if let (Some(old), Some(new)) = (before.agent(id), registry.agent(id))
                && has_moved(old, new)
            {
                tasks.extend(new.tasks.iter().cloned());
            }
        }
        // The readiness of a task depends on its sidecars.
        let main_tasks = tasks.iter().filter_map(|(framework, task)| {
            let main = (framework.clone(), JobTaskId::main_of(task)?.into());
            self.tasks.contains_key(&main).then_some(main)
        });
        tasks.extend(main_tasks.collect::<Vec<_>>());
        next.silent = silent_agents(&registry);
        let changed = next.silent.symmetric_difference(&self.silent);
        for agent in changed.filter_map(|id| registry.agent(id)) {
            tasks.extend(agent.tasks.iter().cloned());
        }
        next.unlisted.follow_services(&registry, before);
        next.registry = registry;
        if may_be_renamed {
            tasks.extend(next.assign_names());
        }
        next.refresh_all(tasks);
        next
    }

    /// Returns the tasks of a job's service, or of `TASK.FRAMEWORK`, in a team, whether they are
    /// healthy or not.
    pub fn service<'a>(
        &'a self,
        name: &'a str,
        team: Option<&'a str>,
    ) -> impl Iterator<Item = &'a Entry> {
        let is_job = !name.contains('.');
        // `my_db` and `my-db` are different jobs with the same label.
        let of_job = is_job.then(|| {
            let entries = self.at(name::job_key(name, team));
            entries.filter(move |entry| entry.service == name)
        });
        let of_framework = (!is_job).then(|| {
            let above = team.map(name::team_key).unwrap_or_default();
            self.in_dns([above, name::key_of(name)].concat())
        });
        let entries = of_job
            .into_iter()
            .flatten()
            .chain(of_framework.into_iter().flatten());
        entries.filter(move |entry| entry.team.as_deref() == team)
    }

    /// Returns all tasks, ordered by framework and name.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.by_name.values().map(Arc::as_ref)
    }

    pub(crate) fn at(&self, key: Key) -> impl Iterator<Item = &Entry> {
        let entries = self.by_name.range((key.clone(), TaskKey::default())..);
        let entries = entries.take_while(move |((other, _), _)| *other == key);
        entries.map(|(_, entry)| entry.as_ref())
    }

    /// Returns the tasks that a DNS name stands for.
    pub(crate) fn in_dns(&self, key: Key) -> impl Iterator<Item = &Entry> {
        let has_name = self.has_dns_name(&key);
        self.at(key).filter(move |entry| has_name(entry))
    }

    /// Returns a test whether a task with this key has its DNS name. If services of different users
    /// in the default team have the same label, as earlier releases allowed, the oldest keeps it.
    pub(crate) fn has_dns_name(&self, key: &Key) -> impl Fn(&Entry) -> bool + use<'_> {
        let oldest = self.ordinals.named(key, Kind::Instance).next();
        let oldest = oldest.filter(|it| it.team.is_none());
        move |entry| oldest.is_none_or(|it| it.service == entry.service || it.user == entry.user)
    }

    pub(crate) fn schedulers_at(&self, key: Key) -> impl Iterator<Item = &str> {
        let all = self
            .schedulers
            .range((key.clone(), FrameworkId::default())..);
        let all = all.take_while(move |((other, _), _)| *other == key);
        all.map(|(_, host)| host.as_str())
    }

    /// Returns whether a task or a scheduler has this name, or a name below it.
    pub(crate) fn has_names_from(&self, key: &Key) -> bool {
        let mut tasks = self.by_name.range((key.clone(), TaskKey::default())..);
        let mut schedulers = self
            .schedulers
            .range((key.clone(), FrameworkId::default())..);
        let task = tasks.next().map(|((name, _), _)| name);
        let scheduler = schedulers.next().map(|((name, _), _)| name);
        task.into_iter()
            .chain(scheduler)
            .any(|name| name.starts_with(key))
    }

    /// Assigns the names of all frameworks, because a change of one can free or take the name of
    /// others. Returns the tasks that depend on what has changed.
    fn assign_names(&mut self) -> Vec<TaskKey> {
        let holders = Arc::new(holders::of(&self.registry));
        let before = std::mem::replace(&mut self.holders, Arc::clone(&holders));
        let mut stale = Vec::new();
        for (id, old) in before
            .iter()
            .filter(|(id, it)| holders.get(*id) != Some(*it))
        {
            self.schedulers.remove_mut(&(old.key.clone(), id.clone()));
            let tasks = self.tasks.range((id.clone(), TaskId::default())..);
            let tasks = tasks.map(|(task, _)| task.clone());
            stale.extend(tasks.take_while(|(framework, _)| framework == id));
        }
        for (id, new) in holders
            .iter()
            .filter(|(id, it)| before.get(*id) != Some(*it))
        {
            if let Some(host) = new.host.clone() {
                self.schedulers
                    .insert_mut((new.key.clone(), id.clone()), host);
            }
            stale.extend(
                self.registry
                    .framework(id)
                    .into_iter()
                    .flat_map(|it| tasks_of(it)),
            );
        }
        stale
    }

    fn refresh_all(&mut self, tasks: impl IntoIterator<Item = TaskKey>) {
        let mut names = BTreeSet::new();
        for task in tasks {
            let name = |catalog: &Self| {
                let entry = (!catalog.silent.is_empty()).then(|| catalog.tasks.get(&task));
                entry.flatten().map(|entry| entry.key.clone())
            };
            names.extend(name(self));
            self.refresh(task.clone());
            names.extend(name(self));
        }
        names.iter().for_each(|name| self.review_last_resorts(name));
    }

    /// Lists the instances on silent agents as healthy while their service has no ready one. Only
    /// the masters may have lost contact with them, and an empty list would fail every request.
    fn review_last_resorts(&mut self, name: &Key) {
        let entries = self.by_name.range((name.clone(), TaskKey::default())..);
        let entries: Vec<_> = entries.take_while(|((it, _), _)| it == name).collect();
        let ready = entries
            .iter()
            .filter(|(_, it)| it.instance.unready_reason.is_none());
        let served: BTreeSet<&str> = ready.map(|(_, it)| it.service.as_str()).collect();
        let mut changed = Vec::new();
        for (place, entry) in entries.iter().filter(|(_, it)| it.is_last_resort) {
            let state = match served.contains(entry.service.as_str()) {
                true => State::Unhealthy,
                false => State::Healthy,
            };
            if state != entry.instance.state {
                let mut entry = Entry::clone(entry);
                entry.instance.state = state;
                changed.push(((*place).clone(), Arc::new(entry)));
            }
        }
        for (place, entry) in changed {
            self.instances = InstancesVersion::default();
            self.tasks.insert_mut(place.1.clone(), Arc::clone(&entry));
            self.ordinals.set(&place.1, Some(&entry));
            self.by_name.insert_mut(place, entry);
        }
    }

    /// Makes the entry of one task match the registry.
    fn refresh(&mut self, id: TaskKey) {
        let old = self.tasks.get(&id).cloned();
        if let Some(old) = &old {
            self.by_name.remove_mut(&(old.key.clone(), id.clone()));
            self.tasks.remove_mut(&id);
        }
        let entry = self.registry.framework(&id.0).and_then(|framework| {
            let unreachable = framework.unreachable_tasks.get(&id.1);
            let task = (framework.task(&id.1))
                .or(unreachable.filter(|it| framework.job_task(it).is_some()))?;
            let holder = self.holders.get(&id.0)?;
            Entry::of(
                framework,
                holder,
                task,
                self.registry.agent(&task.agent_id)?,
                self.silent.contains(&task.agent_id),
            )
        });
        let entry = entry.map(Arc::new);
        self.ordinals.set(&id, entry.as_ref());
        let (entry, unlisted) = match entry {
            Some(entry) if entry.is_batch || !entry.is_reachable => (None, Some(entry)),
            listed => (listed, None),
        };
        self.unlisted.set(&id, unlisted);
        let is_of_job = |it: &&Entry| it.framework_user.is_none();
        if old.as_deref().filter(is_of_job) != entry.as_deref().filter(is_of_job) {
            self.instances = InstancesVersion::default();
        }
        if let Some(entry) = entry {
            let key = (entry.key.clone(), id.clone());
            self.by_name.insert_mut(key, Arc::clone(&entry));
            self.tasks.insert_mut(id, entry);
        }
    }
}

fn silent_agents(registry: &Registry) -> Arc<BTreeSet<AgentId>> {
    Arc::new(registry.silent_agents().map(AgentId::from).collect())
}

fn tasks_of(framework: &Framework) -> impl Iterator<Item = TaskKey> {
    let ids = framework
        .tasks
        .keys()
        .chain(framework.unreachable_tasks.keys());
    ids.map(|task| (framework.id.clone(), task.clone()))
}

fn has_moved(old: &Agent, new: &Agent) -> bool {
    old.address != new.address || old.info.hostname != new.info.hostname
}
