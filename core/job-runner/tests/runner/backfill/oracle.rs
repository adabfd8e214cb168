//! Judges the queue by the tasks that really run. It takes only the published plan from the runner.

use caprock_jobs::Order;

use super::case::{Case, Size, Work};

/// A time that stands for the start of a run that waits for a task without a limit.
pub const UNKNOWN: i64 = i64::MAX / 2;

/// What a task holds, or that a job has booked, on an agent or only within its role's limit.
#[derive(Clone, Debug)]
pub struct Use {
    /// `None` for a task of the framework.
    pub job: Option<usize>,
    pub agent: Option<usize>,
    pub size: Size,
    pub from: i64,
    /// The latest end; `None` without a time limit.
    pub until: Option<i64>,
}

/// Returns what some uses leave of a total at a time.
pub fn free<'a>(total: Size, uses: impl Iterator<Item = &'a Use>, time: i64) -> Size {
    let active = uses.filter(|it| it.from <= time && it.until.is_none_or(|end| time < end));
    active.fold(total, |free, it| [0, 1, 2].map(|at| free[at] - it.size[at]))
}

/// Returns how many tasks of a size fit.
pub fn slots(free: Size, size: Size) -> i64 {
    let needed = (0..3).filter(|at| size[*at] > 0);
    needed.map(|at| free[at].max(0) / size[at]).min().unwrap()
}

/// The cluster at one time.
#[derive(Clone)]
pub struct Moment<'a> {
    pub case: &'a Case,
    pub now: i64,
    pub tasks: Vec<&'a Use>,
}

impl Moment<'_> {
    pub fn runs_into_maintenance(&self, work: &Work, agent: usize, from: i64) -> bool {
        let window = self.case.agents[agent].window.zip(work.span());
        window.is_some_and(|((start, end), span)| from < end && from + span > start)
    }

    /// Returns the weighted dominant share of a role, or of the framework.
    pub fn share(&self, role: Option<usize>) -> f64 {
        let case = self.case;
        let is_own = |it: &&&Use| it.job.map(|job| case.jobs[job].role) == role;
        let shares = (0..3).map(|at| {
            let used: i64 = self.tasks.iter().filter(is_own).map(|it| it.size[at]).sum();
            let total: i64 = case.agents.iter().map(|it| it.size[at]).sum();
            used as f64 / total.max(1) as f64
        });
        shares.fold(0.0, f64::max) / role.map_or(1, |role| case.weights[role]) as f64
    }

    /// Returns how many tasks of a job could start on an agent at a time, and leave the room of the
    /// bookings that they have to respect.
    pub fn slots(
        &self,
        (work, agent, from): (&Work, usize, i64),
        bookings: &[&Use],
        respects: &impl Fn(&Use) -> bool,
    ) -> i64 {
        let host = &self.case.agents[agent];
        if work.rack.is_some_and(|it| it != host.rack)
            || self.runs_into_maintenance(work, agent, from)
        {
            return 0;
        }
        let is_here = |it: &Use| it.agent == Some(agent);
        let slots = self.slots_in(host.size, (work, from), bookings, (is_here, respects));
        slots.min(if work.is_apart { 1 } else { i64::MAX })
    }

    fn slots_in(
        &self,
        total: Size,
        (work, from): (&Work, i64),
        bookings: &[&Use],
        (counts, respects): (impl Fn(&Use) -> bool, impl Fn(&Use) -> bool),
    ) -> i64 {
        let tasks = || self.tasks.iter().copied().filter(|it| counts(it));
        let bookings = || bookings.iter().copied().filter(|it| counts(it));
        let respected = || bookings().filter(|it| respects(it));
        let at_first = slots(free(total, tasks().chain(respected()), from), work.size);
        let until = work.span().map_or(i64::MAX, |span| from + span);
        let crossed = respected().filter(|it| at_first > 0 && (from..until).contains(&it.from));
        let expected = || bookings().filter(|it| it.from < UNKNOWN || respects(it));
        crossed
            .map(|it| slots(free(total, tasks().chain(expected()), it.from), work.size))
            .fold(at_first, i64::min)
    }

    /// Returns whether a job could start without delaying any booking of another job.
    pub fn could_start(&self, job: usize, backfill: &[&Use], within_role: &[&Use]) -> bool {
        let (case, work) = (self.case, &self.case.jobs[job]);
        let backfill = Vec::from_iter(backfill.iter().copied().filter(|it| it.job != Some(job)));
        let own = within_role.iter().copied();
        let own = own.filter(|it| work.role == 0 && it.job != Some(job));
        let (on_agents, all) = (Vec::from_iter(own.chain(backfill.clone())), |_: &Use| true);
        let slots =
            (0..case.agents.len()).map(|at| self.slots((work, at, self.now), &on_agents, &all));
        let is_limited = |it: &Use| it.job.is_some_and(|job| case.jobs[job].role == 0);
        let limit = case.limit.filter(|_| work.role == 0);
        let allowed = limit.map_or(i64::MAX, |limit| {
            self.slots_in(
                [limit, i64::MAX, i64::MAX],
                (work, self.now),
                &backfill,
                (is_limited, all),
            )
        });
        slots.sum::<i64>().min(allowed) >= work.tasks()
    }

    /// Returns whether a job that has just arrived may go before the first waiting job.
    pub fn outranks(&self, new: &Work, first: &Work) -> bool {
        let by_policy = match self.case.rules.order {
            Order::Fcfs => false,
            Order::Sjf => new.seconds < first.seconds,
            Order::Fair => new.user != first.user,
        };
        new.priority > first.priority
            || match new.role == first.role {
                true => new.priority == first.priority && by_policy,
                false => self.share(Some(new.role)) <= self.share(Some(first.role)),
            }
    }

    /// Returns whether a job that already waits may go before the first one of the plan later: it
    /// has a higher priority, or is in the same role and may come to have less usage or to fit its
    /// limit.
    pub fn may_overtake(
        &self,
        (at, other): (usize, &Work),
        (first_at, first): (usize, &Work),
    ) -> bool {
        let is_ahead = match self.case.rules.order {
            Order::Sjf => (other.seconds, at) < (first.seconds, first_at),
            Order::Fcfs | Order::Fair => at < first_at,
        };
        let is_peer = other.role == first.role && other.priority == first.priority;
        other.priority > first.priority
            || (is_peer && self.case.rules.order == Order::Fair && other.user != first.user)
            || (is_peer && is_ahead && other.role == 0 && self.case.limit.is_some())
    }

    /// Returns when all tasks and all maintenance windows have ended.
    pub fn all_free_at(&self) -> i64 {
        let ends = self.tasks.iter().filter_map(|it| it.until);
        let windows = self.case.agents.iter().filter_map(|it| Some(it.window?.1));
        ends.chain(windows).fold(self.now, i64::max)
    }
}
