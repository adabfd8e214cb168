//! A rolling upgrade under load, as described in `docs/operating/upgrading.md`: every process is
//! restarted as another version. While the versions are mixed, leaders of both are killed.

mod cli;
mod job_files;
mod programs;
mod round_trip;
mod tenant;
mod transcript;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caprock_client::{Masters, Operator};
use caprock_local_cluster::active_agents;
use tokio::time::Instant;

use self::programs::Programs;
use crate::nemesis::complain;
use crate::work::sharing::upgrade::{await_eviction, release_gang, release_victims};
use crate::world::{Slot, World};

/// The time within which a process must exit after SIGTERM.
const STOP: Duration = Duration::from_secs(20);
const CATCH_UP: Duration = Duration::from_secs(60);
/// How long the workload runs between two replacements.
const WORK: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(100);
/// The timeout for comparing members under load.
const COMPARISON: Duration = Duration::from_secs(60);
/// The number of log indexes at which digests must be compared.
const COMPARED: usize = 10;

/// Upgrades the cluster to this binary.
pub async fn run(world: &World, new: &Path) -> Result<()> {
    await_eviction(world).await?;
    let programs = Box::pin(Programs::record(world)).await?;
    Box::pin(programs.check_scripts(world, new, "before the upgrade")).await?;
    Box::pin(round_trip::run(world, new, &programs)).await?;
    Box::pin(programs.check_scripts(world, new, "after the upgrade")).await?;
    Box::pin(programs.check_job_files(world, new)).await?;
    kill_leader(world).await?;
    tokio::time::sleep(WORK).await;
    release_gang(world)
}

fn leader_last(world: &World) -> Vec<Slot> {
    let leader = world.leader();
    let mut masters = world.slots();
    masters.sort_by_key(|slot| Some(&slot.name) == leader.as_ref());
    masters
}

/// Replaces all processes with this binary, masters first.
async fn replace_all(world: &World, new: &Path, programs: &Programs) -> Result<()> {
    for (place, slot) in leader_last(world).iter().enumerate() {
        replace(world, &slot.name, new).await?;
        let whole = world.is_whole(CATCH_UP).await;
        whole.with_context(|| format!("after the upgrade of {}", slot.name))?;
        if place == 0 {
            in_mixed_state(world, slot).await?;
            Box::pin(check_under_both_leaders(world, new, programs, slot)).await?;
        }
        tokio::time::sleep(WORK).await;
    }
    Box::pin(programs.check_scripts(world, new, "with old agents")).await?;
    for name in world.nodes.names("agent") {
        replace(world, &name, new).await?;
        agents_are_back(world).await?;
        tokio::time::sleep(WORK).await;
    }
    for name in world.nodes.names("gateway") {
        replace(world, &name, new).await?;
        tokio::time::sleep(WORK).await;
    }
    Ok(())
}

async fn replace(world: &World, name: &str, new: &Path) -> Result<()> {
    const KIND: &str = "upgrade";
    eprintln!("restarting {name} as {}", new.display());
    let fault = world.begin(KIND, name);
    world.nodes.stop(name, STOP).await;
    for old in world
        .settings
        .upgrade_to
        .iter()
        .chain([&world.settings.caprock])
    {
        world.nodes.set_program(name, old, new);
    }
    world.nodes.start(name)?;
    // Wait, so that the observed status is newer than the restart.
    tokio::time::sleep(Duration::from_secs(1)).await;
    world.end(fault, KIND);
    Ok(())
}

async fn make_leader(world: &World, new: &Slot) -> Result<()> {
    let name = &new.name;
    let started = Instant::now();
    while world.leader().as_ref() != Some(name) {
        ensure!(
            started.elapsed() < CATCH_UP,
            "{name} does not become the leader"
        );
        // The transfer is rejected during an election.
        drop(world.admin()?.transfer_leader(Some(new.member)).await);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

/// Makes the only upgraded member the leader, and then kills it so that an old member takes over.
async fn in_mixed_state(world: &World, new: &Slot) -> Result<()> {
    kill_leader(world).await?;
    make_leader(world, new).await?;
    tokio::time::sleep(WORK).await;
    release_victims(world)?;
    tokio::time::sleep(WORK).await;
    compare_registries(world, "a new leader of old members").await;
    kill_leader(world).await?;
    tokio::time::sleep(WORK).await;
    compare_registries(world, "members of two versions").await;
    Ok(())
}

/// Runs the scripts while the only upgraded member leads, and while an old one does.
async fn check_under_both_leaders(
    world: &World,
    new: &Path,
    programs: &Programs,
    upgraded: &Slot,
) -> Result<()> {
    let old = world
        .slots()
        .into_iter()
        .find(|it| it.name != upgraded.name);
    let old = old.context("there is no other master")?;
    for (leader, stage) in [
        (upgraded, "under a new leader"),
        (&old, "under an old leader"),
    ] {
        make_leader(world, leader).await?;
        programs.check_scripts(world, new, stage).await?;
    }
    Ok(())
}

async fn kill_leader(world: &World) -> Result<()> {
    const KIND: &str = "kill-leader";
    let name = world.leader().context("there is no leader")?;
    eprintln!("killing the leader, {name}");
    let fault = world.begin(KIND, &name);
    world.nodes.kill(&name).await;
    tokio::time::sleep(WORK).await;
    world.nodes.start(&name)?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    world.end(fault, KIND);
    world.is_whole(CATCH_UP).await
}

/// Polls the members' digests until enough of them are at equal log indexes.
async fn compare_registries(world: &World, when: &str) {
    let started = Instant::now();
    let mut seen: BTreeMap<u64, BTreeMap<String, Vec<u8>>> = BTreeMap::new();
    let all = world.slots();
    while started.elapsed() < COMPARISON {
        let Ok(admin) = world.admin() else { break };
        let answers = all.iter().map(|slot| {
            let (admin, address) = (&admin, slot.real.to_string());
            async move { admin.digest(&address).await }
        });
        let answers = futures::future::join_all(answers).await;
        for (slot, answer) in all.iter().zip(answers) {
            if let Ok(digest) = answer {
                let at = seen.entry(digest.applied_index).or_default();
                at.insert(slot.name.clone(), digest.digest.to_vec());
            }
        }
        let complete = seen.values().filter(|digests| digests.len() == all.len());
        if complete.count() >= COMPARED {
            break;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let differs = |digests: &&BTreeMap<String, Vec<u8>>| {
        let mut all = digests.values();
        let first = all.next();
        all.any(|digest| Some(digest) != first)
    };
    let compared = seen.values().filter(|digests| digests.len() > 1).count();
    let different = seen.values().filter(differs).count();
    eprintln!("{when}: {compared} registries compared, {different} differ");
    if compared == 0 || different > 0 {
        let text = format!("{when}: {different} of {compared} registries differ");
        complain(world, &text);
    }
}

async fn agents_are_back(world: &World) -> Result<()> {
    let masters: Masters = world.fronts().join(",").parse()?;
    let operator = Operator::new(masters, CATCH_UP);
    let started = Instant::now();
    loop {
        let active = active_agents(&operator).await?;
        if active == world.settings.agents + world.settings.shared_agents() {
            return Ok(());
        }
        ensure!(
            started.elapsed() < CATCH_UP,
            "only {active} agents are active"
        );
        tokio::time::sleep(POLL).await;
    }
}
