//! Resident memory of the processes.

use anyhow::Result;
use caprock_model::task::is_terminal;
use caprock_proto::mesos::v1::scheduler::event;

use crate::bench::{Bench, Kind};
use crate::figures::Figures;

/// The number of tasks in flight while memory usage builds up.
const IN_FLIGHT: usize = 64;

pub async fn measure(masters: usize, agents: usize, tasks: usize) -> Result<Figures> {
    let mut bench = Bench::start(masters, agents, Kind::Custom).await?;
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
    run(&mut bench, tasks).await?;
    let master = bench.cluster.masters[leader].usage()?.resident_mb;
    figures.push(format!("memory, leader after {tasks} tasks"), master, "MB");
    let agent = bench.cluster.agents[0].usage()?.resident_mb;
    figures.push(format!("memory, agent after {tasks} tasks"), agent, "MB");
    Ok(figures)
}

async fn run(bench: &mut Bench, tasks: usize) -> Result<()> {
    let (mut launched, mut finished) = (0, 0);
    while finished < tasks {
        let event = bench.next().await?;
        match event.r#type() {
            event::Type::Offers => {
                for offer in event.offers.unwrap_or_default().offers {
                    let wanted = (tasks - launched).min(IN_FLIGHT - (launched - finished));
                    let count = bench.room(&offer).min(wanted);
                    if count == 0 {
                        bench.decline(&offer);
                        continue;
                    }
                    launched += count;
                    let infos = bench.tasks(&offer, count);
                    bench.launch_soon(&offer, infos);
                }
            }
            event::Type::Update => {
                let Some(update) = event.update else { continue };
                finished += usize::from(is_terminal(update.status.state()));
                bench.acknowledge(update.status);
            }
            _ => {}
        }
    }
    Ok(())
}
