//! Finds the jobs that a submitted job waits for.

use std::collections::BTreeMap;

use caprock_jobs::JobId;
use caprock_jobs::spec::{Awaited, Spec};
use caprock_model::team;

use super::overlap::predecessors;
use super::submit::invalid;
use crate::job::{Dependency, Job, Phase, Readiness};
use crate::runner::{JobTable, OwnJobs, Refusal};

/// The jobs of a submission, which can wait for each other.
pub(crate) struct Siblings<'a> {
    pub specs: &'a [Spec],
    pub ids: &'a [JobId],
    /// The positions of the jobs, by qualified name.
    pub positions: &'a BTreeMap<String, Vec<usize>>,
    pub principal: Option<&'a str>,
    pub own: &'a OwnJobs,
}

impl Siblings<'_> {
    /// Returns the nearest earlier job with a name, or else the next one.
    fn find(&self, at: usize, name: &str) -> Option<usize> {
        let all = (self.positions).get(&team::resolve(name, self.specs[at].team()))?;
        let (earlier, later) = all.split_at(all.partition_point(|other| *other < at));
        let next = later.iter().find(|other| **other != at);
        earlier.last().or(next).copied()
    }
}

impl JobTable {
    /// Resolves the dependencies of all jobs of a submission.
    pub(crate) fn dependencies(
        &self,
        siblings: &Siblings<'_>,
    ) -> Result<Vec<Vec<Dependency>>, Refusal> {
        let all = (0..siblings.specs.len()).map(|at| self.resolve(at, siblings));
        let all: Vec<Vec<Dependency>> = all.collect::<Result<_, _>>()?;
        let positions: BTreeMap<JobId, usize> = siblings.ids.iter().copied().zip(0..).collect();
        let edges = all.iter().map(|dependencies| {
            let awaited = dependencies.iter().filter(|it| !it.is_followed());
            Vec::from_iter(awaited.filter_map(|it| positions.get(&it.job).copied()))
        });
        if let Some(at) = find_cycle(&Vec::from_iter(edges)) {
            let spec = &siblings.specs[at];
            let field = if spec.after.is_empty() {
                "inputs"
            } else {
                "after"
            };
            let text = "the dependencies form a cycle, so it could never start; remove one of them";
            return Err(invalid(spec, field, text.to_owned()));
        }
        Ok(all)
    }

    /// Returns the number of the deployment that the next change of a service begins.
    pub(crate) fn next_deployment(&self, id: JobId) -> u32 {
        self.get(&id).map_or(1, |job| job.deployments.next_number())
    }

    /// Resolves `after` and `inputs` of one job. A name means a job of the same submission, or else
    /// the caller's newest job that already exists.
    fn resolve(&self, at: usize, siblings: &Siblings<'_>) -> Result<Vec<Dependency>, Refusal> {
        let Siblings { specs, ids, .. } = *siblings;
        let spec = &specs[at];
        let named = &siblings.positions[&spec.qualified_name()];
        let earlier = named[..named.partition_point(|other| *other < at)].iter();
        let earlier = earlier.rev().map(|other| (ids[*other], &specs[*other]));
        let earlier = earlier.chain(self.namesakes(spec, siblings.principal, JobId::MAX));
        let mut found = predecessors(spec, earlier);
        for (position, (name, awaited)) in spec.awaited().enumerate() {
            let is_input = position >= spec.after.len();
            let field = if is_input { "inputs" } else { "after" };
            let any = matches!(awaited, Awaited::Any | Awaited::Failure);
            let unless_succeeded = awaited == Awaited::Failure;
            let existing = self.find_awaited(spec, name, siblings.own);
            let mut target = (siblings.find(at, name), existing);
            if is_input && let Some(schedule) = self.schedule_meant(name, target, siblings) {
                if spec.schedule.is_some() {
                    found.push(self.follow(spec, name, schedule, ids)?);
                    continue;
                }
                target = (None, Some(self.run_meant(spec, name, schedule)?));
            }
            let (job, other, phase, readiness) = match target {
                (Some(sibling), _) => {
                    let readiness = Readiness::Deployment(self.next_deployment(ids[sibling]));
                    (ids[sibling], &specs[sibling], Phase::Active, readiness)
                }
                (None, Some(job)) => (job.id, &*job.spec, job.phase, job.readiness_to_await()),
                (None, None) if name.contains(':') => {
                    let text = format!(
                        "'{name}' is neither a job nor a known condition: write NAME, \
                         NAME:started, NAME:ready, NAME:any or NAME:failed"
                    );
                    return Err(invalid(spec, "after", text));
                }
                (None, None) => {
                    if let Some(other) = self.find_awaited(spec, name, &OwnJobs::default()) {
                        return Err(invalid(spec, field, other.not_own().to_string()));
                    }
                    if is_input {
                        let text = format!(
                            "there is no job '{name}' to read from: submit it first, or in the \
                             same command"
                        );
                        return Err(invalid(spec, field, text));
                    }
                    return Err(Refusal::UnknownAwaited {
                        name: spec.name.clone(),
                        awaited: name.to_owned(),
                    });
                }
            };
            let is_service = other.service.is_some();
            let obstacle = match phase {
                Phase::Succeeded if unless_succeeded => Some("has succeeded;"),
                _ if any => None,
                Phase::Failed => Some("has failed; submit it again, or"),
                Phase::Cancelling | Phase::Cancelled => Some("was cancelled; submit it again, or"),
                _ if other.schedule.is_some() => Some("is a schedule, which never succeeds;"),
                _ if awaited == Awaited::Ready && !is_service => {
                    Some("is not a service; omit ':ready' to wait for its success, or")
                }
                _ => None,
            };
            if let Some(obstacle) = obstacle {
                let text = format!("job '{name}' {obstacle} remove it from '{field}'");
                return Err(invalid(spec, field, text));
            }
            found.push(Dependency {
                job,
                any,
                unless_succeeded,
                readiness: match awaited {
                    Awaited::Start if is_service => Some(readiness.of_start()),
                    Awaited::Start => Some(Readiness::Started(None)),
                    _ => (is_service && !any).then_some(readiness),
                },
            });
        }
        Ok(found)
    }

    /// Returns the schedule that an input names. The name of a schedule finds its newest run.
    fn schedule_meant(
        &self,
        name: &str,
        target: (Option<usize>, Option<&Job>),
        siblings: &Siblings<'_>,
    ) -> Option<JobId> {
        match target {
            (Some(at), _) => siblings.specs[at]
                .schedule
                .as_ref()
                .map(|_| siblings.ids[at]),
            (None, Some(job)) if job.is_scheduled() => Some(job.id),
            (None, job) => job?.started_by.filter(|_| name.parse::<JobId>().is_err()),
        }
    }

    /// Returns the dependency of a schedule whose runs read those of another.
    fn follow(
        &self,
        spec: &Spec,
        name: &str,
        schedule: JobId,
        submitted: &[JobId],
    ) -> Result<Dependency, Refusal> {
        if !self.get(&schedule).is_some_and(Job::is_updatable) && !submitted.contains(&schedule) {
            let text = format!(
                "the schedule '{name}' starts no further run: submit it again, or write the ID of \
                 one run"
            );
            return Err(invalid(spec, "inputs", text));
        }
        Ok(Dependency {
            job: schedule,
            any: true,
            unless_succeeded: false,
            readiness: Some(Readiness::Reached),
        })
    }

    /// Returns the run that a batch job or a service reads if it names a schedule.
    fn run_meant(&self, spec: &Spec, name: &str, schedule: JobId) -> Result<&Job, Refusal> {
        let newest = match self.get(&schedule) {
            Some(schedule) => self.newest_run(schedule).and_then(|id| self.get(&id)),
            // Its runs can outlast a cancelled schedule.
            None => (self.named(&team::resolve(name, spec.team())).rev())
                .find(|run| run.started_by == Some(schedule)),
        };
        newest.ok_or_else(|| {
            let text = format!(
                "the schedule '{name}' has no run to read: start one with 'caprock job run {name}' \
                 first, or give this job a schedule too"
            );
            invalid(spec, "inputs", text)
        })
    }
}

impl Dependency {
    /// Returns whether a submitted schedule follows another one, for which only its runs wait.
    pub(crate) fn is_followed(&self) -> bool {
        self.any && self.readiness == Some(Readiness::Reached)
    }
}

/// Returns the position of a job on a cycle, given the positions of each job's dependencies. The
/// search keeps its own stack, because a chain of dependencies can be as long as the queue.
pub(crate) fn find_cycle(dependencies: &[Vec<usize>]) -> Option<usize> {
    #[derive(Clone, Copy, PartialEq)]
    enum Mark {
        New,
        OnPath,
        Done,
    }
    let mut marks = vec![Mark::New; dependencies.len()];
    for start in 0..dependencies.len() {
        if marks[start] != Mark::New {
            continue;
        }
        let mut path = vec![(start, 0)];
        while let Some((at, next)) = path.pop() {
            let Some(to) = dependencies[at].get(next).copied() else {
                marks[at] = Mark::Done;
                continue;
            };
            marks[at] = Mark::OnPath;
            path.push((at, next + 1));
            match marks[to] {
                Mark::OnPath => return Some(to),
                Mark::New => path.push((to, 0)),
                Mark::Done => {}
            }
        }
    }
    None
}
