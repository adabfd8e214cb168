//! All followers hang until the leader has ended its leadership. It usually resumes in its term.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caprock_local_cluster::{is_leaderless, retry};
use rand::RngExt;
use rand::rngs::StdRng;
use rustix::process::Signal;

use super::{Kind, TIMEOUT};
use crate::world::World;

/// The time in which writes reach the leader's log while the followers' disks already hang.
const IN_FLIGHT: Duration = Duration::from_millis(700);

/// Makes the followers' disks hang before their processes, and return after them. The entries that
/// were in flight are then committed long after the leader has its lease again.
pub async fn with_disks(world: &World, random: &mut StdRng) -> Result<()> {
    let stall = world.sync_stall.as_ref().context("no library to preload")?;
    let (leader, followers) = roles(world)?;
    let kind = Kind::HungMajorityDisks.name();
    let fault = world.begin(&kind, &followers.join(", "));
    followers.iter().try_for_each(|name| stall.begin(name))?;
    tokio::time::sleep(IN_FLIGHT).await;
    let hung = hang(world, &leader, &followers).await;
    tokio::time::sleep(Duration::from_millis(random.random_range(500..2_000))).await;
    followers.iter().try_for_each(|name| stall.end(name))?;
    world.end(fault, &kind);
    hung
}

pub async fn run(world: &World) -> Result<()> {
    let (leader, followers) = roles(world)?;
    let kind = Kind::HungMajority.name();
    let fault = world.begin(&kind, &followers.join(", "));
    let hung = hang(world, &leader, &followers).await;
    world.end(fault, &kind);
    hung
}

/// Returns the leader's address, and the names of the other masters.
fn roles(world: &World) -> Result<(String, Vec<String>)> {
    let (name, mut slots) = (world.leader(), world.slots());
    // Without a leader, this is the hang of any majority.
    let place = slots.iter().position(|it| Some(&it.name) == name.as_ref());
    ensure!(!slots.is_empty(), "there is no master");
    let leader = slots.remove(place.unwrap_or(0));
    let followers = slots.into_iter().map(|it| it.name).collect();
    Ok((leader.real.to_string(), followers))
}

async fn hang(world: &World, leader: &str, followers: &[String]) -> Result<()> {
    let signal_all = |signal| {
        for name in followers {
            world.nodes.signal(name, signal);
        }
    };
    signal_all(Signal::STOP);
    // After a longer hang, the followers would more often hold an election.
    let ended = retry(TIMEOUT, async || {
        let status = world.admin()?.status(leader).await?;
        ensure!(is_leaderless(&status), "it leads without its followers");
        Ok(())
    });
    let ended = ended.await;
    signal_all(Signal::CONT);
    ended
}
