//! The tasks of jobs that have a name of their own, but are in no list: batch tasks with named
//! ports, and tasks whose agent is unreachable.

use std::collections::BTreeSet;
use std::sync::Arc;

use caprock_jobs::JobId;
use caprock_jobs::record::{self, lookup};
use caprock_model::job_task::JobTaskId;
use caprock_registry::{Map, Registry};

use crate::catalog::TaskKey;
use crate::instance::Entry;
use crate::name::{self, Key};

/// An index of these tasks. A clone costs O(1).
#[derive(Clone, Debug)]
pub(crate) struct Unlisted {
    names: Map<TaskKey, Key>,
    by_name: Map<(Key, TaskKey), Arc<Entry>>,
    /// The names of the unfinished services. No batch job may stand in for one that is down.
    services: Map<JobId, Key>,
}

impl Unlisted {
    pub fn new(registry: &Registry) -> Self {
        let mut unlisted = Self {
            names: Map::new_sync(),
            by_name: Map::new_sync(),
            services: Map::new_sync(),
        };
        for id in BTreeSet::from_iter(lookup::service_ids(registry)) {
            unlisted.refresh_service(registry, id);
        }
        unlisted
    }

    pub fn follow_services(&mut self, registry: &Registry, before: &Registry) {
        for key in registry.job_record_changes_since(before) {
            if let Some(record::Key::Job(id)) = record::Key::parse(&key) {
                self.refresh_service(registry, id);
            }
        }
    }

    fn refresh_service(&mut self, registry: &Registry, id: JobId) {
        if let Some(spec) = lookup::service(registry, id) {
            self.services
                .insert_mut(id, name::job_key(&spec.name, spec.team()));
        } else {
            self.services.remove_mut(&id);
        }
    }

    pub fn set(&mut self, id: &TaskKey, entry: Option<Arc<Entry>>) {
        if let Some(key) = self.names.get(id).cloned() {
            self.by_name.remove_mut(&(key, id.clone()));
            self.names.remove_mut(id);
        }
        if let Some(entry) = entry {
            self.names.insert_mut(id.clone(), entry.key.clone());
            self.by_name
                .insert_mut((entry.key.clone(), id.clone()), entry);
        }
    }

    pub fn is_service(&self, key: &Key) -> bool {
        self.services.values().any(|it| it == key)
    }

    /// Returns the tasks with this name, followed by those with a name below it.
    pub fn starting_with<'a>(&'a self, key: &'a Key) -> impl Iterator<Item = &'a Entry> {
        let later = self.by_name.range((key.clone(), TaskKey::default())..);
        let entries = later.map(|(_, entry)| entry.as_ref());
        entries.take_while(|entry| entry.key.starts_with(key))
    }
}

impl Entry {
    /// Returns false for an unreachable task that its job has replaced or given up.
    pub(crate) fn may_run(&self, registry: &Registry) -> bool {
        let id = JobTaskId::parse(&self.instance.task_id);
        self.is_reachable || id.is_some_and(|it| lookup::awaits_return(registry, &it))
    }
}
