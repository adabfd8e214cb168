//! An index of tasks by name. The cost of an update is proportional to the changes since the last
//! one, and that of a lookup to the number of instances returned.

use std::collections::BTreeSet;
use std::sync::Arc;

use caprock_model::{FrameworkId, TaskId};
use caprock_registry::{Agent, Framework, Map, Registry};

use crate::instance::Entry;
use crate::name::{self, Key};

type TaskKey = (FrameworkId, TaskId);

/// The discoverable tasks of one state of the registry. A clone costs O(1).
#[derive(Clone, Debug)]
pub struct Catalog {
    registry: Arc<Registry>,
    tasks: Map<TaskKey, Arc<Entry>>,
    /// The same entries in the order of their names.
    by_name: Map<(Key, TaskKey), Arc<Entry>>,
    /// The host name of each scheduler that has one.
    schedulers: Map<(Key, FrameworkId), String>,
}

impl Catalog {
    /// Indexes all tasks.
    pub fn new(registry: Arc<Registry>) -> Self {
        let mut catalog = Self {
            registry,
            tasks: Map::new_sync(),
            by_name: Map::new_sync(),
            schedulers: Map::new_sync(),
        };
        for framework in Arc::clone(&catalog.registry).frameworks() {
            catalog.add_scheduler(framework);
            tasks_of(framework).for_each(|task| catalog.refresh(task));
        }
        catalog
    }

    /// Returns the registry state that this catalog indexes.
    pub fn registry(&self) -> &Arc<Registry> {
        &self.registry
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
        for id in &changes.frameworks {
            next.replace_framework(before.framework(id), registry.framework(id), &mut tasks);
        }
        for id in &changes.agents {
            if let (Some(old), Some(new)) = (before.agent(id), registry.agent(id))
                && has_moved(old, new)
            {
                tasks.extend(new.tasks.iter().cloned());
            }
        }
        next.registry = registry;
        tasks.into_iter().for_each(|task| next.refresh(task));
        next
    }

    /// Returns the tasks of a job's service, or of `TASK.FRAMEWORK`, whether they are healthy or
    /// not.
    pub fn service<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Entry> {
        let is_job = !name.contains('.');
        let key = match is_job {
            true => vec![name::JOBS.to_owned(), name::label(name)],
            false => name::key_of(name),
        };
        // `my_db` and `my-db` are different jobs with the same label.
        self.at(key)
            .filter(move |entry| !is_job || entry.service == name)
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

    /// Updates a scheduler, and adds its tasks to `stale` if they depend on what has changed.
    fn replace_framework(
        &mut self,
        old: Option<&Arc<Framework>>,
        new: Option<&Arc<Framework>>,
        stale: &mut BTreeSet<TaskKey>,
    ) {
        if let (Some(old), Some(new)) = (old, new) {
            let (old, new) = (&old.info, &new.info);
            if (&old.name, &old.user, &old.hostname) == (&new.name, &new.user, &new.hostname) {
                return;
            }
        }
        if let Some(old) = old {
            let key = (name::framework_key(old), old.id.clone());
            self.schedulers.remove_mut(&key);
            stale.extend(tasks_of(old));
        }
        if let Some(new) = new {
            self.add_scheduler(new);
        }
    }

    fn add_scheduler(&mut self, framework: &Framework) {
        if let Some(host) = framework.info.hostname.clone().filter(|it| !it.is_empty()) {
            let key = (name::framework_key(framework), framework.id.clone());
            self.schedulers.insert_mut(key, host);
        }
    }

    /// Makes the entry of one task match the registry.
    fn refresh(&mut self, id: TaskKey) {
        if let Some(old) = self.tasks.get(&id) {
            self.by_name.remove_mut(&(old.key.clone(), id.clone()));
            self.tasks.remove_mut(&id);
        }
        let entry = self.registry.framework(&id.0).and_then(|framework| {
            let task = framework.task(&id.1)?;
            Entry::of(framework, task, self.registry.agent(&task.agent_id)?)
        });
        if let Some(entry) = entry.map(Arc::new) {
            let key = (entry.key.clone(), id.clone());
            self.by_name.insert_mut(key, Arc::clone(&entry));
            self.tasks.insert_mut(id, entry);
        }
    }
}

fn tasks_of(framework: &Framework) -> impl Iterator<Item = TaskKey> {
    let ids = framework.tasks.keys();
    ids.map(|task| (framework.id.clone(), task.clone()))
}

fn has_moved(old: &Agent, new: &Agent) -> bool {
    old.address != new.address || old.info.hostname != new.info.hostname
}
