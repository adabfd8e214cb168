//! Runs a case through the real queue, from one event to the next.

use std::collections::BTreeMap;

use caprock_allocator::Quota;
use caprock_job_runner::bare::BareQueue;
use caprock_job_runner::{Jobs, Submission};
use caprock_jobs::{JobId, job_of_task};
use caprock_leader::{Stock, Window};
use caprock_model::{Millis, Resources, Scalar, attribute};
use caprock_proto::mesos::v1::AgentInfo;
use proptest::prelude::*;
use proptest::test_runner::TestCaseResult;

use crate::case::{Agent, Case, ROLES};
use crate::oracle::{Moment, UNKNOWN, Use};

struct Simulation<'a> {
    case: &'a Case,
    queue: BareQueue,
    now: i64,
    /// The running tasks, by the time at which they end.
    tasks: BTreeMap<(i64, String), Use>,
    /// The number of tasks that each submitted job has yet to start.
    waiting: Vec<u32>,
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

fn stock(agent: &Agent) -> Stock {
    let info = AgentInfo {
        attributes: attribute::parse(&format!("rack:r{}", agent.rack)).unwrap(),
        ..AgentInfo::default()
    };
    let total = Resources::parse(&format!("cpus:{};mem:1000000", agent.cpus), "*");
    let window = |(start, end)| Window {
        start: clock(start),
        end: Some(clock(end)),
    };
    Stock {
        maintenance: agent.window.map(window),
        ..Stock::idle(info, "agent:5051", total.unwrap())
    }
}

pub fn run(case: &Case) -> TestCaseResult {
    let mut queue =
        BareQueue::with_agents(Jobs::default(), clock(0), case.agents.iter().map(stock));
    queue.jobs.set_rules(case.rules).unwrap();
    if let Some(limit) = case.limit {
        let quota = Quota {
            limits: [("cpus".into(), Scalar(limit * 1000))].into(),
            ..Quota::default()
        };
        queue.set_quota(ROLES[0], quota);
    }
    let mut simulation = Simulation {
        case,
        queue,
        now: 0,
        tasks: BTreeMap::new(),
        waiting: Vec::new(),
        promise: None,
    };
    let mut next = Some(0);
    while let Some(now) = next {
        simulation.now = now;
        simulation.finish_and_submit();
        simulation.place()?;
        simulation.check_that_none_waits_in_vain()?;
        simulation.check_the_announced_start()?;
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
        for ((_, task), _) in self.tasks.extract_if(.., |(end, _), _| *end <= now) {
            self.queue.finish(clock(now), &task);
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
        loop {
            let started = self.queue.place(now).unwrap();
            if started.is_empty() && self.queue.jobs.next_tick(now).is_none_or(|at| at > now) {
                return Ok(());
            }
            for task in started {
                let job = position(job_of_task(&task).unwrap().1);
                let (work, agent) = (
                    &self.case.jobs[job],
                    number(self.queue.agent_of(&task).unwrap()),
                );
                let is_hit = self.moment().runs_into_maintenance(work, agent);
                prop_assert!(!is_hit, "at {}, {task} runs into maintenance", self.now);
                self.waiting[job] -= 1;
                self.promise.take_if(|(first, _)| *first == job);
                let held = Use {
                    job,
                    agent: Some(agent),
                    cpus: work.cpus,
                    from: self.now,
                    until: work.span().map(|span| self.now + span),
                };
                let end = self.now + work.takes(self.waiting[job] as usize);
                self.tasks.insert((end, task), held);
            }
        }
    }

    fn backfill(&self) -> Vec<Use> {
        let mut backfill = Vec::new();
        for booking in self.queue.jobs.bookings() {
            let (job, from) = (position(booking.job), booking.from.map(|it| it.0 / 1000));
            let work = &self.case.jobs[job];
            let part = |agent, tasks| Use {
                job,
                agent,
                cpus: work.cpus * tasks,
                from: from.unwrap_or(UNKNOWN),
                until: from.zip(work.span()).map(|(from, span)| from + span),
            };
            let agents = booking.agents.iter();
            backfill.extend(agents.map(|(id, tasks)| part(Some(number(id)), *tasks as i64)));
            backfill.extend(booking.agents.is_empty().then(|| part(None, work.tasks())));
        }
        backfill
    }

    fn check_that_none_waits_in_vain(&self) -> TestCaseResult {
        let (moment, backfill) = (self.moment(), self.backfill());
        for job in self.waiting_jobs().filter(|_| self.case.rules.backfill) {
            prop_assert!(
                !moment.could_start(job, &backfill),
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
        let mut outlooks = self.queue.jobs.outlooks().into_iter();
        let Some((id, outlook)) = outlooks.find(|(_, outlook)| outlook.is_first) else {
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
