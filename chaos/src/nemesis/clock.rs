//! Makes a wall clock jump forwards and backwards.

use std::time::Duration;

use anyhow::{Context, Result};
use rand::RngExt;
use rand::rngs::StdRng;

use super::some_master;
use crate::time_shift;
use crate::world::World;

const KIND: &str = "clock";

pub async fn jump(world: &World, random: &mut StdRng, span: Duration) -> Result<()> {
    let name = some_master(world, random);
    let slots = world.slots();
    let slot = slots.iter().find(|s| s.name == name);
    let slot = slot.context("no such master")?;
    let seconds: i64 = match random.random_range(0..3) {
        0 => random.random_range(-5..=5),
        1 => random.random_range(-300..=300),
        _ => random.random_range(-7200..=7200),
    };
    let fault = world.begin(KIND, &format!("{name}: {seconds:+} s"));
    time_shift::set(&slot.clock, seconds)?;
    tokio::time::sleep(span).await;
    time_shift::set(&slot.clock, 0)?;
    world.end(fault, KIND);
    Ok(())
}
