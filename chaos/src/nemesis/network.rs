//! A network that is slow, or loses its connections.

use std::time::Duration;

use anyhow::Result;
use rand::RngExt;
use rand::rngs::StdRng;

use crate::net::Rules;
use crate::world::World;

fn links(world: &World) -> Vec<(String, String)> {
    let masters: Vec<String> = world.slots().into_iter().map(|s| s.name).collect();
    let mut from = masters.clone();
    from.extend(world.nodes.names("agent"));
    from.extend(world.nodes.names("gateway"));
    let mut links = Vec::new();
    for a in &from {
        for b in masters.iter().filter(|b| *b != a) {
            links.push((a.clone(), b.clone()));
        }
    }
    links
}

/// Resets all connections several times.
pub async fn reset(world: &World, span: Duration) -> Result<()> {
    const KIND: &str = "reset";
    const TIMES: u32 = 3;
    let fault = world.begin(KIND, "all connections, three times");
    for _ in 0..TIMES {
        for (from, to) in links(world) {
            world.net.change(&from, &to, |rules| rules.resets += 1);
        }
        tokio::time::sleep(span / TIMES).await;
    }
    world.end(fault, KIND);
    Ok(())
}

/// Adds delay and jitter to all links, and sometimes limits their bandwidth.
pub async fn slow(world: &World, random: &mut StdRng, span: Duration) -> Result<()> {
    const KIND: &str = "slow-network";
    let delay = Duration::from_millis(random.random_range(1..80));
    let jitter = Duration::from_millis(random.random_range(1..80));
    let bandwidth = random.random_bool(0.3).then_some(256 * 1024);
    let detail = format!("delay {delay:?}, jitter {jitter:?}, bytes/s {bandwidth:?}");
    let fault = world.begin(KIND, &detail);
    let links = links(world);
    for (from, to) in &links {
        world.net.change(from, to, |rules| {
            for way in [&mut rules.there, &mut rules.back] {
                way.delay = delay;
                way.jitter = jitter;
                way.bytes_per_second = bandwidth;
            }
        });
    }
    tokio::time::sleep(span).await;
    for (from, to) in &links {
        world.net.change(from, to, Rules::heal);
    }
    world.end(fault, KIND);
    Ok(())
}
