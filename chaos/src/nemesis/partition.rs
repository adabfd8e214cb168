//! Network partitions: complete, one-way or partial.

use std::time::Duration;

use anyhow::Result;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};

use super::{any_master, leader_or_any};
use crate::net::Rules;
use crate::wide_area;
use crate::world::World;

/// How a partition appears to its endpoints.
#[derive(Debug, Clone, Copy)]
enum Style {
    /// Packets are dropped silently: connections open, but no data passes.
    Silent,
    /// Existing and new connections are reset.
    Reset,
}

impl Style {
    fn any(random: &mut StdRng) -> Self {
        if random.random_bool(0.7) {
            Style::Silent
        } else {
            Style::Reset
        }
    }
}

/// The (client, server) pairs whose links were changed.
pub(super) struct Cut<'a> {
    world: &'a World,
    links: Vec<(String, String)>,
}

impl<'a> Cut<'a> {
    fn new(world: &'a World) -> Self {
        Cut {
            world,
            links: Vec::new(),
        }
    }

    /// Drops all packets between these processes and the other masters, agents and gateways.
    pub(super) fn around(world: &'a World, inside: &[String]) -> Self {
        let mut cut = Cut::new(world);
        let processes = wide_area::processes(world);
        for outside in processes.iter().filter(|it| !inside.contains(it)) {
            for name in inside {
                cut.apart(name, outside, Style::Silent);
            }
        }
        cut
    }

    fn change(&mut self, from: &str, to: &str, change: impl FnOnce(&mut Rules)) {
        self.world.net.change(from, to, change);
        self.links.push((from.to_owned(), to.to_owned()));
    }

    /// Blocks traffic between the two, whichever side connects.
    fn apart(&mut self, a: &str, b: &str, style: Style) {
        for (from, to) in [(a, b), (b, a)] {
            self.change(from, to, |rules| match style {
                Style::Silent => {
                    rules.there.held = true;
                    rules.back.held = true;
                }
                Style::Reset => rules.cut = true,
            });
        }
    }

    /// Blocks traffic from `from` to `to`.
    fn one_way(&mut self, from: &str, to: &str) {
        self.change(from, to, |rules| rules.there.held = true);
        self.change(to, from, |rules| rules.back.held = true);
    }

    pub(super) fn heal(self) {
        for (from, to) in &self.links {
            self.world.net.change(from, to, Rules::heal);
        }
    }
}

fn masters(world: &World) -> Vec<String> {
    world.slots().into_iter().map(|s| s.name).collect()
}

/// Returns the names of all agents and gateways.
fn others(world: &World) -> Vec<String> {
    let mut names = world.nodes.names("agent");
    names.extend(world.nodes.names("gateway"));
    names
}

async fn hold(world: &World, kind: &str, detail: &str, cut: Cut<'_>, span: Duration) -> Result<()> {
    let fault = world.begin(kind, detail);
    tokio::time::sleep(span).await;
    cut.heal();
    world.end(fault, kind);
    Ok(())
}

/// Cuts off a zone, half of the time that of the leader. In a power failure, its masters also die,
/// and nothing reports that to the others.
pub async fn zone(world: &World, random: &mut StdRng, span: Duration) -> Result<()> {
    const KIND: &str = "zone-loss";
    let lost = wide_area::zone(&super::some_master(world, random));
    let mut inside = wide_area::processes(world);
    inside.retain(|it| wide_area::zone(it) == lost);
    let loses_power = random.random_bool(0.5);
    let cause = if loses_power { "power" } else { "network" };
    let fault = world.begin(KIND, &format!("{} lose the {cause}", inside.join(", ")));
    let cut = Cut::around(world, &inside);
    let mut dead = masters(world);
    dead.retain(|name| loses_power && inside.contains(name));
    futures::future::join_all(dead.iter().map(|name| world.nodes.kill(name))).await;
    tokio::time::sleep(span).await;
    cut.heal();
    dead.iter().try_for_each(|name| world.nodes.start(name))?;
    world.end(fault, KIND);
    Ok(())
}

pub async fn leader(world: &World, random: &mut StdRng, span: Duration) -> Result<()> {
    let leader = leader_or_any(world, random);
    let style = Style::any(random);
    let mut cut = Cut::new(world);
    for peer in masters(world).iter().filter(|m| **m != leader) {
        cut.apart(&leader, peer, style);
    }
    // Half of the time, agents and gateways can still reach the isolated master, which must do no
    // harm.
    let with_others = random.random_bool(0.5);
    if with_others {
        for other in others(world) {
            cut.apart(&other, &leader, style);
        }
    }
    let what = if with_others {
        "everybody"
    } else {
        "the masters"
    };
    let detail = format!("{leader} apart from {what}, {style:?}");
    hold(world, "isolate-leader", &detail, cut, span).await
}

/// Drops all traffic between a master and the other masters, the agents and the gateways.
pub async fn silently(world: &World, kind: &str, master: &str, span: Duration) -> Result<()> {
    let mut cut = Cut::new(world);
    let peers = masters(world).into_iter().chain(others(world));
    for peer in peers.filter(|peer| peer != master) {
        cut.apart(master, &peer, Style::Silent);
    }
    hold(world, kind, master, cut, span).await
}

pub async fn minority(world: &World, random: &mut StdRng, span: Duration) -> Result<()> {
    let mut masters = masters(world);
    masters.shuffle(random);
    let majority = masters.split_off(masters.len().saturating_sub(1) / 2);
    let style = Style::any(random);
    let mut cut = Cut::new(world);
    for a in &masters {
        for b in &majority {
            cut.apart(a, b, style);
        }
    }
    // Put each agent and gateway on one side of the partition.
    let others = others(world);
    for other in &others {
        let lost = if random.random_bool(0.3) {
            &majority
        } else {
            &masters
        };
        for master in lost {
            cut.apart(other, master, style);
        }
    }
    let detail = format!(
        "{} apart from {}, {style:?}",
        masters.join("+"),
        majority.join("+")
    );
    hold(world, "split-minority", &detail, cut, span).await
}

pub async fn one_way(world: &World, random: &mut StdRng, span: Duration) -> Result<()> {
    let leader = leader_or_any(world, random);
    let all = masters(world);
    let peers: Vec<&String> = all.iter().filter(|m| **m != leader).collect();
    let mut cut = Cut::new(world);
    let detail = match random.random_range(0..3) {
        0 => {
            for peer in &peers {
                cut.one_way(&leader, peer);
            }
            format!("traffic from {leader} is blocked")
        }
        1 => {
            for peer in &peers {
                cut.one_way(peer, &leader);
            }
            format!("traffic to {leader} is blocked")
        }
        _ => {
            let peer = peers.choose(random).map_or("", |p| p.as_str());
            cut.one_way(&leader, peer);
            format!("traffic from {leader} to {peer} is blocked")
        }
    };
    hold(world, "one-way", &detail, cut, span).await
}

pub async fn bridge(world: &World, random: &mut StdRng, span: Duration) -> Result<()> {
    let mut masters = masters(world);
    masters.shuffle(random);
    let bridge = masters.pop().unwrap_or_default();
    let half = masters.len() / 2;
    let style = Style::any(random);
    let mut cut = Cut::new(world);
    for a in &masters[..half] {
        for b in &masters[half..] {
            cut.apart(a, b, style);
        }
    }
    let (left, right) = (masters[..half].join("+"), masters[half..].join("+"));
    let detail = format!("{left} and {right} only through {bridge}, {style:?}");
    hold(world, "bridge", &detail, cut, span).await
}

pub async fn agent(world: &World, random: &mut StdRng, span: Duration) -> Result<()> {
    lost_masters(world, random, span, "agent").await
}

pub async fn gateway(world: &World, random: &mut StdRng, span: Duration) -> Result<()> {
    lost_masters(world, random, span, "gateway").await
}

/// Selects the masters that a process is cut off from: the leader, a random master, or all of them.
async fn lost_masters(
    world: &World,
    random: &mut StdRng,
    span: Duration,
    sort: &str,
) -> Result<()> {
    let names = world.nodes.names(sort);
    let name = names.choose(random).cloned().unwrap_or_default();
    let lost = match random.random_range(0..3) {
        0 => vec![leader_or_any(world, random)],
        1 => vec![any_master(world, random)],
        _ => masters(world),
    };
    let style = Style::any(random);
    let mut cut = Cut::new(world);
    for master in &lost {
        cut.apart(&name, master, style);
    }
    let detail = format!("{name} apart from {}, {style:?}", lost.join("+"));
    hold(world, &format!("{sort}-partition"), &detail, cut, span).await
}
