//! What a long job queue costs: the job runner's CPU time by queue length, and the launch latency
//! of another framework. Both measurements alternate between their cases, so that other load on
//! the machine affects all cases alike.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use caprock_job_runner::bare::BareQueue;
use caprock_job_runner::{Jobs, Submission};
use caprock_jobs::Spec;
use caprock_jobs::queue::{Order, Rules};
use caprock_jobs::spec::Span;
use caprock_model::{Millis, Resources};
use rustix::time::{ClockId, clock_gettime};

use crate::Options;
use crate::figures::{Figures, Times};
use crate::real::{Kind, Testbed, latency};

const NOW: Millis = Millis(1_000_000);
/// The number of repetitions of each measurement. The shortest time counts.
const ROUNDS: usize = 3;
const AGENTS: usize = 100;
const OPERATIONS: [&str; 13] = [
    "submit all in one request",
    "submit all one by one",
    "status of one job",
    "list all jobs",
    "first round",
    "round with room for one job",
    "round with room for no job",
    "drain, FCFS with backfill",
    "drain, SJF",
    "drain, fair",
    "drain of jobs that all differ, FCFS with backfill",
    "drain of jobs that all differ, SJF",
    "drain of jobs that all differ, fair",
];

/// Measures a queue of `jobs` jobs and one a quarter as long. If the cost is linear, the ratio of
/// their times is 4.
pub async fn measure(options: &Options, jobs: usize, tasks: usize) -> Result<Figures> {
    let mut figures = Figures::default();
    let sizes = [jobs / 4, jobs];
    let mut shortest = [[Duration::MAX; OPERATIONS.len()]; 2];
    for _ in 0..ROUNDS {
        for (size, shortest) in sizes.into_iter().zip(&mut shortest) {
            for (time, shortest) in runner_times(size)?.into_iter().zip(shortest) {
                *shortest = time.min(*shortest);
            }
        }
    }
    for (at, operation) in OPERATIONS.into_iter().enumerate() {
        let [small, large] = shortest.map(|times| times[at].as_secs_f64() * 1000.0);
        figures.push(format!("{operation}, {jobs} jobs, CPU"), large, "ms");
        figures.push(format!("  against {} jobs", sizes[0]), large / small, "x");
    }
    figures.append(other_framework(options, jobs, tasks).await?);
    Ok(figures)
}

fn specs(count: usize, cpus: f64) -> Vec<Spec> {
    let spec = |number| Spec {
        user: "nobody".to_owned(),
        cpus,
        ..Spec::new(&format!("job-{number}"), "true")
    };
    (0..count).map(spec).collect()
}

fn one_cpu() -> Result<Resources> {
    Ok(Resources::parse("cpus:1;mem:1024", "*")?)
}

pub fn cpu_time<T>(work: impl FnOnce() -> T) -> (Duration, T) {
    let now = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
    let started = now();
    let result = work();
    (now().saturating_sub(started), result)
}

/// Returns the CPU time of each of the [`OPERATIONS`].
fn runner_times(size: usize) -> Result<[Duration; OPERATIONS.len()]> {
    let submit = |jobs: &mut Jobs, specs, key| {
        let submission = Submission {
            specs,
            principal: None,
            key,
        };
        jobs.submit(NOW, submission).map(|_| jobs.take_effects())
    };
    let (mut jobs, all) = (Jobs::default(), specs(size, 1.0));
    let (together, result) = cpu_time(|| submit(&mut Jobs::default(), all.clone(), "key".into()));
    result?;
    let (separately, result) = cpu_time(|| {
        let mut all = all.into_iter();
        all.try_for_each(|spec| submit(&mut jobs, vec![spec.clone()], spec.name).map(drop))
    });
    result?;
    let mut queue = BareQueue::new(jobs, NOW, AGENTS, &one_cpu()?);
    let (status, result) = cpu_time(|| queue.jobs.detail("job-1"));
    result?;
    let (list, _) = cpu_time(|| queue.jobs.list(false));
    let (first, started) = cpu_time(|| queue.place(NOW));
    let (small, _) = cpu_time(|| queue.place(NOW));
    let started = started?;
    ensure!(started.len() == AGENTS.min(size), "the agents must fill");
    queue.finish(NOW, &started[0]);
    let (fitting, result) = cpu_time(|| queue.place(NOW));
    result?;
    let mut times = vec![together, separately, status, list, first, fitting, small];
    let mut different = specs(size, 1.0);
    for (seconds, spec) in (1..).zip(different.iter_mut().rev()) {
        spec.duration = Some(Span::secs(seconds));
    }
    for specs in [specs(size, 1.0), different] {
        for order in [Order::Fcfs, Order::Sjf, Order::Fair] {
            times.push(drain(specs.clone(), order)?);
        }
    }
    Ok(times[..].try_into()?)
}

/// Returns the CPU time for running a whole queue, with one round for each job.
fn drain(specs: Vec<Spec>, order: Order) -> Result<Duration> {
    let (mut jobs, size) = (Jobs::default(), specs.len());
    jobs.set_rules(Rules {
        order,
        backfill: true,
    });
    let submission = Submission {
        specs,
        principal: None,
        key: "key".into(),
    };
    jobs.submit(NOW, submission)?;
    jobs.take_effects();
    let mut queue = BareQueue::new(jobs, NOW, 1, &one_cpu()?);
    let (time, result) = cpu_time(|| {
        for _ in 0..size {
            for task in queue.place(NOW)? {
                queue.finish(NOW, &task);
            }
        }
        anyhow::Ok(())
    });
    result?;
    ensure!(queue.jobs.load() == (0, 0), "all jobs must finish");
    Ok(time)
}

/// Launches tasks on two clusters in turn, one of which has jobs that are too large to start. That
/// is the worst case: the runner has no share, so it has the first turn on all free resources.
async fn other_framework(options: &Options, jobs: usize, tasks: usize) -> Result<Figures> {
    let options = options.sized(1, 1);
    let mut testbeds = Vec::new();
    for count in [0, jobs] {
        let testbed = Testbed::start(&options, Kind::Custom).await?;
        if count > 0 {
            let body = serde_json::to_string(&specs(count, 1000.0))?;
            testbed.cluster.operator()?.post_path("/jobs", body).await?;
        }
        testbeds.push((testbed, [Times::default(), Times::default()]));
    }
    for number in 0..tasks + latency::WARM_UP_TASKS {
        for (testbed, [running, cycle]) in &mut testbeds {
            let started = Instant::now();
            let (until_running, _) = latency::one_task(testbed).await?;
            testbed.wait_for_offer().await?;
            if number >= latency::WARM_UP_TASKS {
                running.record(until_running);
                cycle.record(started.elapsed());
            }
        }
    }
    let mut figures = Figures::default();
    for (at, what) in ["ACCEPT to RUNNING", "ACCEPT to the next offer"]
        .into_iter()
        .enumerate()
    {
        let [empty, full] = [0, 1].map(|case| testbeds[case].1[at].at(50));
        figures.push(format!("{what}, {jobs} jobs queued, p50"), full, "ms");
        figures.push("  against an empty queue", full / empty, "x");
    }
    Ok(figures)
}
