//! Sends every row of the API reference to a cluster that two teams share, aimed at each kind of
//! object, and checks that only the object's own team can read or change it.
//!
//! Both teams use the same job names, task IDs and operating system user. So does a submitter of
//! the ACL file, who belongs to neither. Each team's objects contain its marker, which no response
//! to a stranger may show. The owner then repeats every request, which proves that it was valid.
//!
//! Reading order: `client`, `objects`, `world`, `probes`, `verdict`; `driver` speaks the protocol
//! of libmesos.

pub mod client;
mod driver;
mod objects;
mod probes;
mod verdict;
mod world;

use anyhow::{Context, Result, ensure};
use caprock_tests::eventually;

use crate::access_table::page::Reference;
use client::Caller;
use objects::Team;
use probes::{Aim, Probe};
use world::World;

/// Returns the requests of all rows, each with the name of its row.
fn probes_of(reference: &Reference, aim: &Aim<'_>) -> Result<Vec<(String, Probe)>> {
    let mut all = Vec::new();
    for row in &reference.rows {
        let name = format!("{}: {}", row.section, row.name);
        let probes = probes::of(row, aim);
        ensure!(!probes.is_empty(), "{name}: add a sample to `probes`");
        all.extend(probes.into_iter().map(|probe| (name.clone(), probe)));
    }
    Ok(all)
}

/// Sends all requests that aim at a team as one caller, and returns the wrong responses.
async fn walk(
    (reference, world): (&Reference, &World),
    caller: &Caller,
    target: &Team,
) -> Result<Vec<String>> {
    let aim = Aim::new(world, caller, target);
    let is_owner = caller.name == target.admin;
    let mut probes = probes_of(reference, &aim)?;
    probes.sort_by_key(|(_, probe)| probe.stage);
    let mut wrong = Vec::new();
    for (row, probe) in &probes {
        let what = format!("{row}\n  {} sent {}", caller.name, probe.request);
        let response = caller.send(&probe.request).await.context(what.clone())?;
        let status = match is_owner {
            true => verdict::of_owner(probe, &response, target),
            false => verdict::of_stranger(probe, &response, target),
        };
        let foreign = world.teams.iter().filter(|it| it.admin != caller.name);
        let leaks = foreign.map(|team| verdict::leak(Some(&probe.request), &response, team));
        let checks = leaks.chain([status, verdict::explanation(reference, &response)]);
        wrong.extend(checks.filter_map(|it| Some(format!("{what}\n  {}", it.err()?))));
    }
    Ok(wrong)
}

#[tokio::test]
async fn no_row_lets_a_stranger_read_or_change_the_objects_of_a_team() -> Result<()> {
    let (reference, world) = (Reference::read(), Box::pin(World::start()).await?);
    let [shop, blog] = &world.teams;
    let walk = async |name, door, target| {
        let caller = world.callers.get(name, door)?;
        Box::pin(walk((&reference, &world), &caller, target)).await
    };

    let before = world.snapshot().await?;
    let strangers = tokio::try_join!(
        walk(blog.admin, shop.door, shop),
        walk(shop.admin, client::Door::Gateway, blog),
        walk(world::SUBMITTER, client::Door::Gateway, shop),
        walk(world::SUBMITTER, client::Door::Follower, blog),
    )?;
    let mut wrong = <[_; 4]>::from(strangers).concat();
    let after = world.snapshot().await?;
    let changed = before.symmetric_difference(&after);
    wrong.extend(changed.map(|fact| format!("changed by a stranger: {fact}")));

    let owners = tokio::try_join!(
        walk(shop.admin, shop.door, shop),
        walk(blog.admin, blog.door, blog),
    )?;
    wrong.extend(<[_; 2]>::from(owners).concat());

    // These streams were open while the objects were created, changed and removed.
    for team in &world.teams {
        for watch in world.watches.iter().filter(|it| it.caller == team.admin) {
            eventually(&format!("the marker in {watch}"), async || {
                ensure!(watch.stream.response().text.contains(team.marker));
                Ok(())
            })
            .await;
        }
    }
    for team in &world.teams {
        let watches = world.watches.iter().filter(|it| it.caller != team.admin);
        let watches = watches.map(|watch| (watch.to_string(), &watch.stream));
        let others = world.teams.iter().filter(|other| other.name != team.name);
        let offers = others.map(|it| (format!("scheduler of {}", it.name), &it.framework.stream));
        for (name, stream) in watches.chain(offers) {
            let leak = verdict::leak(None, &stream.response(), team).err();
            wrong.extend(leak.map(|leak| format!("{name}\n  {leak}")));
        }
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}
