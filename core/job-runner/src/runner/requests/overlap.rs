//! Batch jobs of one name that run one after another: `overlap: false`, and Slurm's singletons.
//!
//! Such a job stores only its nearest predecessors, so that the state grows linearly. A predecessor
//! may be cancelled before its own turn, so the job looks for others before it starts.

use caprock_jobs::JobId;
use caprock_jobs::record::Key;
use caprock_jobs::spec::Spec;

use crate::job::{Dependency, Job, Phase};
use crate::runner::{JobTable, Jobs};

/// Which jobs of its name a job waits for. Each rule includes the one before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rule {
    Singleton,
    All,
}

fn rule_of(spec: &Spec) -> Option<Rule> {
    let is_singleton = spec.slurm.as_ref().is_some_and(|it| it.singleton);
    match spec.overlap == Some(false) && spec.is_batch() {
        true => Some(Rule::All),
        false => is_singleton.then_some(Rule::Singleton),
    }
}

/// Selects the jobs to wait for among the `earlier` ones of the same name, which are newest first.
pub(super) fn predecessors<'a>(
    spec: &Spec,
    earlier: impl Iterator<Item = (JobId, &'a Spec)>,
) -> Vec<Dependency> {
    let Some(rule) = rule_of(spec) else {
        return Vec::new();
    };
    let applies = |other: &Spec| {
        rule == Rule::All || (other.slurm_name() == spec.slurm_name() && other.user == spec.user)
    };
    let mut found = Vec::new();
    for (job, other) in earlier.filter(|(_, other)| other.is_batch() && applies(other)) {
        found.push(Dependency {
            job,
            any: true,
            unless_succeeded: false,
            readiness: None,
        });
        // That job waits for the rest.
        if rule_of(other) >= Some(rule) {
            break;
        }
    }
    found.reverse();
    found
}

impl JobTable {
    /// Returns the unfinished jobs of the same name and owner below an ID, newest first.
    pub(super) fn namesakes<'a>(
        &'a self,
        spec: &'a Spec,
        principal: Option<&'a str>,
        below: JobId,
    ) -> impl Iterator<Item = (JobId, &'a Spec)> {
        // Those who share the default team must not be able to hold up each other's jobs.
        let is_own = move |job: &Job| {
            spec.team().is_some()
                || job.spec.user == spec.user
                || job.principal.as_deref() == principal
        };
        let named = self.named(&spec.qualified_name()).rev();
        let open = named.filter(move |it| it.id < below && !it.phase.is_finished() && is_own(it));
        open.map(|job| (job.id, &*job.spec))
    }
}

impl Jobs {
    /// Returns the nearest jobs below an ID with which a job must not overlap.
    pub(crate) fn predecessors_of(&self, job: &Job, below: JobId) -> Vec<Dependency> {
        let earlier = self
            .jobs
            .namesakes(&job.spec, job.principal.as_deref(), below);
        predecessors(&job.spec, earlier)
    }

    /// Makes a job whose dependencies have finished wait for the predecessors that remain.
    pub(crate) fn await_remaining_predecessors(&mut self, id: JobId) {
        let job = &self.jobs[&id];
        if job.phase != Phase::Blocked || !job.blockers.is_empty() {
            return;
        }
        let remaining = self.predecessors_of(job, id);
        if remaining.is_empty() {
            return;
        }
        // The predecessors come before the jobs that the definition names.
        let finished = job.after.len().saturating_sub(job.spec.awaited().count());
        self.jobs[&id].after.splice(..finished, remaining);
        self.changed.insert(Key::Job(id));
        self.dependents.link(&mut self.jobs, id);
    }
}
