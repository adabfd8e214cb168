//! Latency of one task at a time.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use caprock_proto::mesos::v1::TaskState;

use super::{Kind, TIMEOUT, Testbed};
use crate::Options;
use crate::figures::{Figures, Times};

/// The first tasks start the executor.
pub const WARM_UP_TASKS: usize = 20;

/// Measures the time from ACCEPT to RUNNING with an executor that is already running.
pub async fn custom(options: &Options, tasks: usize) -> Result<Figures> {
    let mut figures = Figures::default();
    let run = run(options, tasks, Kind::Custom).await?;
    figures.push_times("ACCEPT to RUNNING, custom executor", &run.running);
    Ok(figures)
}

/// Measures the time from ACCEPT to RUNNING and to FINISHED for the command `true`.
pub async fn command(options: &Options, tasks: usize) -> Result<Figures> {
    let mut figures = Figures::default();
    let run = run(options, tasks, Kind::Command).await?;
    figures.push_times("ACCEPT to RUNNING, command `true`", &run.running);
    figures.push_times("ACCEPT to FINISHED, command `true`", &run.finished);
    figures.push("command tasks/s, one at a time", run.per_second, "/s");
    Ok(figures)
}

struct Run {
    running: Times,
    finished: Times,
    per_second: f64,
}

async fn run(options: &Options, tasks: usize, kind: Kind) -> Result<Run> {
    let mut testbed = Testbed::start(options, kind).await?;
    let mut run = Run {
        running: Times::default(),
        finished: Times::default(),
        per_second: 0.0,
    };
    let mut started = Instant::now();
    for number in 0..tasks + WARM_UP_TASKS {
        if number == WARM_UP_TASKS {
            started = Instant::now();
        }
        let (running, finished) = one_task(&mut testbed).await?;
        if number >= WARM_UP_TASKS {
            run.running.record(running);
            run.finished.record(finished);
        }
    }
    run.per_second = tasks as f64 / started.elapsed().as_secs_f64();
    Ok(run)
}

/// Runs one task, and returns the times from ACCEPT to RUNNING and to FINISHED.
pub async fn one_task(testbed: &mut Testbed) -> Result<(Duration, Duration)> {
    // Other frameworks may have left too little of an agent.
    let offer = loop {
        if let Some(offer) = testbed.usable_offer() {
            break offer;
        }
        testbed.decline_all();
        testbed.wait_for_offer().await?;
    };
    let sent = Instant::now();
    let task_id = testbed.launch(&offer, 1);
    let mut running = None;
    loop {
        let status = testbed.next().await?;
        anyhow::ensure!(sent.elapsed() < TIMEOUT, "a task did not finish");
        let Some(status) = status else { continue };
        match status.state() {
            // An update of an earlier task is sent again if its acknowledgement was slow.
            _ if status.task_id != task_id => {}
            TaskState::TaskStarting => {}
            TaskState::TaskRunning => running = running.or(Some(sent.elapsed())),
            TaskState::TaskFinished => {
                let running = running.context("a task finished without TASK_RUNNING")?;
                return Ok((running, sent.elapsed()));
            }
            other => anyhow::bail!("a task ended as {other:?}: {}", status.message()),
        }
    }
}
