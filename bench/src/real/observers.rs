//! Measures what `caprock cluster events -f` and an open console cost the launch rate. Phases with
//! and without them alternate on one cluster, so that other load on the machine affects both alike.

use std::process::Stdio;
use std::time::Duration;

use anyhow::Result;
use caprock_client::Operator;

use super::throughput::Load;
use super::{Kind, TIMEOUT, Testbed};
use crate::Options;
use crate::figures::Figures;

/// The paths that a browser polls with the console's overview in one tab and its tasks in another.
const POLLED: [&str; 4] = [
    "/events?limit=10",
    "/console/members?probe=1",
    "/console/overview",
    "/console/tasks",
];
const POLL_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Default, Clone, Copy)]
struct Total {
    tasks: f64,
    seconds: f64,
    cpu_seconds: f64,
}

pub async fn measure(options: &Options, rounds: usize, phase: Duration) -> Result<Figures> {
    let mut load = Load::start(Testbed::start(options, Kind::Custom).await?, 64).await?;
    // Measure the leader, because it is the bottleneck.
    let leader = load.testbed.cluster.leader().await?;
    let address = load.testbed.cluster.addresses[leader].clone();
    let mut totals = [Total::default(); 2];
    // Alternate the phases as off, on, on, off, so that a steady drift of the rate cancels out.
    for is_observed in [false, true, true, false]
        .into_iter()
        .cycle()
        .take(rounds * 2)
    {
        let cpu_before = cpu_seconds(&load)?;
        let caprock = load.testbed.cluster.command();
        let (tasks, took) = tokio::select! {
            done = load.run_for(phase) => done?,
            Err(error) = observe(caprock, &address), if is_observed => return Err(error),
        };
        let total = &mut totals[usize::from(is_observed)];
        total.tasks += tasks as f64;
        total.seconds += took.as_secs_f64();
        total.cpu_seconds += cpu_seconds(&load)? - cpu_before;
    }
    let rates = totals.map(|total| total.tasks / total.seconds);
    let costs = totals.map(|total| total.cpu_seconds / total.tasks * 1e6);
    let mut figures = Figures::default();
    for (what, [without, with], unit) in [
        ("launch rate", rates, "/s"),
        ("CPU time of all masters per launch", costs, "us"),
    ] {
        figures.push(format!("{what}, unobserved"), without, unit);
        figures.push(format!("{what}, with events -f and a console"), with, unit);
        figures.push(
            format!("{what}, change"),
            (with / without - 1.0) * 100.0,
            "%",
        );
    }
    Ok(figures)
}

fn cpu_seconds(load: &Load) -> Result<f64> {
    let masters = load.testbed.cluster.masters.iter();
    masters.map(|master| Ok(master.usage()?.cpu_seconds)).sum()
}

/// Runs the real command, and sends the requests of a console. Returns only with an error.
async fn observe(mut caprock: tokio::process::Command, address: &str) -> Result<()> {
    let mut command = caprock
        .args(["events", "-f", "--masters", address])
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    let operator = Operator::new(address.parse()?, TIMEOUT);
    let mut polls = tokio::time::interval(POLL_INTERVAL);
    loop {
        tokio::select! {
            status = command.wait() => anyhow::bail!("caprock cluster events exited: {}", status?),
            _ = polls.tick() => for path in POLLED {
                operator.get_path(path).await?;
            },
        }
    }
}
