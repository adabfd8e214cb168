//! What a waiting job can expect: its place in the queue, its start, and what is in its way.
//!
//! The starts come from the plan by which rounds decide. A round stops deriving it when no further
//! run can start. A *forecast* continues to its end, and is not carried out.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::OnceLock;

use caprock_jobs::JobId;
use caprock_model::{Millis, Role};

use super::round::{self, Forecast, Key};
use crate::job::Job;
use crate::runner::{Booking, Explainer, Jobs, runs_of};

/// What a waiting job can expect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outlook {
    /// Its place among the waiting jobs of its role. 1 is the next.
    pub position: usize,
    /// When its next task is expected to start, on the steady clock. It is `None` if that depends
    /// on a task whose end is unknown, or if the job is too far back.
    pub expected_start: Option<Millis>,
    /// Whether it is the first job of the backfill plan, which only work that outranks it can
    /// delay.
    pub is_first: bool,
    pub obstacle: Option<Obstacle>,
}

/// What keeps a job from starting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// A job that is ahead of it has booked the room.
    Ahead(JobId),
    /// It waits for a task of this job to end.
    Running(JobId),
    /// The quota limit of this role.
    Limit(Role),
    /// The guarantee of this role.
    Guarantee(Role),
    /// The maintenance window of the agent with this host name.
    Maintenance(String),
    /// It waits for the tasks or the offers of frameworks.
    Frameworks,
}

/// Gives the outlook of any number of jobs, and makes each part of it at most twice.
pub(crate) struct Outlooks<'a> {
    jobs: &'a Jobs,
    /// The keys of the waiting jobs of each role, in order.
    orders: RefCell<BTreeMap<&'a str, Vec<Key>>>,
    keys: RefCell<Option<round::Keys<'a>>>,
    forecast: RefCell<Option<Forecast>>,
}

impl<'a> Outlooks<'a> {
    pub fn new(jobs: &'a Jobs) -> Self {
        Self {
            jobs,
            orders: RefCell::default(),
            keys: RefCell::default(),
            forecast: RefCell::default(),
        }
    }

    /// Returns only what the order of the queue says about a job.
    fn without_forecast(&self, id: JobId) -> Option<Outlook> {
        let (jobs, now) = (self.jobs, self.jobs.clock.now());
        let ready = jobs.queue.ready.range(runs_of(id)).next().map(|it| it.1);
        let job: &'a Job = jobs.jobs.get(&id)?;
        let index = ready.or_else(|| Some(jobs.queue.requests.of(job).next()?.0))?;
        let role = jobs.roles.role_of(job.target(index).0);
        let (mut keys, mut orders) = (self.keys.borrow_mut(), self.orders.borrow_mut());
        let keys = keys.get_or_insert_with(|| round::Keys::new(jobs, now));
        let order = orders.entry(role).or_insert_with(|| keys.order_of(role));
        let own = keys.of(job, index).of_job();
        Some(Outlook {
            position: 1 + order.partition_point(|key| *key < own),
            expected_start: None,
            is_first: false,
            obstacle: self.first_booked(order, own).map(Obstacle::Ahead),
        })
    }

    pub fn of(&self, id: JobId) -> Option<Outlook> {
        let (jobs, now) = (self.jobs, self.jobs.clock.now());
        let mut outlook = self.without_forecast(id)?;
        let mut forecast = self.forecast.borrow_mut();
        let shared = jobs.shared_forecast.as_ref().map(|it| &*it.forecast);
        let is_planned = outlook.position <= round::PLAN_DEPTH && jobs.queue.is_open();
        if let Some(shared) = shared.filter(|_| is_planned) {
            // A forecast for a newer job would cost each of its readers as much as the shared one.
            shared.get_or_init(|| round::forecast(jobs, now, None));
        } else if is_planned {
            // The first forecast ends at its job, because most requests are about one job.
            match &*forecast {
                None => *forecast = Some(round::forecast(jobs, now, Some(id))),
                Some(it) if it.is_partial && !it.starts.contains_key(&id) => {
                    *forecast = Some(round::forecast(jobs, now, None));
                }
                Some(_) => {}
            }
        }
        if let Some(forecast) = shared.map_or(forecast.as_ref(), OnceLock::get)
            && let Some((start, obstacle)) = forecast.starts.get(&id)
        {
            (outlook.expected_start, outlook.obstacle) = (*start, obstacle.clone());
            // The earlier tasks of an array are no obstacle that its user could remove.
            let itself = [Obstacle::Running(id), Obstacle::Ahead(id)];
            outlook.obstacle.take_if(|it| itself.contains(it));
            // Behind runs that wait for a limit, rounds may have put another job first.
            let senior = jobs.queue.backfill_memory.senior();
            outlook.is_first = forecast.senior == Some(id) && senior.is_none_or(|it| it == id);
        }
        Some(outlook)
    }

    /// Returns the job that the forecast's end is behind: the first of the backfill plan, or of the
    /// role.
    fn first_booked(&self, order: &[Key], own: Key) -> Option<JobId> {
        let (queue, first) = (&self.jobs.queue, order.first().filter(|key| **key < own)?);
        let senior = queue.backfill_memory.senior();
        let senior = senior.filter(|id| *id != own.job && queue.has_ready(*id));
        Some(senior.unwrap_or(first.job))
    }
}

impl Jobs {
    /// Returns the outlook of every job that waits for resources.
    pub fn outlooks(&self) -> BTreeMap<JobId, Outlook> {
        let explainer = Explainer::new(self);
        let each = self.jobs.values();
        each.filter_map(|job| Some((job.id, explainer.outlook(job)?)))
            .collect()
    }

    /// Returns the job whose role goes first in the next round, whatever its share.
    pub fn senior(&self) -> Option<JobId> {
        self.queue.backfill_memory.senior()
    }

    /// Returns the plan that a round at this time follows, in its order. A run that starts has a
    /// booking from that time.
    pub fn bookings(&self, now: Millis) -> Vec<Booking> {
        round::forecast(self, now, None).bookings
    }
}
