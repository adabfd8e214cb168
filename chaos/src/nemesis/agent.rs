//! Kills an agent with SIGKILL. Its tasks keep running, and it recovers them.

use std::time::Duration;

use anyhow::Result;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use crate::world::World;

const KIND: &str = "kill-agent";

pub async fn kill(world: &World, random: &mut StdRng, span: Duration) -> Result<()> {
    let names = world.nodes.names("agent");
    let name = names.choose(random).cloned().unwrap_or_default();
    let fault = world.begin(KIND, &name);
    world.nodes.kill(&name).await;
    tokio::time::sleep(span).await;
    world.nodes.start(&name)?;
    world.end(fault, KIND);
    Ok(())
}
