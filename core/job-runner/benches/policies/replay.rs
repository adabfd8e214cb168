//! Replays a workload through the queue to measure how long jobs wait under a policy.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;

use caprock_job_runner::bare::BareQueue;
use caprock_job_runner::{Jobs, Submission};
use caprock_jobs::spec::Span;
use caprock_jobs::{Rules, Spec};
use caprock_model::{DurationMs, Millis, Resources};

/// A job of the workload.
pub struct Work {
    pub submitted: Millis,
    /// The job's actual run time.
    pub takes: DurationMs,
    /// The duration that its user declared.
    pub declared: DurationMs,
    pub cpus: f64,
}

/// How long each job waited, and when the last one finished.
#[derive(Default)]
pub struct Report {
    pub waits: Vec<DurationMs>,
    pub makespan: DurationMs,
}

/// Runs a workload, which is sorted by the time of submission, on equal agents.
pub fn run(
    rules: Rules,
    (agents, each): (usize, &Resources),
    workload: &[Work],
) -> Result<Report, Box<dyn Error>> {
    let start = workload.first().map_or(Millis(0), |work| work.submitted);
    let mut queue = BareQueue::new(Jobs::default(), start, agents, each);
    queue.jobs.set_rules(rules);
    let (mut report, mut arrivals) = (Report::default(), workload.iter().zip(0..).peekable());
    let mut waiting: BTreeMap<String, &Work> = BTreeMap::new();
    let mut running: BTreeSet<(Millis, String)> = BTreeSet::new();
    loop {
        let arrival = arrivals.peek().map(|(work, _)| work.submitted);
        let end = running.first().map(|(at, _)| *at);
        let Some(now) = arrival.into_iter().chain(end).min() else {
            return Ok(report);
        };
        while let Some((work, number)) = arrivals.next_if(|(work, _)| work.submitted <= now) {
            let spec = Spec {
                user: "user".to_owned(),
                cpus: work.cpus,
                duration: Some(Span(work.declared)),
                ..Spec::new(&format!("j{number}"), "true")
            };
            waiting.insert(spec.name.clone(), work);
            let submission = Submission {
                specs: vec![spec],
                ..Submission::default()
            };
            queue.jobs.submit(now, submission)?;
        }
        for (at, task) in running.extract_if(..(now + DurationMs(1), String::new()), |_| true) {
            queue.finish(at, &task);
            report.makespan = at - start;
        }
        for task in queue.place(now)? {
            let name = task.split('.').next().unwrap_or_default();
            let work = waiting.remove(name).ok_or("a job has started twice")?;
            report.waits.push(now - work.submitted);
            running.insert((now + work.takes, task));
        }
    }
}
