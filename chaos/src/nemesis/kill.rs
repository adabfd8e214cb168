//! Kills masters with SIGKILL.

use std::time::Duration;

use anyhow::Result;
use rand::rngs::StdRng;

use super::{any_master, leader_or_any};
use crate::world::World;

pub async fn leader(world: &World, random: &mut StdRng, span: Duration) -> Result<()> {
    let name = leader_or_any(world, random);
    one(world, "kill-leader", &name, span).await
}

pub async fn any(world: &World, random: &mut StdRng, span: Duration) -> Result<()> {
    let name = any_master(world, random);
    one(world, "kill-random", &name, span).await
}

async fn one(world: &World, kind: &str, name: &str, span: Duration) -> Result<()> {
    let fault = world.begin(kind, name);
    world.nodes.kill(name).await;
    tokio::time::sleep(span).await;
    world.nodes.start(name)?;
    world.end(fault, kind);
    Ok(())
}

pub async fn all(world: &World, span: Duration) -> Result<()> {
    const KIND: &str = "kill-all";
    let fault = world.begin(KIND, "all masters");
    let slots = world.slots();
    // Signal all masters before waiting for any of them.
    let kills = slots.iter().map(|slot| world.nodes.kill(&slot.name));
    futures::future::join_all(kills).await;
    tokio::time::sleep(span / 4).await;
    for slot in &slots {
        world.nodes.start(&slot.name)?;
    }
    world.end(fault, KIND);
    Ok(())
}
