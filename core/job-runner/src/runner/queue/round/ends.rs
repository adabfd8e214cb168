//! When the tasks of jobs give their resources back.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::BTreeMap;

use caprock_model::{DurationMs, Millis, Resources};

use super::amounts::Amounts;
use super::backfill::{NEVER, Party, UNKNOWN};
use crate::cluster::Host;
use crate::job::{Job, Live};
use crate::runner::Jobs;
use crate::runner::queue::estimates::Length;

/// What is known about the end of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Basis {
    Certain,
    Estimated,
    /// It has exceeded its estimate.
    Overdue,
}

/// A task and its end.
#[derive(Debug)]
pub(super) struct Occupant<'a> {
    pub job: &'a Job,
    pub resources: Cow<'a, Resources>,
    pub end: Millis,
    pub basis: Basis,
    pub is_killed: bool,
    /// Whether this round has placed it, so that the supply does not show it.
    pub is_new: bool,
}

impl Occupant<'_> {
    /// Returns whether it is a batch task that may end at any time.
    pub fn is_open_ended(&self) -> bool {
        (UNKNOWN..NEVER).contains(&self.end)
    }
}

/// Returns a time that stands for an unknown end. Such times only rank the agents that a run could
/// wait for: a task that has run, or been overdue, for long is likely to take long.
pub(super) fn guess(age: DurationMs) -> Millis {
    UNKNOWN + DurationMs(1) + age
}

/// The tasks on each agent.
pub(super) struct Ends<'a> {
    jobs: &'a Jobs,
    now: Millis,
    /// The running tasks. They are sorted by agent when a run first books room.
    running: OnceCell<BTreeMap<&'a str, Vec<Occupant<'a>>>>,
    new: BTreeMap<&'a str, Vec<Occupant<'a>>>,
    /// The agents that run a batch task whose end is unknown.
    open_ended: OnceCell<Vec<&'a str>>,
    /// For each role, the ends of its running tasks, each with all that is free by then.
    released: OnceCell<BTreeMap<&'a str, Vec<(Millis, Amounts)>>>,
}

impl<'a> Ends<'a> {
    pub fn new(jobs: &'a Jobs, now: Millis) -> Self {
        Self {
            jobs,
            now,
            running: OnceCell::new(),
            new: BTreeMap::new(),
            open_ended: OnceCell::new(),
            released: OnceCell::new(),
        }
    }

    pub fn on(&self, host: Host<'_>) -> impl Iterator<Item = &Occupant<'a>> + Clone + use<'_, 'a> {
        let [running, new] = [self.running(), &self.new].map(|all| all.get(host.id.as_str()));
        running.into_iter().chain(new).flatten()
    }

    pub fn all(&self) -> impl Iterator<Item = &Occupant<'a>> {
        self.running().values().chain(self.new.values()).flatten()
    }

    /// Returns the agents that run a batch task whose end is unknown.
    pub fn open_ended(&self) -> &[&'a str] {
        self.open_ended.get_or_init(|| {
            let agents = self.running().iter();
            let agents = agents.filter(|(_, tasks)| tasks.iter().any(Occupant::is_open_ended));
            agents.map(|(id, _)| *id).collect()
        })
    }

    /// Returns what the running tasks of a role have given back by a time.
    pub fn released_by(&self, role: &str, time: Millis) -> Amounts {
        let released = self.released.get_or_init(|| {
            let mut tasks = Vec::from_iter(self.running().values().flatten());
            tasks.sort_by_key(|task| task.end);
            let mut all: BTreeMap<&'a str, Vec<(Millis, Amounts)>> = BTreeMap::new();
            for task in tasks {
                let role = self.jobs.roles.role_of(&task.job.spec);
                let ends = all.entry(role).or_default();
                let before = ends.last().map(|it| it.1).unwrap_or_default();
                ends.push((task.end, before + Amounts::sum(task.resources.iter())));
            }
            all
        });
        let ends = released.get(role).map_or(&[][..], Vec::as_slice);
        let past = &ends[..ends.partition_point(|(end, _)| *end <= time)];
        past.last().map(|it| it.1).unwrap_or_default()
    }

    /// Adds a task that the round has placed.
    pub fn add(&mut self, start: Millis, run: &Party<'a>, host: Host<'a>, claimed: &Resources) {
        let end = match run.length.span() {
            _ if run.job.is_service() => NEVER,
            Some(span) => start + span,
            None => guess(DurationMs::ZERO),
        };
        self.new
            .entry(host.id.as_str())
            .or_default()
            .push(Occupant {
                job: run.job,
                resources: Cow::Owned(claimed.clone()),
                end,
                basis: basis(run.length),
                is_killed: false,
                is_new: true,
            });
    }

    fn running(&self) -> &BTreeMap<&'a str, Vec<Occupant<'a>>> {
        self.running.get_or_init(|| {
            let jobs = self.jobs;
            let batch = jobs
                .live
                .batch_tasks(&jobs.jobs)
                .map(|(job, _, task)| (job, task));
            let services = jobs.services.ids().iter().map(|id| &jobs.jobs[id]);
            let instances = services.flat_map(|job| job.live().map(move |task| (job, task)));
            let mut running: BTreeMap<&'a str, Vec<Occupant<'a>>> = BTreeMap::new();
            for (job, task) in batch.chain(instances) {
                let occupant = self.occupant(job, task);
                running.entry(&task.agent.id).or_default().push(occupant);
            }
            running
        })
    }

    fn occupant(&self, job: &'a Job, task: &'a Live) -> Occupant<'a> {
        let (now, estimates) = (self.now, &self.jobs.queue.estimates);
        let length = estimates.length_within(job, job.time_limit_of(task));
        let (mut end, mut basis) = match (length.end_of(task), basis(length)) {
            _ if job.is_service() => (NEVER, Basis::Certain),
            (Some(end), basis) if end >= now || basis == Basis::Certain => (end.max(now), basis),
            (Some(end), _) => (guess(now - end), Basis::Overdue),
            (None, basis) => (guess(now.since(task.launched_at)), basis),
        };
        if self.jobs.places.is_leaving(job, task) && end > now + job.spec.stop_grace().0 {
            (end, basis) = (now + job.spec.stop_grace().0, Basis::Certain);
        }
        Occupant {
            job,
            resources: Cow::Borrowed(&task.resources),
            end,
            basis,
            is_killed: task.killed.is_some(),
            is_new: false,
        }
    }
}

fn basis(length: Length) -> Basis {
    match length {
        Length::Limited(_) => Basis::Certain,
        Length::Declared(_) | Length::Measured(_) | Length::Unknown => Basis::Estimated,
    }
}
