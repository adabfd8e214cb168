//! Resident memory of the processes.

use anyhow::Result;

use crate::bench::{Bench, Kind};
use crate::figures::Figures;
use crate::throughput::Load;

/// The number of tasks in flight while memory usage builds up.
const IN_FLIGHT: usize = 64;

pub async fn measure(masters: usize, agents: usize, tasks: usize) -> Result<Figures> {
    let bench = Bench::start(masters, agents, Kind::Custom).await?;
    let leader = bench.cluster.leader().await;
    let mut figures = Figures::default();
    figures.push(
        "memory, idle leader",
        bench.cluster.masters[leader].usage()?.resident_mb,
        "MB",
    );
    figures.push(
        "memory, idle agent",
        bench.cluster.agents[0].usage()?.resident_mb,
        "MB",
    );
    let mut load = Load::new(bench, IN_FLIGHT, tasks);
    load.run_until(tasks).await?;
    let bench = load.bench;
    let master = bench.cluster.masters[leader].usage()?.resident_mb;
    figures.push(format!("memory, leader after {tasks} tasks"), master, "MB");
    let agent = bench.cluster.agents[0].usage()?.resident_mb;
    figures.push(format!("memory, agent after {tasks} tasks"), agent, "MB");
    Ok(figures)
}
