//! Crashes a scheduler, which then resubscribes with its framework ID.

use std::time::Duration;

use anyhow::{Context, Result};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use crate::work::scheduler::Command;
use crate::world::World;

const KIND: &str = "kill-scheduler";

pub async fn kill(world: &World, random: &mut StdRng, span: Duration) -> Result<()> {
    let work = world.work.get().context("no workload")?;
    // Without a failover timeout, a scheduler that crashes is meant to lose its tasks.
    let durable: Vec<_> = work
        .schedulers
        .iter()
        .filter(|it| !it.has_defaults)
        .collect();
    let chosen = durable.choose(random).context("no scheduler")?;
    let fault = world.begin(KIND, &chosen.name);
    let away = span / 2;
    chosen.tell(Command::Crash(away));
    tokio::time::sleep(away).await;
    world.end(fault, KIND);
    Ok(())
}
