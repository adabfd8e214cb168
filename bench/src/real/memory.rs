//! Resident memory of the processes.

use anyhow::Result;

use super::throughput::Load;
use super::{Kind, Testbed};
use crate::Options;
use crate::figures::Figures;

/// The number of tasks in flight while memory usage builds up.
const IN_FLIGHT: usize = 64;

pub async fn measure(options: &Options, tasks: usize) -> Result<Figures> {
    let mut testbed = Testbed::start(options, Kind::Custom).await?;
    let leader = testbed.cluster.leader().await?;
    let mut figures = Figures::default();
    figures.push(
        "memory, idle leader",
        testbed.cluster.masters[leader].usage()?.resident_mb,
        "MB",
    );
    figures.push(
        "memory, idle agent",
        testbed.cluster.agents[0].usage()?.resident_mb,
        "MB",
    );
    let mut load = Load::new(testbed, IN_FLIGHT, tasks);
    load.run_until(tasks).await?;
    let testbed = load.testbed;
    let master = testbed.cluster.masters[leader].usage()?.resident_mb;
    figures.push(format!("memory, leader after {tasks} tasks"), master, "MB");
    let agent = testbed.cluster.agents[0].usage()?.resident_mb;
    figures.push(format!("memory, agent after {tasks} tasks"), agent, "MB");
    Ok(figures)
}
