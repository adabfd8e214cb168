//! An upgrade that is undone, and then repeated. If the releases differ in their log revision, it
//! is pinned the first time. A team starts to work in each stage, and every later stage must still
//! have all that it stored.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use tokio::time::Instant;

use super::cli::{line, tool};
use super::programs::Programs;
use super::tenant::Tenant;
use super::{
    CATCH_UP, STOP, WORK, compare_registries, kill_leader, leader_last, make_leader, replace,
    replace_all,
};
use crate::world::World;

pub(super) async fn run(world: &World, new: &Path, programs: &Programs) -> Result<()> {
    let pin = world.settings.pin_revision;
    let old = world.settings.caprock.as_path();
    let mut tenants = Vec::new();
    work(world, old, "before", &mut tenants).await?;

    set_pin(world, pin);
    Box::pin(replace_all(world, new, programs)).await?;
    work(world, new, "upgraded", &mut tenants).await?;
    kill_leader(world).await?;
    if pin.is_some() {
        status_shows(world, new, "(pinned by").await?;
        Box::pin(programs.check_scripts(world, new, "with the pin")).await?;
    }
    old_release_knows_the_snapshots(world).await?;

    set_pin(world, None);
    replace_masters(world, old).await?;
    work(world, old, "back", &mut tenants).await?;
    Box::pin(programs.check_scripts(world, new, "after the downgrade")).await?;

    replace_masters(world, new).await?;
    status_shows(world, new, "(final;").await?;
    work(world, new, "final", &mut tenants).await?;
    for tenant in &tenants {
        tenant.finish(world, new).await?;
    }
    if pin.is_some() {
        old_release_refuses(world).await?;
    }
    Ok(())
}

fn set_pin(world: &World, revision: Option<u32>) {
    for slot in world.slots() {
        let value = revision.map(|it| it.to_string());
        world
            .nodes
            .set_variable(&slot.name, "CAPROCK_PIN_REVISION", value);
    }
}

/// Checks and updates what the teams of the earlier stages have, and adds another team.
async fn work(world: &World, cli: &Path, stage: &str, tenants: &mut Vec<Tenant>) -> Result<()> {
    for tenant in &mut *tenants {
        let checked = tenant.check(world, cli).await;
        checked.with_context(|| format!("in the stage '{stage}'"))?;
        tenant.deploy(world, cli, stage).await?;
    }
    eprintln!("{stage}: {} earlier teams have lost nothing", tenants.len());
    tenants.push(Tenant::create(world, cli, stage).await?);
    Ok(())
}

/// Replaces one master at a time. The first one leads the others for a while.
async fn replace_masters(world: &World, program: &Path) -> Result<()> {
    for (place, slot) in leader_last(world).iter().enumerate() {
        replace(world, &slot.name, program).await?;
        let whole = world.is_whole(CATCH_UP).await;
        whole.with_context(|| format!("after the restart of {}", slot.name))?;
        if place == 0 {
            Box::pin(make_leader(world, slot)).await?;
        }
        tokio::time::sleep(WORK).await;
        compare_registries(world, &format!("after the restart of {}", slot.name)).await;
    }
    Ok(())
}

async fn status_shows(world: &World, cli: &Path, text: &str) -> Result<()> {
    let started = Instant::now();
    loop {
        let status = line(world, cli, "quorum status").await;
        if status.as_ref().is_ok_and(|it| it.contains(text)) {
            return Ok(());
        }
        ensure!(started.elapsed() < CATCH_UP, "no '{text}' in {status:?}");
        tokio::time::sleep(WORK).await;
    }
}

/// Makes each master write a snapshot, from which the old release then has to start.
async fn old_release_knows_the_snapshots(world: &World) -> Result<()> {
    for slot in world.slots() {
        let (name, address) = (&slot.name, slot.front);
        let save = format!("snapshot save pinned-{name}.snapshot --stale --masters {address}");
        let saved = line(world, &world.settings.caprock, &save).await?;
        ensure!(!saved.contains("newer version"), "{name}: {saved}");
    }
    Ok(())
}

/// Checks that the old release neither restores a snapshot nor opens a data directory any more.
async fn old_release_refuses(world: &World) -> Result<()> {
    const KIND: &str = "upgrade";
    let old = &world.settings.caprock;
    line(world, old, "snapshot save final.snapshot").await?;
    let restored = line(world, old, "snapshot rehearse final.snapshot").await;
    fails_with(&restored, "records that this version does not know")?;

    let slot = leader_last(world).swap_remove(0);
    let fault = world.begin(KIND, &slot.name);
    world.nodes.stop(&slot.name, STOP).await;
    let id = format!("--id={}", slot.member);
    let dir = format!("--data-dir={}", slot.data_dir().display());
    // The member's own address may be in another network namespace.
    let listen = format!("--listen=127.0.0.1:{}", slot.real.port());
    // Like the cluster's masters, it is open. Otherwise it would first read the log to see who has
    // access, and fail there instead of at the directory's revision.
    let arguments = ["master", &id, &dir, &listen, "--open=127.0.0.0/8"];
    let started = Box::pin(tool(world, old, &arguments)).await;
    world.nodes.start(&slot.name)?;
    tokio::time::sleep(WORK).await;
    world.end(fault, KIND);
    fails_with(&started, "run the newer version again")?;
    eprintln!("the old release refuses the snapshot and the data directory");
    world.is_whole(CATCH_UP).await
}

fn fails_with(result: &Result<String>, text: &str) -> Result<()> {
    ensure!(
        result
            .as_ref()
            .is_err_and(|error| error.to_string().contains(text)),
        "the old release does not refuse the upgraded data: {result:?}"
    );
    Ok(())
}
