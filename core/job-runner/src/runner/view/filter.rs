//! Selects the jobs of a list, and divides them into pages.

use std::num::NonZeroUsize;
use std::ops::Bound;

use caprock_access::names;
use caprock_jobs::JobId;
use caprock_jobs::spec::Spec;
use caprock_jobs::view::{Filter, State, Summary};

use super::reason::Reader;
use super::{counts, state, summaries};
use crate::job::Job;
use crate::runner::{Explainer, Jobs};

fn matches(filter: &Filter, job: &Job) -> bool {
    let spec = &job.spec;
    let has_label = |label: &String| match label.split_once('=') {
        Some((key, value)) => spec.labels.get(key).is_some_and(|it| it == value),
        None => spec.labels.contains_key(label),
    };
    let has_name =
        |name: &String| caprock_model::team::resolve(name, spec.team()) == spec.qualified_name();
    let is_from = |name: &str| job.is_from(name);
    filter.name.as_ref().is_none_or(has_name)
        && filter.user.as_ref().is_none_or(|user| *user == spec.user)
        && filter.submitter.as_deref().is_none_or(is_from)
        && filter.labels.iter().all(has_label)
        && match filter.states.is_empty() {
            true => filter.all || !job.phase.is_finished(),
            false => filter.states.contains(&state(job, &counts(job))),
        }
}

impl Job {
    /// Returns whether a principal has submitted the current definition, itself or through jobs.
    pub(crate) fn is_from(&self, principal: &str) -> bool {
        self.principal
            .iter()
            .chain(&self.on_behalf_of)
            .any(|own| names::same(own, principal))
    }
}

impl Jobs {
    /// Returns a page of jobs, ordered by ID. Hidden jobs do not count towards the limit, so only
    /// the last page is shorter.
    pub fn select(&self, filter: &Filter, is_visible: impl Fn(&Spec) -> bool) -> Vec<Summary> {
        self.select_for(Reader::Cluster, filter, |job| is_visible(&job.spec))
    }

    pub(crate) fn select_for(
        &self,
        reader: Reader<'_>,
        filter: &Filter,
        is_visible: impl Fn(&Job) -> bool,
    ) -> Vec<Summary> {
        let start = filter.after.map_or(Bound::Unbounded, Bound::Excluded);
        let ids = (start, Bound::Unbounded);
        let lists_finished = (filter.all && filter.states.is_empty())
            || filter.states.iter().any(|state| state.is_finished());
        let jobs: Box<dyn Iterator<Item = &Job>> = if lists_finished {
            Box::new(self.jobs.range(ids).map(|(_, job)| job))
        } else {
            Box::new(self.jobs.unfinished_in(ids))
        };
        let jobs = jobs.filter(|job| matches(filter, job) && is_visible(job));
        let jobs = jobs.take(filter.limit.map_or(usize::MAX, NonZeroUsize::get));
        summaries(jobs, &Explainer::new(self).for_reader(reader))
    }

    /// Returns the state of a job.
    pub fn state(&self, id: JobId) -> Option<State> {
        self.jobs.get(&id).map(|job| state(job, &counts(job)))
    }
}
