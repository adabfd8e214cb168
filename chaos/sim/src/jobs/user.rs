//! The user of `caprock job`. Requests are sent one after the other, and each is repeated with the
//! same idempotency key until it is answered.

use std::collections::VecDeque;

use caprock_job_runner::access::{Edit, Guarded, Rejection};
use caprock_job_runner::{Action, Jobs, Refusal};
use caprock_jobs::spec::{IndexSet, Megabytes, Service, Span, Volume};
use caprock_jobs::view::Filter;
use caprock_jobs::{JobId, Rules, Spec};
use caprock_model::{DurationMs, Millis};

use super::teams::{Trespass, as_principal};
use crate::case::{Case, Planned};
use crate::event::Event;
use crate::rng::Rng;
use crate::sizes::Sizing;
use crate::world::{START, World};

/// The share of seeds that have dependency graphs and services.
const PERCENT_WITH_JOBS: u64 = 50;
/// The names of the services. The second has a persistent volume.
pub const SERVICES: [&str; 2] = ["web", "db"];
/// The command prefix of a service version that has a canary. The number of its request follows.
pub const CANARY: &str = "serve canary ";

/// What the user asks for.
#[derive(Debug, Clone, PartialEq)]
pub enum Request {
    Submit(Vec<Spec>),
    Cancel(String),
    CancelTasks(String, IndexSet),
    Retry(String, Option<IndexSet>),
    Promote(String),
    /// Deletes the stored files of a finished job.
    Clean(String),
    /// Moves a service to a team.
    Move(String),
    /// Holds, releases or updates a batch job, or restarts or rolls back a service.
    Act(String, Action),
    SetPolicy(Rules),
    Trespass(Trespass),
    /// Cancels every job. It is the last request of a run.
    CancelAll,
}

/// How the command of a job behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Program {
    Succeeds,
    Fails,
    /// Usually succeeds within milliseconds.
    Brief,
    /// Succeeds as task 0. The other tasks alternately run until they are killed, and fail.
    Leads,
    /// Runs until it is killed.
    Serves,
    /// Runs until it is killed, and never becomes ready.
    Hangs,
}

impl Program {
    /// Returns the behaviour of a command, or `None` for the commands of other frameworks.
    pub fn of(command: &str) -> Option<Self> {
        match command.split(' ').next()? {
            "succeed" => Some(Self::Succeeds),
            "fail" => Some(Self::Fails),
            "lead" => Some(Self::Leads),
            "serve" => Some(Self::Serves),
            super::short_tasks::BRIEF => Some(Self::Brief),
            super::UNREADY => Some(Self::Hangs),
            _ => None,
        }
    }
}

/// The state of the user.
#[derive(Debug, Default)]
pub struct User {
    /// The requests that are still to be answered, in order.
    pub pending: VecDeque<Planned<Request>>,
    /// The faults have stopped, and the jobs have not settled yet.
    pub needs_offers: bool,
}

/// Generates the requests of a seed.
pub fn plan(case: &Case, rng: &mut Rng) -> Vec<Planned<Request>> {
    if !rng.chance(PERCENT_WITH_JOBS) {
        return super::contention::plan(case, &mut Rng::new(case.seed, 22));
    }
    if let Some(requests) = super::updates::plan(case, &mut Rng::new(case.seed, 189)) {
        return requests;
    }
    let count = 2 + rng.index(7);
    let mut times: Vec<i64> = (0..count).map(|_| rng.between(0, case.trouble)).collect();
    times.sort_unstable();
    let mut batch_jobs = Vec::new();
    let requests = times.into_iter().enumerate().map(|(number, at)| {
        let what = match rng.below(11) {
            0..=2 => Request::Submit(graph(case, rng, &mut batch_jobs)),
            3..=7 => Request::Submit(vec![service(case, rng, number)]),
            8 => Request::Promote(SERVICES[rng.index(SERVICES.len())].to_owned()),
            _ => {
                let service = SERVICES[rng.index(SERVICES.len())];
                let job = rng.pick(&batch_jobs).cloned().filter(|_| rng.chance(70));
                Request::Cancel(job.unwrap_or_else(|| service.to_owned()))
            }
        };
        Planned { number, at, what }
    });
    requests.collect()
}

/// The `lost_after` of every job.
pub const LOST_AFTER_TICKS: i64 = 40;
/// The `progress_deadline` of every service.
pub const PROGRESS_DEADLINE_TICKS: i64 = 300;

pub(super) fn small_job(case: &Case, name: &str, command: &str) -> Spec {
    let ticks = |count: i64| Some(Span(DurationMs(count * case.pace.tick())));
    let mut spec = Spec::new(name, command);
    spec.user = "user".to_owned();
    (spec.cpus, spec.mem) = (0.01, Megabytes(1.0));
    (spec.backoff, spec.lost_after) = (ticks(2), ticks(LOST_AFTER_TICKS));
    // At the real pace, the default is one tick.
    spec.stop_grace = ticks(3).filter(|_| case.pace == crate::pace::Pace::Dense);
    spec
}

/// Generates batch jobs that wait for each other and for earlier ones.
fn graph(case: &Case, rng: &mut Rng, names: &mut Vec<String>) -> Vec<Spec> {
    let specs = (0..1 + rng.index(4)).map(|_| {
        let command = if rng.chance(20) { "fail" } else { "succeed" };
        let padding = Sizing::of(case.seed).padding_of_job(names.len());
        let command = command.to_owned() + &" ".repeat(padding);
        let mut spec = small_job(case, &format!("batch{}", names.len()), &command);
        spec.count = 1 + rng.below(2) as u32;
        spec.retries = rng.below(3) as u32;
        for _ in 0..rng.index(3) {
            let suffix = if rng.chance(25) { ":any" } else { "" };
            spec.after
                .extend(rng.pick(names).map(|name| format!("{name}{suffix}")));
        }
        names.push(spec.name.clone());
        spec
    });
    specs.collect()
}

/// Generates a version of a service. It may differ from the previous one only in its instance
/// count.
fn service(case: &Case, rng: &mut Rng, request: usize) -> Spec {
    let is_stateful = rng.chance(40);
    let name = SERVICES[usize::from(is_stateful)];
    let command = match rng.below(10) {
        0..=1 => "fail".to_owned(),
        2..=4 => format!("{CANARY}{request}"),
        _ => format!("serve {}", rng.below(3)),
    };
    let mut spec = small_job(case, name, &command);
    spec.count = 1 + rng.below(3) as u32;
    spec.volumes.extend(is_stateful.then(|| Volume {
        path: "data".to_owned(),
        name: Some("data".to_owned()),
        size: Some(Megabytes(1.0)),
        ..Volume::default()
    }));
    spec.service = Some(Service {
        canaries: u32::from(command.starts_with(CANARY)),
        parallel: 1 + u32::from(rng.chance(25)),
        min_healthy_time: Some(Span(DurationMs(rng.between(1, 40) * case.pace.tick()))),
        progress_deadline: Some(Span(DurationMs(PROGRESS_DEADLINE_TICKS * case.pace.tick()))),
        stop_delay: Some(Span(DurationMs(
            i64::from(spec.count - 1) * 5 * case.pace.tick(),
        ))),
        ..Service::default()
    });
    spec
}

impl Request {
    /// Returns the jobs of a submission, if the runner knows none of them.
    pub fn new_jobs(&self, jobs: &Jobs) -> Option<Vec<Spec>> {
        let Self::Submit(specs) = self else {
            return None;
        };
        let is_new = specs
            .iter()
            .all(|spec| jobs.find(&spec.qualified_name()).is_err());
        is_new.then(|| specs.clone())
    }
}

impl Planned<Request> {
    /// Applies the request as the HTTP handler of a master does, and returns the affected jobs.
    pub fn apply(&self, jobs: &mut Jobs, now: Millis) -> Result<Vec<JobId>, Refusal> {
        let applied = as_principal(jobs, self.what.sender(), |jobs| self.edit(jobs, now));
        applied.map_err(|rejection| match rejection {
            Rejection::Refused(refusal) => refusal,
            other if matches!(self.what, Request::Trespass(_)) => {
                Refusal::Conflict(other.to_string())
            }
            other => panic!("{:?} is within its sender's rights: {other}", self.what),
        })
    }

    fn edit(&self, jobs: &mut Guarded<'_>, now: Millis) -> Result<Vec<JobId>, Rejection> {
        let edit = &Edit {
            key: format!("request-{}", self.number),
            ..Edit::default()
        };
        match &self.what {
            Request::Submit(specs) => Ok(jobs.submit(now, specs.clone(), edit)?.ids),
            Request::Cancel(name) => {
                let id = match jobs.find_to_change(name) {
                    // An administrator has submitted the urgent jobs that a member cancels.
                    Err(Rejection::Refused(Refusal::NotOwn { id, .. })) => id,
                    found => found?,
                };
                jobs.cancel(now, id, true, &edit.precondition)
                    .map(|_| vec![id])
            }
            Request::CancelTasks(name, indexes) => {
                let id = jobs.find_to_change(name)?;
                jobs.cancel_tasks(now, id, indexes, edit).map(|_| vec![id])
            }
            Request::Retry(name, indexes) => {
                let id = jobs.find_to_change(name)?;
                jobs.retry(id, indexes.as_ref(), edit).map(|_| vec![id])
            }
            Request::Promote(name) => {
                let id = jobs.find_to_change(name)?;
                Ok(vec![jobs.act(now, id, Action::Promote, edit)?.id])
            }
            Request::Clean(name) => {
                let id = jobs.find_to_change(name)?;
                Ok(vec![jobs.clean(now, id, &edit.precondition)?.id])
            }
            Request::Move(name) => {
                let to = (jobs.find_to_change(name)?, super::full_queue::TEAM);
                Ok(vec![jobs.move_to(now, to, &edit.precondition)?.id])
            }
            Request::Act(name, action) => {
                let id = jobs.find_to_change(name)?;
                Ok(vec![jobs.act(now, id, *action, edit)?.id])
            }
            Request::SetPolicy(rules) => jobs.set_rules(*rules).map(|()| Vec::new()),
            Request::Trespass(trespass) => trespass.apply(jobs, now, edit),
            Request::CancelAll => {
                let active = jobs.select(&Filter::default(), |_| true).into_iter();
                active
                    .map(|job| Ok(jobs.cancel(now, job.id, false, &edit.precondition)?.id))
                    .collect()
            }
        }
    }
}

impl World {
    /// Queues requests of the user.
    pub fn request_jobs(&mut self, requests: Vec<Planned<Request>>) {
        if self.user.pending.is_empty() && !requests.is_empty() {
            self.after(1, Event::UserActs);
        }
        self.user.pending.extend(requests);
    }

    /// Sends the first pending request to the leader, if it is due.
    pub fn user_acts(&mut self) {
        let Some(request) = self.user.pending.front().cloned() else {
            return;
        };
        let retry_at = self.now + 3 * self.case.pace.tick();
        if self.now < START + request.at {
            return self.at(START + request.at, Event::UserActs);
        }
        self.at(retry_at, Event::UserActs);
        if self.awaits_upload(&request) {
            return;
        }
        if let Some(leader) = self.quorum.leader {
            self.send_to_runner(leader, request);
        }
    }

    /// Handles the runner's response, which may be lost while faults are injected.
    pub fn user_answered(&mut self, number: usize, answer: Result<Vec<JobId>, Refusal>) {
        if !self.quiet && self.rngs.jobs.chance(10) {
            return;
        }
        let pending = &mut self.user.pending;
        if let Some(request) = pending.pop_front_if(|request| request.number == number) {
            self.note(|| format!("job request {number} is answered {answer:?}"));
            self.observe_job_answer(&request.what, answer);
        }
    }
}
