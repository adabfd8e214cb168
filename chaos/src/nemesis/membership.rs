//! A member is removed permanently, and replaced by one with a new ID and an empty disk.

use anyhow::{Context, Result};
use rand::rngs::StdRng;
use tokio::time::Instant;

use super::{TIMEOUT, any_master, eventually, within};
use crate::history::Fact;
use crate::world::World;
use crate::{security, wide_area};

const KIND: &str = "membership";

pub async fn replace(world: &World, random: &mut StdRng) -> Result<()> {
    let mut name = any_master(world, random);
    let link_time = world
        .state_bytes
        .get()
        .copied()
        .map(wide_area::transfer_time);
    // A leader cannot remove itself. With zones, the state has to cross a line.
    let leader = world.leader().unwrap_or_default();
    let is_near = |name: &str| match link_time {
        Some(_) => wide_area::zone(name) == wide_area::zone(&leader),
        None => name == leader,
    };
    if is_near(&name) {
        let slots = world.slots();
        let other = slots.iter().find(|s| !is_near(&s.name));
        name = other.context("only one member")?.name.clone();
    }
    let old = world.slots().into_iter().find(|s| s.name == name);
    let old = old.context("no such master")?;
    let fault = world.begin(KIND, &format!("{name}: member {} goes", old.member));
    eventually("remove", async || {
        if member(world, old.member).await == Some(None) {
            return Ok(());
        }
        // The member may have been elected in the meantime.
        if world.leader().as_ref() == Some(&name) {
            world.admin()?.transfer_leader(None).await?;
        }
        world.admin()?.remove_member(old.member, false).await?;
        Ok(())
    })
    .await?;
    world.nodes.kill(&name).await;
    let new = world.replace_member(&name)?;
    old.disk.wipe()?;
    security::invite(world, new.member).await?;
    world.start_master(&new)?;
    let address = new.front.to_string();
    let added = Instant::now();
    eventually("add", async || {
        if matches!(member(world, new.member).await, Some(Some(_))) {
            return Ok(());
        }
        world
            .admin()?
            .add_member(new.member, address.clone())
            .await?;
        Ok(())
    })
    .await?;
    let timeout = TIMEOUT + link_time.unwrap_or_default() * 4;
    within(timeout, "promote", async || {
        if member(world, new.member).await == Some(Some(true)) {
            return Ok(());
        }
        // The leader promotes a member that is a few entries behind, however large they are.
        let status = world.admin()?.status(&new.real.to_string()).await?;
        let reason = status.not_ready.unwrap_or_default();
        anyhow::ensure!(link_time.is_none() || reason.is_empty(), "{reason}");
        world.admin()?.promote_member(new.member, false).await?;
        Ok(())
    })
    .await?;
    if let Some(link_time) = link_time {
        let [took_ms, link_ms] = [added.elapsed(), link_time].map(|it| it.as_millis() as u64);
        eprintln!("{name} caught up in {took_ms} ms; the link needs {link_ms} ms");
        world
            .history
            .fact(&name, Fact::CaughtUp { took_ms, link_ms });
    }
    world.end(fault, KIND);
    Ok(())
}

/// Returns whether the member is a voter, or `None` if the leader does not list it. The response to
/// a change may have been lost.
async fn member(world: &World, id: u64) -> Option<Option<bool>> {
    let leader = world.leader()?;
    let slots = world.slots();
    let slot = slots.iter().find(|s| s.name == leader)?;
    let status = world.admin().ok()?.status(&slot.real.to_string()).await;
    let status = status.ok().filter(|s| s.serving)?;
    let found = status.members.iter().find(|m| m.member_id == id);
    Some(found.map(|m| m.voter))
}
