//! Judges the queue by the tasks that really run. It takes only the published plan from the runner.

use caprock_jobs::Order;

use crate::case::{Case, Work};

/// A time that stands for the start of a run that waits for a task without a limit.
pub const UNKNOWN: i64 = i64::MAX / 2;

/// CPUs that a task holds, or that a job has booked, on an agent or only within its role's limit.
#[derive(Clone, Debug)]
pub struct Use {
    pub job: usize,
    pub agent: Option<usize>,
    pub cpus: i64,
    pub from: i64,
    /// The latest end; `None` without a time limit.
    pub until: Option<i64>,
}

/// The cluster at one time.
pub struct Moment<'a> {
    pub case: &'a Case,
    pub now: i64,
    pub tasks: Vec<&'a Use>,
}

impl Moment<'_> {
    pub fn runs_into_maintenance(&self, work: &Work, agent: usize) -> bool {
        let window = self.case.agents[agent].window.zip(work.span());
        window.is_some_and(|((start, end), span)| self.now < end && self.now + span > start)
    }

    /// Returns the CPUs that stay free from now until a task ends, of those that `counts` selects.
    fn free(
        &self,
        total: i64,
        work: &Work,
        backfill: &[&Use],
        counts: impl Fn(&Use) -> bool,
    ) -> i64 {
        let uses = || self.tasks.iter().chain(backfill).filter(|it| counts(it));
        let used_at = |time: i64| -> i64 {
            let is_active = |it: &&&Use| it.from <= time && it.until.is_none_or(|end| time < end);
            uses().filter(is_active).map(|it| it.cpus).sum()
        };
        let starts = uses().map(|it| it.from.max(self.now)).chain([self.now]);
        let crossed = starts.filter(|from| work.span().is_none_or(|span| self.now + span > *from));
        total - crossed.map(used_at).max().unwrap_or(0)
    }

    /// Returns whether a job could start without delaying any booking of another job.
    pub fn could_start(&self, job: usize, backfill: &[Use]) -> bool {
        let (case, work) = (self.case, &self.case.jobs[job]);
        let backfill: Vec<&Use> = backfill.iter().filter(|it| it.job != job).collect();
        let slots = case.agents.iter().enumerate().map(|(at, agent)| {
            if work.rack.is_some_and(|rack| rack != agent.rack)
                || self.runs_into_maintenance(work, at)
            {
                return 0;
            }
            let free = self.free(agent.cpus, work, &backfill, |it| it.agent == Some(at));
            (free.max(0) / work.cpus).min(if work.is_apart { 1 } else { i64::MAX })
        });
        let is_limited = |it: &Use| case.jobs[it.job].role == 0;
        let limit = case.limit.filter(|_| work.role == 0);
        let allowed = limit.map_or(i64::MAX, |limit| {
            self.free(limit, work, &backfill, is_limited)
        });
        slots.sum::<i64>() >= work.tasks() && allowed >= work.tasks() * work.cpus
    }

    /// Returns whether a job that has just arrived may go before the first waiting job.
    pub fn outranks(&self, new: &Work, first: &Work) -> bool {
        let used = |role: usize| {
            let tasks = self.tasks.iter();
            let own = tasks.filter(|it| self.case.jobs[it.job].role == role);
            // Agents have so much memory that only CPUs count for the shares.
            own.map(|it| it.cpus).sum::<i64>()
        };
        let by_policy = match self.case.rules.order {
            Order::Fcfs => false,
            Order::Sjf => new.seconds < first.seconds,
            Order::Fair => new.user != first.user,
        };
        new.priority > first.priority
            || match new.role == first.role {
                true => new.priority == first.priority && by_policy,
                false => used(new.role) <= used(first.role),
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
