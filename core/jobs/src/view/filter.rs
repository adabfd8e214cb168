//! Selects the jobs of a list, and divides them into pages.

use std::num::NonZeroUsize;
use std::ops::Bound;

use caprock_access::names;

use super::{State, Summary, counts, state, summary};
use crate::job::{Job, JobId};
use crate::jobs::{Explainer, Jobs};
use crate::reason::Reader;
use crate::spec::Spec;

/// The conditions of a list. A job must meet all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// Whether finished jobs are included, if `states` is empty.
    pub all: bool,
    /// The job has one of these states.
    pub states: Vec<State>,
    /// The job has this name, which may include its team.
    pub name: Option<String>,
    pub user: Option<String>,
    /// This principal has submitted the job's current definition.
    pub submitter: Option<String>,
    /// The job has each of these labels, given as `KEY=VALUE`, or as `KEY` for any value.
    pub labels: Vec<String>,
    /// The page starts after this ID. IDs only grow, so this cursor stays valid when jobs are added
    /// or deleted, and across elections.
    pub after: Option<JobId>,
    pub limit: Option<NonZeroUsize>,
}

impl Filter {
    fn matches(&self, job: &Job) -> bool {
        let spec = &job.spec;
        let has_label = |label: &String| match label.split_once('=') {
            Some((key, value)) => spec.labels.get(key).is_some_and(|it| it == value),
            None => spec.labels.contains_key(label),
        };
        let has_name = |name: &String| {
            caprock_model::team::resolve(name, spec.team()) == spec.qualified_name()
        };
        let is_from = |name: &str| job.principal.iter().any(|own| names::same(own, name));
        self.name.as_ref().is_none_or(has_name)
            && self.user.as_ref().is_none_or(|user| *user == spec.user)
            && self.submitter.as_deref().is_none_or(is_from)
            && self.labels.iter().all(has_label)
            && match self.states.is_empty() {
                true => self.all || !job.phase.is_finished(),
                false => self.states.contains(&state(job, &counts(job))),
            }
    }
}

impl Jobs {
    /// Returns a page of jobs, ordered by ID. Hidden jobs do not count towards the limit, so only
    /// the last page is shorter.
    pub fn select(&self, filter: &Filter, is_visible: impl Fn(&Spec) -> bool) -> Vec<Summary> {
        self.select_for(Reader::Cluster, filter, is_visible)
    }

    pub(crate) fn select_for(
        &self,
        reader: Reader<'_>,
        filter: &Filter,
        is_visible: impl Fn(&Spec) -> bool,
    ) -> Vec<Summary> {
        let start = filter.after.map_or(Bound::Unbounded, Bound::Excluded);
        let jobs = self
            .jobs
            .range((start, Bound::Unbounded))
            .map(|(_, job)| job);
        let jobs = jobs.filter(|job| filter.matches(job) && is_visible(&job.spec));
        let jobs = jobs.take(filter.limit.map_or(usize::MAX, NonZeroUsize::get));
        let explainer = Explainer::new(self).for_reader(reader);
        jobs.map(|job| summary(job, &explainer)).collect()
    }

    /// Returns the state of a job.
    pub fn state(&self, id: JobId) -> Option<State> {
        self.jobs.get(&id).map(|job| state(job, &counts(job)))
    }
}
