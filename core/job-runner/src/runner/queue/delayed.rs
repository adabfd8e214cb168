//! The runs that wait for the end of a backoff. An array can have very many, so views share them.

use std::fmt;

use caprock_jobs::{Index, JobId};
use caprock_model::Millis;
use rpds::RedBlackTreeMapSync;

use crate::job::Job;

type Backoff = (Millis, JobId, Index);

/// The backoffs, ordered by their ends.
#[derive(Clone, Default)]
pub(crate) struct Delayed {
    /// Each has whether its run belongs to a gang.
    all: RedBlackTreeMapSync<Backoff, bool>,
    outside_gangs: usize,
}

impl Delayed {
    /// Returns the number of runs that wait only here. Those of a gang are also ready.
    pub fn outside_gangs(&self) -> usize {
        self.outside_gangs
    }

    pub fn first(&self) -> Option<Backoff> {
        self.all.first().map(|(backoff, _)| *backoff)
    }

    pub fn contains(&self, backoff: &Backoff) -> bool {
        self.all.contains_key(backoff)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Backoff> {
        self.all.keys()
    }

    pub fn insert(&mut self, until: Millis, job: &Job, index: Index) {
        self.remove(&(until, job.id, index));
        self.all.insert_mut((until, job.id, index), job.spec.gang);
        self.outside_gangs += usize::from(!job.spec.gang);
    }

    pub fn remove(&mut self, backoff: &Backoff) {
        if let Some(is_in_gang) = self.all.get(backoff).copied() {
            self.all.remove_mut(backoff);
            self.outside_gangs -= usize::from(!is_in_gang);
        }
    }
}

/// Omits the shape of the tree, so that equal queues look the same.
impl fmt::Debug for Delayed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}
