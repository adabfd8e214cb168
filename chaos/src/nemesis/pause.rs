//! SIGSTOP: a master is frozen, and later resumes as if nothing had happened.

use std::time::Duration;

use anyhow::Result;
use rand::rngs::StdRng;
use rustix::process::Signal;

use super::some_master;
use crate::world::World;

const KIND: &str = "pause";

pub async fn run(world: &World, random: &mut StdRng, span: Duration) -> Result<()> {
    let name = some_master(world, random);
    let fault = world.begin(KIND, &name);
    world.nodes.signal(&name, Signal::STOP);
    tokio::time::sleep(span).await;
    world.nodes.signal(&name, Signal::CONT);
    world.end(fault, KIND);
    Ok(())
}
