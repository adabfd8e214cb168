//! Outages that outlast every timeout. They hit the master that holds the stream of the scheduler
//! with default settings, and close none of its connections.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;

use super::{Kind, eventually, partition};
use crate::world::{Slot, World};

pub async fn run(world: &World, kind: Kind) -> Result<()> {
    let leads = kind != Kind::LongPauseFollower;
    let victim = eventually("a victim", async || victim(world, leads).await).await?;
    let span = Duration::from_secs(world.settings.outage_seconds);
    if kind == Kind::LongIsolation {
        return partition::silently(world, &kind.name(), &victim.name, span).await;
    }
    let fault = world.begin(&kind.name(), &victim.name);
    world.nodes.signal(&victim.name, Signal::STOP);
    tokio::time::sleep(span).await;
    world.nodes.signal(&victim.name, Signal::CONT);
    world.end(fault, &kind.name());
    Ok(())
}

/// Returns the scheduler's master, after making it the leader or a follower.
async fn victim(world: &World, leads: bool) -> Result<Slot> {
    let work = world.work.get().context("no workload")?;
    let scheduler = work.schedulers.iter().find(|it| it.has_defaults);
    let scheduler = scheduler.context("no scheduler has default settings")?;
    ensure!(scheduler.ended() > 0, "the scheduler has run no task yet");
    let address = scheduler.address();
    let mut slots = world.slots().into_iter();
    let slot = slots.find(|slot| Some(slot.front.to_string()) == address);
    let slot = slot.context("the scheduler has no stream")?;
    if (world.leader().context("no leader")? == slot.name) != leads {
        let successor = leads.then_some(slot.member);
        world.admin()?.transfer_leader(successor).await?;
    }
    Ok(slot)
}
