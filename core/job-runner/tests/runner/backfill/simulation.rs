//! Runs a case through the real queue, from one event to the next.

use std::collections::BTreeMap;

use caprock_allocator::{Holder, Quota, RoleUsage};
use caprock_job_runner::bare::BareQueue;
use caprock_job_runner::{Booking, Jobs, Outlook, Submission};
use caprock_jobs::{JobId, job_of_task};
use caprock_leader::{Reach, Stock, Window};
use caprock_model::{Millis, Resources, Scalar, attribute};
use caprock_proto::mesos::v1::AgentInfo;
use proptest::prelude::*;
use proptest::test_runner::TestCaseResult;

use super::case::{Agent, Case, FRAMEWORK, ROLES, Size};
use super::model::{self, Step};
use super::oracle::{Moment, UNKNOWN, Use, free, slots};

struct Simulation<'a> {
    case: &'a Case,
    has_model: bool,
    queue: BareQueue,
    /// The plan of the last round.
    plan: Vec<Step>,
    /// The tasks that the framework has yet to launch.
    framework: Vec<(Size, i64)>,
    now: i64,
    /// The running tasks, by the time at which they end.
    tasks: BTreeMap<(i64, String), Use>,
    /// The number of tasks that each submitted job has yet to start.
    waiting: Vec<u32>,
    /// The roles of all starts so far, in order.
    starts: Vec<usize>,
    /// The first waiting job, and the start that was announced for it.
    promise: Option<(usize, i64)>,
}

fn clock(seconds: i64) -> Millis {
    Millis(seconds * 1000)
}

fn position(id: JobId) -> usize {
    id.0 as usize - 1
}

fn number(agent: &str) -> usize {
    agent[1..].parse().unwrap()
}

fn resources([cpus, mem, gpus]: Size) -> Resources {
    Resources::parse(&format!("cpus:{cpus};mem:{mem}000;gpus:{gpus}"), "*").unwrap()
}

fn stock(agent: &Agent) -> Stock {
    let info = AgentInfo {
        attributes: attribute::parse(&format!("rack:r{}", agent.rack)).unwrap(),
        ..AgentInfo::default()
    };
    let window = |(start, end)| Window {
        start: clock(start),
        end: Some(clock(end)),
    };
    Stock {
        maintenance: agent.window.map(window),
        ..Stock::idle(info, "agent:5051", resources(agent.size))
    }
}

/// Runs a case. Without the model, only the promises can detect a fault.
pub fn run(case: &Case, has_model: bool) -> TestCaseResult {
    let mut queue =
        BareQueue::with_agents(Jobs::default(), clock(0), case.agents.iter().map(stock));
    queue.jobs.set_rules(case.rules);
    if let Some(limit) = case.limit {
        let quota = Quota {
            limits: [("cpus".into(), Scalar(limit * 1000))].into(),
            ..Quota::default()
        };
        queue.set_quota(ROLES[0], quota);
    }
    let supply = &mut queue.supply;
    for (role, weight) in ROLES.into_iter().zip(case.weights) {
        let mut usage = supply.roles.get(role).cloned().unwrap_or_default();
        usage.weight = weight as f64;
        supply.roles.insert_mut(role.into(), usage);
    }
    if !case.framework.is_empty() {
        let usage = RoleUsage {
            frameworks: 1,
            ..RoleUsage::default()
        };
        supply.roles.insert_mut(FRAMEWORK.into(), usage);
        let reach = Reach {
            roles: [FRAMEWORK.into()].into(),
            gets_gpu_agents: true,
            region: None,
            constraints: None,
        };
        supply.frameworks.insert_mut(FRAMEWORK.into(), reach);
    }
    queue.subscribe(&ROLES);
    let mut simulation = Simulation {
        has_model,
        plan: Vec::new(),
        framework: case.framework.clone(),
        case,
        queue,
        now: 0,
        tasks: BTreeMap::new(),
        waiting: Vec::new(),
        starts: Vec::new(),
        promise: None,
    };
    let mut next = Some(0);
    while let Some(now) = next {
        simulation.now = now;
        simulation.finish_and_submit();
        simulation.place()?;
        simulation.check_that_none_waits_in_vain()?;
        simulation.check_the_announced_start()?;
        simulation.offer_the_rest()?;
        next = simulation.next_event();
    }
    Ok(())
}

impl Simulation<'_> {
    fn moment(&self) -> Moment<'_> {
        Moment {
            case: self.case,
            now: self.now,
            tasks: self.tasks.values().collect(),
        }
    }

    fn next_arrival(&self) -> Option<i64> {
        let until_next = self.case.jobs.get(..=self.waiting.len())?;
        Some(until_next.iter().map(|work| work.gap).sum())
    }

    fn next_event(&self) -> Option<i64> {
        let windows = self.case.agents.iter().filter_map(|it| Some(it.window?.1));
        let ends = self.tasks.keys().map(|(end, _)| *end).take(1);
        let all = windows.chain(ends).chain(self.next_arrival());
        all.chain(self.promise.map(|(_, at)| at))
            .filter(|at| *at > self.now)
            .min()
    }

    fn waiting_jobs(&self) -> impl Iterator<Item = usize> {
        (0..self.waiting.len()).filter(|job| self.waiting[*job] > 0)
    }

    fn finish_and_submit(&mut self) {
        let (now, jobs) = (self.now, &self.case.jobs);
        for ((_, task), held) in Vec::from_iter(self.tasks.extract_if(.., |it, _| it.0 <= now)) {
            match held.job {
                Some(_) => self.queue.finish(clock(now), &task),
                None => {
                    self.change_framework(&held, false);
                    // An earlier job that had no room in sight may have some now.
                    self.promise.take_if(|(first, _)| {
                        (0..self.waiting.len()).any(|job| {
                            job != *first
                                && self.waiting[job] > 0
                                && self.plan.iter().all(|it| it.job != job)
                        })
                    });
                }
            }
        }
        while self.next_arrival() == Some(now) {
            let work = &jobs[self.waiting.len()];
            let submission = Submission {
                specs: vec![work.spec()],
                ..Submission::default()
            };
            self.queue.jobs.submit(clock(now), submission).unwrap();
            self.waiting.push(work.count);
            if self
                .promise
                .is_some_and(|(first, _)| self.moment().outranks(work, &jobs[first]))
            {
                self.promise = None;
            }
        }
    }

    /// Runs rounds until one starts nothing.
    fn place(&mut self) -> TestCaseResult {
        let now = clock(self.now);
        // A leader does this every second, which makes a round due.
        self.queue.jobs.set_silence(BTreeMap::new());
        let mut is_first = true;
        loop {
            self.plan = self.read_plan();
            if self.has_model {
                let senior = self.queue.jobs.senior().map(position);
                // Bookings are compared with other agents only once in each second.
                let is_fresh = std::mem::take(&mut is_first);
                let queue = (&self.waiting[..], senior);
                model::check(self.moment(), &self.plan, queue, &self.starts, is_fresh)?;
            }
            let started = self.queue.place(now).unwrap();
            self.check_that_the_plan_was_followed(&started)?;
            let due = self.plan.iter().filter(|step| step.from == self.now);
            (self.starts).extend(due.map(|step| self.case.jobs[step.job].role));
            if started.is_empty() && self.queue.jobs.next_tick(now).is_none_or(|at| at > now) {
                return Ok(());
            }
            for task in started {
                let job = position(job_of_task(&task).unwrap().1);
                let (work, agent) = (
                    &self.case.jobs[job],
                    number(self.queue.agent_of(&task).unwrap()),
                );
                let is_hit = self.moment().runs_into_maintenance(work, agent, self.now);
                prop_assert!(!is_hit, "at {}, {task} runs into maintenance", self.now);
                self.waiting[job] -= 1;
                self.promise.take_if(|(first, _)| *first == job);
                let held = Use {
                    job: Some(job),
                    agent: Some(agent),
                    size: work.size,
                    from: self.now,
                    until: work.span().map(|span| self.now + span),
                };
                let end = self.now + work.takes(self.waiting[job] as usize);
                self.tasks.insert((end, task), held);
            }
        }
    }

    fn read_plan(&mut self) -> Vec<Step> {
        let bookings = self.queue.plan(clock(self.now));
        let step = |booking: Booking| {
            let tasks = self.tasks_of(&booking);
            let within_role = booking.within_role.map(|it| self.tasks_of(&it));
            Step {
                job: position(booking.job),
                from: tasks[0].from,
                tasks,
                within_role: within_role.unwrap_or_default(),
            }
        };
        bookings.into_iter().map(step).collect()
    }

    fn tasks_of(&self, booking: &Booking) -> Vec<Use> {
        let (job, from) = (position(booking.job), booking.from.map(|it| it.0 / 1000));
        let work = &self.case.jobs[job];
        let task = |agent| Use {
            job: Some(job),
            agent,
            size: work.size,
            from: from.unwrap_or(UNKNOWN),
            until: from.zip(work.span()).map(|(from, span)| from + span),
        };
        let agents = booking.agents.iter();
        let each = agents.flat_map(|(id, tasks)| vec![task(Some(number(id))); *tasks]);
        let mut tasks = Vec::from_iter(each);
        tasks.resize(work.tasks() as usize, task(None));
        tasks
    }

    fn check_that_the_plan_was_followed(&self, started: &[String]) -> TestCaseResult {
        let due = self.plan.iter().filter(|step| step.from == self.now);
        let mut planned = Vec::from_iter(due.flat_map(|it| &it.tasks).map(|it| (it.job, it.agent)));
        let mut started = Vec::from_iter(started.iter().map(|task| {
            let agent = self.queue.agent_of(task).map(|it| number(it));
            (job_of_task(task).map(|it| position(it.1)), agent)
        }));
        planned.sort_unstable();
        started.sort_unstable();
        prop_assert!(
            !self.has_model || planned == started,
            "at {}, {started:?} start instead of {planned:?}",
            self.now
        );
        Ok(())
    }

    fn change_framework(&mut self, task: &Use, is_taken: bool) {
        let (supply, agent) = (
            &mut self.queue.supply,
            format!("a{:06}", task.agent.unwrap()),
        );
        let resources = resources(task.size).allocated_to(FRAMEWORK);
        supply.change(&agent, &resources, Holder::Offer, is_taken);
        supply.roles.get_mut(FRAMEWORK).unwrap().offered = None;
    }

    /// Lets the framework launch one task on what the runner does not have withheld.
    fn offer_the_rest(&mut self) -> TestCaseResult {
        let mut offers = Vec::from_iter(self.case.agents.iter().enumerate().map(|(at, agent)| {
            let here = self.tasks.values().filter(|it| it.agent == Some(at));
            free(agent.size, here, self.now)
        }));
        for (agent, all) in self.queue.withheld() {
            for booked in all.iter().filter(|it| !it.exempt.contains(FRAMEWORK)) {
                let units = [("cpus", 1_000), ("mem", 1_000_000), ("gpus", 1_000)];
                for (free, (name, unit)) in offers[number(&agent)].iter_mut().zip(units) {
                    *free -= booked.amounts.get(name).0 / unit;
                }
            }
        }
        let agent_for = |size| offers.iter().position(|offer| slots(*offer, size) > 0);
        let Some(at) = self
            .framework
            .iter()
            .position(|it| agent_for(it.0).is_some())
        else {
            return Ok(());
        };
        let ((size, seconds), moment) = (self.framework.remove(at), self.moment());
        let task = Use {
            job: None,
            agent: agent_for(size),
            size,
            from: self.now,
            until: None,
        };
        if self.has_model {
            model::check_framework(&moment, &self.plan, &task)?;
        }
        let is_ahead =
            |job: usize| moment.share(Some(self.case.jobs[job].role)) < moment.share(None);
        self.promise = self.promise.filter(|(job, _)| is_ahead(*job));
        self.change_framework(&task, true);
        let id = format!("{FRAMEWORK}{}", self.framework.len());
        self.tasks.insert((self.now + seconds, id), task);
        Ok(())
    }

    fn check_that_none_waits_in_vain(&self) -> TestCaseResult {
        let backfill = Vec::from_iter(self.plan.iter().flat_map(|it| &it.tasks));
        let within_role = Vec::from_iter(self.plan.iter().flat_map(|it| &it.within_role));
        let moment = self.moment();
        for job in self.waiting_jobs().filter(|_| self.case.rules.backfill) {
            prop_assert!(
                !moment.could_start(job, &backfill, &within_role),
                "at {}, job {} could start without delaying {backfill:?}",
                self.now,
                job + 1
            );
        }
        Ok(())
    }

    fn check_the_announced_start(&mut self) -> TestCaseResult {
        let (now, jobs) = (self.now, &self.case.jobs);
        if let Some((job, at)) = self.promise {
            prop_assert!(
                now < at,
                "job {} was announced for {at}, and waits",
                job + 1
            );
            return Ok(());
        }
        if !jobs.iter().all(|work| work.has_limit) {
            return Ok(());
        }
        // A job that waits for its limit is not first among the roles, but still first in its own.
        let is_alone = self.case.framework.is_empty() && jobs.iter().all(|it| it.role == 0);
        let leads = |it: &Outlook| match is_alone && it.position == 1 {
            true => it.expected_start.is_some() || it.is_first,
            false => it.is_first,
        };
        let mut outlooks = self.queue.jobs.outlooks().into_iter();
        let Some((id, outlook)) = outlooks.find(|(_, outlook)| leads(outlook)) else {
            return Ok(());
        };
        let (moment, first) = (self.moment(), position(id));
        let overtakes = |other| moment.may_overtake((other, &jobs[other]), (first, &jobs[first]));
        if self.waiting_jobs().any(overtakes) {
            return Ok(());
        }
        let at = outlook.expected_start.map_or(UNKNOWN, |at| at.0 / 1000);
        prop_assert!(
            now < at && at <= moment.all_free_at(),
            "at {now}, the start of job {id} is announced for {at}"
        );
        self.promise = Some((first, at));
        Ok(())
    }
}
