//! Takes a master and an agent away together, as if their machine had failed. They are cut off
//! first, so that neither a closed connection nor the watchdog reports their death. The agent's
//! tasks keep running, and it recovers them.

use std::time::Duration;

use anyhow::{Context, Result};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::partition::Cut;
use super::{any_master, leader_or_any};
use crate::world::World;

const KIND: &str = "machine-loss";
/// Only the loss of the leader makes its successor place work before it has heard from the agents.
const LEADER_SHARE: f64 = 0.75;

pub async fn lose(world: &World, random: &mut StdRng, span: Duration) -> Result<()> {
    let master = if random.random_bool(LEADER_SHARE) {
        leader_or_any(world, random)
    } else {
        any_master(world, random)
    };
    let agents = world.nodes.names("agent");
    let agent = agents.choose(random).context("the run has no agent")?;
    let lost = [master, agent.clone()];
    let fault = world.begin(KIND, &lost.join(" and "));
    let cut = Cut::around(world, &lost);
    futures::future::join_all(lost.iter().map(|name| world.nodes.kill(name))).await;
    tokio::time::sleep(span).await;
    cut.heal();
    lost.iter().try_for_each(|name| world.nodes.start(name))?;
    world.end(fault, KIND);
    Ok(())
}
