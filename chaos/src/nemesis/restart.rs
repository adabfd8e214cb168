//! Masters that are stopped as an operator would, and started again.

use std::time::Duration;

use anyhow::{Context, Result};
use rand::rngs::StdRng;

use super::some_master;
use crate::world::World;

/// The time within which a master must exit after SIGTERM.
const STOP: Duration = Duration::from_secs(20);
const CATCH_UP: Duration = Duration::from_secs(45);

pub async fn one(world: &World, random: &mut StdRng, span: Duration) -> Result<()> {
    const KIND: &str = "restart";
    let name = some_master(world, random);
    let fault = world.begin(KIND, &name);
    world.nodes.stop(&name, STOP).await;
    tokio::time::sleep(span / 4).await;
    world.nodes.start(&name)?;
    world.end(fault, KIND);
    Ok(())
}

/// Restarts all masters one at a time, as in an upgrade, with the leader last.
pub async fn rolling(world: &World) -> Result<()> {
    const KIND: &str = "rolling-restart";
    let fault = world.begin(KIND, "all masters, one after the other");
    let leader = world.leader();
    let mut names: Vec<String> = world.slots().into_iter().map(|s| s.name).collect();
    names.sort_by_key(|name| Some(name) == leader.as_ref());
    for name in names {
        world.nodes.stop(&name, STOP).await;
        world.nodes.start(&name)?;
        // Wait, so that the observed status is newer than the restart.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let whole = world.is_whole(CATCH_UP).await;
        whole.with_context(|| format!("after the restart of {name}"))?;
    }
    world.end(fault, KIND);
    Ok(())
}
