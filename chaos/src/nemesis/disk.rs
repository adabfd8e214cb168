//! Disks that are full or stall.

use std::time::Duration;

use anyhow::{Context, Result};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::Instant;

use super::some_master;
use crate::disk::Disk;
use crate::world::World;

/// How long a failed master gets to recover after space is freed, before it is restarted as an
/// operator would do.
const TIMEOUT: Duration = Duration::from_secs(3);

fn disk_of(world: &World, name: &str) -> Result<Disk> {
    let slots = world.slots();
    let slot = slots.into_iter().find(|s| s.name == name);
    slot.map(|s| s.disk).context("no such master")
}

pub async fn slow(world: &World, random: &mut StdRng, span: Duration) -> Result<()> {
    let timing = (random.random_range(20..1_500), random.random_range(5..100));
    stall(
        world,
        "slow-disk",
        &some_master(world, random),
        timing,
        span,
    )
    .await
}

/// Makes a disk behave like an overloaded network volume. Its stalls are so short and frequent that
/// most syncs wait for one, and no limit of the leader's health is reached.
pub async fn lagging(world: &World, random: &mut StdRng, span: Duration) -> Result<()> {
    let timing = (random.random_range(20..120), 1);
    stall(
        world,
        "lagging-disk",
        &some_master(world, random),
        timing,
        span,
    )
    .await
}

async fn stall(
    world: &World,
    kind: &str,
    name: &str,
    (stall, pause): (u64, u64),
    span: Duration,
) -> Result<()> {
    let disk = disk_of(world, name)?;
    let detail = format!("{name}: stalls of {stall} ms, {pause} ms between them");
    let fault = world.begin(kind, &detail);
    let until = Instant::now() + span;
    while Instant::now() < until {
        disk.stall(stall).await?;
        tokio::time::sleep(Duration::from_millis(pause)).await;
    }
    world.end(fault, kind);
    Ok(())
}

pub async fn full(world: &World, random: &mut StdRng, span: Duration) -> Result<()> {
    const KIND: &str = "full-disk";
    let name = some_master(world, random);
    let disk = disk_of(world, &name)?;
    let fault = world.begin(KIND, &name);
    let filled = disk.fill().await;
    tokio::time::sleep(span).await;
    disk.empty()?;
    filled?;
    tokio::time::sleep(TIMEOUT).await;
    let said = world.view().remove(&name).and_then(|said| said.status);
    let works = said.is_some_and(|s| s.failure.is_empty() && s.leader.is_some());
    if !works {
        world.nodes.kill(&name).await;
        world.nodes.start(&name)?;
    }
    world.end(fault, KIND);
    Ok(())
}
