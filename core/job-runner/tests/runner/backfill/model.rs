//! A slow model of the plan. It tries every agent at every time for every waiting run, and takes
//! from the runner only its choices among equally good ones.

use std::cmp::Reverse;

use caprock_jobs::Order;
use proptest::prelude::*;
use proptest::test_runner::TestCaseResult;

use super::oracle::{Moment, UNKNOWN, Use, free, slots};

/// A run that starts, or has a booking.
#[derive(Debug)]
pub struct Step {
    pub job: usize,
    pub from: i64,
    pub tasks: Vec<Use>,
    /// The agents that a run which waits for its limit has booked against its own role.
    pub within_role: Vec<Use>,
}

/// The cluster after the first steps of a plan.
struct Model<'a> {
    moment: Moment<'a>,
    bookings: Vec<&'a Use>,
    /// The bookings that are behind an equal run of their role.
    followers: Vec<&'a Use>,
    /// The roles of all starts so far, in order.
    starts: Vec<usize>,
}

/// Checks each step of a plan against those before it. `waiting` has the tasks of each job, and
/// `starts` the roles of the earlier starts.
pub fn check<'a>(
    moment: Moment<'a>,
    plan: &'a [Step],
    (waiting, senior): (&[u32], Option<usize>),
    starts: &[usize],
    is_fresh: bool,
) -> TestCaseResult {
    let (case, now) = (moment.case, moment.now);
    let is_exact =
        case.rules.backfill && case.limit.is_none() && case.jobs.iter().all(|it| it.has_limit);
    let mut model = Model {
        moment,
        bookings: Vec::new(),
        followers: Vec::new(),
        starts: starts.to_vec(),
    };
    let mut first_role = senior
        .filter(|it| waiting[*it] > 0)
        .map(|it| case.jobs[it].role);
    for (at, step) in plan.iter().enumerate() {
        let (job, role) = (step.job, case.jobs[step.job].role);
        let passed = plan[at..]
            .iter()
            .find(|it| model.goes_before(it.job, step, first_role));
        prop_assert!(passed.is_none(), "at {now}, {step:?} passes {passed:?}");
        first_role.take_if(|it| Some(job) == senior || (*it == role && step.from == now));
        prop_assert!(
            step.from == UNKNOWN || model.has_room(step),
            "at {now}, {step:?} delays a job that outranks it in {plan:?}"
        );
        if is_exact && is_fresh {
            let earliest = model.earliest(job);
            prop_assert!(
                earliest == Some(step.from),
                "at {now}, the model books {earliest:?} for {step:?} in {plan:?}"
            );
        }
        model.enter(step);
    }
    for (job, count) in waiting.iter().enumerate().filter(|_| is_exact) {
        let planned = plan
            .iter()
            .filter(|it| it.job == job)
            .flat_map(|it| &it.tasks);
        prop_assert!(
            planned.count() == *count as usize || model.earliest(job).is_none(),
            "at {now}, job {job} is missing in {plan:?}"
        );
    }
    Ok(())
}

impl<'a> Model<'a> {
    /// Returns whether a job should have been served before a step.
    fn goes_before(&self, job: usize, step: &Step, first_role: Option<usize>) -> bool {
        let (moment, jobs) = (&self.moment, &self.moment.case.jobs);
        let key = |job: usize| {
            let by_policy = match moment.case.rules.order {
                Order::Fcfs => (0, job),
                Order::Sjf if jobs[job].has_limit => (jobs[job].seconds, job),
                Order::Sjf => (0, job),
                Order::Fair => (0, 0),
            };
            (Reverse(jobs[job].priority), by_policy)
        };
        let [role, served] = [job, step.job].map(|it| Some(jobs[it].role));
        match role == served {
            true => key(job) < key(step.job),
            false => {
                let last = |role| self.starts.iter().rposition(|it| Some(*it) == role);
                let has_turn =
                    jobs[job].priority >= jobs[step.job].priority && last(role) < last(served);
                let order = moment.share(role).total_cmp(&moment.share(served));
                step.from == moment.now
                    && served != first_role
                    && (order.is_lt() || (order.is_eq() && has_turn))
            }
        }
    }

    /// Returns whether a job that starts at a time must not delay a booking.
    fn respects(&self, (job, from): (usize, i64), booking: &Use) -> bool {
        let (moment, jobs) = (&self.moment, &self.moment.case.jobs);
        let (own, other) = (&jobs[job], &jobs[booking.job.unwrap()]);
        let (starts, is_unknown) = (from == moment.now, booking.from == UNKNOWN);
        if own.role == other.role || !(starts || is_unknown) {
            return true;
        }
        let shares = [own, other].map(|it| moment.share(Some(it.role)));
        let follows = self.followers.iter().any(|it| std::ptr::eq(*it, booking));
        let passes = match is_unknown {
            true => follows || starts,
            false => follows && shares[0] < shares[1],
        };
        !passes && own.priority <= other.priority
    }

    fn slots(&self, job: usize, agent: usize, from: i64) -> i64 {
        let run = (&self.moment.case.jobs[job], agent, from);
        (self.moment).slots(run, &self.bookings, &|it| self.respects((job, from), it))
    }

    fn has_room(&self, step: &Step) -> bool {
        let agents = || step.tasks.iter().filter_map(|it| it.agent);
        agents().all(|agent| {
            let tasks = agents().filter(|it| *it == agent).count();
            self.slots(step.job, agent, step.from) >= tasks as i64
        })
    }

    /// Returns the first time at which a run fits. Room appears only when something ends.
    fn earliest(&self, job: usize) -> Option<i64> {
        let Moment { case, now, tasks } = &self.moment;
        let ends = tasks.iter().chain(&self.bookings).filter_map(|it| it.until);
        let windows = case.agents.iter().filter_map(|it| Some(it.window?.1));
        let mut times = Vec::from_iter(ends.chain(windows).chain([*now]).filter(|it| it >= now));
        times.sort_unstable();
        times.dedup();
        times.into_iter().find(|from| {
            let each = (0..case.agents.len()).map(|agent| self.slots(job, agent, *from));
            each.sum::<i64>() >= case.jobs[job].tasks()
        })
    }

    fn enter(&mut self, step: &'a Step) {
        if step.from == self.moment.now {
            self.starts.push(self.moment.case.jobs[step.job].role);
            return self.moment.tasks.extend(&step.tasks);
        }
        let shape = |job: usize| {
            let it = &self.moment.case.jobs[job];
            (
                it.role,
                it.priority,
                it.size,
                it.rack,
                it.is_gang.then_some(job),
            )
        };
        if (self.bookings.iter()).any(|it| it.job.map(shape) == Some(shape(step.job))) {
            self.followers.extend(&step.tasks);
        }
        self.bookings.extend(&step.tasks);
    }
}

/// Checks that a new task of the framework delays none of the bookings that come before it: those
/// up to the first whose role, with what it has booked, has no lower share.
pub fn check_framework<'a>(moment: &Moment<'a>, plan: &'a [Step], task: &Use) -> TestCaseResult {
    let (mut later, case) = (moment.clone(), moment.case);
    for step in plan.iter().filter(|it| it.tasks[0].agent.is_some()) {
        if step.from == UNKNOWN || later.share(Some(case.jobs[step.job].role)) >= later.share(None)
        {
            break;
        }
        later.tasks.extend(&step.tasks);
        let here = later
            .tasks
            .iter()
            .copied()
            .filter(|it| it.agent == task.agent);
        let margin = free(case.agents[task.agent.unwrap()].size, here, step.from);
        prop_assert!(
            slots(margin, task.size) > 0 || step.tasks.iter().all(|it| it.agent != task.agent),
            "at {}, the framework's {task:?} delays {step:?} in {plan:?}",
            moment.now
        );
    }
    Ok(())
}
