//! The tasks of jobs by their index, so that the lookup of one does not visit the others.

use std::sync::Arc;

use caprock_model::job_task::JobTaskId;
use caprock_registry::Map;

use crate::catalog::TaskKey;
use crate::instance::Entry;
use crate::name::Key;

/// The kinds of tasks that can have the name of an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Instance,
    UnreachableInstance,
    Batch,
}

/// The name and the kind of a task, the ID of its job, and its index.
type Place = (Key, Kind, u64, u32);

/// An index of these tasks. A clone costs O(1).
#[derive(Clone, Debug)]
pub(crate) struct Ordinals {
    places: Map<TaskKey, Place>,
    entries: Map<(Place, TaskKey), Arc<Entry>>,
}

impl Ordinals {
    pub fn new() -> Self {
        Self {
            places: Map::new_sync(),
            entries: Map::new_sync(),
        }
    }

    /// Replaces the entry of a task. Those of frameworks are left out.
    pub fn set(&mut self, id: &TaskKey, entry: Option<&Arc<Entry>>) {
        if let Some(place) = self.places.get(id).cloned() {
            self.entries.remove_mut(&(place, id.clone()));
            self.places.remove_mut(id);
        }
        let Some((entry, job)) = entry.and_then(|it| Some((it, it.job?))) else {
            return;
        };
        let kind = match (entry.is_batch, entry.is_reachable) {
            (true, _) => Kind::Batch,
            (false, true) => Kind::Instance,
            (false, false) => Kind::UnreachableInstance,
        };
        let index = JobTaskId::parse(&id.1).map_or(u32::MAX, |it| it.index);
        let place = (entry.key.clone(), kind, job, index);
        self.places.insert_mut(id.clone(), place.clone());
        self.entries
            .insert_mut((place, id.clone()), Arc::clone(entry));
    }

    /// Returns the tasks with a name, beginning with those of the oldest job.
    pub fn named(&self, key: &Key, kind: Kind) -> impl Iterator<Item = &Entry> + use<'_> {
        self.starting_at((key.clone(), kind, 0, 0)).map(|it| it.1)
    }

    /// Returns the tasks that one job has at an index.
    pub fn of_job(
        &self,
        (key, kind): (&Key, Kind),
        job: u64,
        index: u32,
    ) -> impl Iterator<Item = &Entry> + use<'_> {
        let later = self.starting_at((key.clone(), kind, job, index));
        let found = later.take_while(move |(place, _)| (place.2, place.3) == (job, index));
        found.map(|it| it.1)
    }

    /// Returns the tasks that all jobs with a name have at an index.
    pub fn at(&self, key: &Key, kind: Kind, index: u32) -> Vec<&Entry> {
        let job_from = |job| {
            let (place, _) = self.starting_at((key.clone(), kind, job, 0)).next()?;
            Some(place.2)
        };
        let jobs = std::iter::successors(job_from(0), |job| job_from(job.checked_add(1)?));
        jobs.flat_map(|job| self.of_job((key, kind), job, index))
            .collect()
    }

    /// Returns the entries from a place on that have its name and its kind.
    fn starting_at(&self, start: Place) -> impl Iterator<Item = (&Place, &Entry)> {
        let later = self.entries.range((start.clone(), TaskKey::default())..);
        let later = later.map(|((place, _), entry)| (place, entry.as_ref()));
        later.take_while(move |(place, _)| place.0 == start.0 && place.1 == start.1)
    }
}
