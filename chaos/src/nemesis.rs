//! Fault injection, with one file per type of fault.

mod agent;
mod agent_gone;
mod careless;
mod clock;
mod disk;
mod hung_majority;
mod kill;
mod machine;
mod membership;
mod network;
mod outage;
mod partition;
mod pause;
mod restart;
mod rotation;
mod scheduler;

use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use serde::Serialize;
use tokio::time::Instant;

use crate::history::What;
use crate::settings::Profile;
use crate::world::World;

/// The timeout of a change, which waits for a leader and for the new member to catch up.
const TIMEOUT: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_millis(300);
/// The time within which the quorum must recover from a fault.
const RECOVERY: Duration = Duration::from_secs(60);

/// A fault that can be injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// kill -9 of the leader
    KillLeader,
    /// kill -9 of any master
    KillRandom,
    /// kill -9 of all masters at once
    KillAll,
    /// SIGSTOP of the leader or another master, SIGCONT later
    Pause,
    /// SIGSTOP of all followers until the leader ends its leadership
    HungMajority,
    /// The same, but the followers' disks hang first and return last (with a C compiler)
    HungMajorityDisks,
    /// SIGTERM of a master, started again
    Restart,
    /// SIGTERM of one master after the other
    RollingRestart,
    /// The leader receives traffic only from clients
    IsolateLeader,
    /// A minority, with or without the leader, is partitioned from the others
    SplitMinority,
    /// Traffic between two masters is blocked in one direction
    OneWay,
    /// Two masters see each other only through a third
    Bridge,
    /// An agent loses some or all masters
    AgentPartition,
    /// A gateway loses the leader or some masters
    GatewayPartition,
    /// Connections between masters, agents and gateways are reset
    Reset,
    /// Latency, jitter and low bandwidth between masters
    SlowNetwork,
    /// A master's disk stalls repeatedly (root only)
    SlowDisk,
    /// Every write to a master's disk takes longer, but none hangs (root only)
    LaggingDisk,
    /// A zone is cut off, or its masters are killed (wide-area profile only)
    ZoneLoss,
    /// A master's disk is full (root only)
    FullDisk,
    /// A master's wall clock jumps (with libfaketime)
    Clock,
    /// A member is removed; one with a new id takes its place
    Membership,
    /// A master, usually the leader, and an agent fall silent and die together, as on one machine
    MachineLoss,
    /// kill -9 of an agent, started again
    KillAgent,
    /// A spare agent is marked gone while a gateway is paused and the leader is killed
    AgentGone,
    /// A scheduler crashes and restarts as a new process
    KillScheduler,
    /// The CA is rotated; with this fault, agents and gateways get certificates too
    RotateCa,
    /// A client floods a master or gateway with calls, stops reading, or declines every offer
    CarelessClient,
    /// SIGSTOP of the leader for --outage-seconds
    LongPauseLeader,
    /// SIGSTOP of a follower for --outage-seconds
    LongPauseFollower,
    /// The leader receives traffic only from clients for --outage-seconds
    LongIsolation,
}

impl Kind {
    /// The faults that outlast every timeout. A run has them only on request.
    pub const LONG: [Kind; 3] = [
        Kind::LongPauseLeader,
        Kind::LongPauseFollower,
        Kind::LongIsolation,
    ];

    /// Returns the name used on the command line.
    pub fn name(self) -> String {
        self.to_possible_value()
            .map(|v| v.get_name().to_owned())
            .unwrap_or_default()
    }

    /// Returns the fault's group. Faults of one group do not overlap.
    fn group(self) -> Group {
        match self {
            Kind::KillLeader | Kind::KillRandom | Kind::Pause | Kind::Restart => Group::Process,
            Kind::KillAll | Kind::RollingRestart | Kind::Membership | Kind::AgentGone => {
                Group::Alone
            }
            Kind::ZoneLoss
            | Kind::HungMajority
            | Kind::HungMajorityDisks
            | Kind::MachineLoss
            | Kind::LongPauseLeader
            | Kind::LongPauseFollower
            | Kind::LongIsolation => Group::Alone,
            Kind::IsolateLeader
            | Kind::SplitMinority
            | Kind::OneWay
            | Kind::Bridge
            | Kind::AgentPartition
            | Kind::GatewayPartition
            | Kind::Reset
            | Kind::SlowNetwork => Group::Network,
            Kind::SlowDisk | Kind::LaggingDisk | Kind::FullDisk => Group::Disk,
            Kind::Clock => Group::Clock,
            Kind::KillAgent | Kind::KillScheduler | Kind::RotateCa | Kind::CarelessClient => {
                Group::Client
            }
        }
    }

    /// Returns why this fault cannot be injected in this run, if it cannot.
    pub fn missing(self, world: &World) -> Option<&'static str> {
        match self {
            Kind::SlowDisk | Kind::LaggingDisk | Kind::FullDisk if !world.has_disks => {
                Some("masters have no file systems of their own (needs root and loop devices)")
            }
            Kind::ZoneLoss if world.settings.profile != Profile::WideArea => {
                Some("needs --profile wide-area")
            }
            Kind::Clock if world.faketime.is_none() => {
                Some("libfaketime is not installed (Debian: apt-get install libfaketime)")
            }
            Kind::HungMajorityDisks if world.sync_stall.is_none() => {
                Some("there is no C compiler (Debian: apt-get install gcc)")
            }
            Kind::Reset | Kind::SlowNetwork if world.settings.netns => {
                Some("only the proxies can do it, not --netns (it would need netem)")
            }
            Kind::RotateCa if world.settings.netns => {
                Some("not supported with --netns: its commands must run on a master's host")
            }
            Kind::CarelessClient if world.settings.requires_tls() => {
                Some("its clients do not use TLS")
            }
            Kind::AgentGone if world.settings.netns => Some("not supported with --netns"),
            Kind::OneWay
            | Kind::Bridge
            | Kind::SplitMinority
            | Kind::AgentGone
            | Kind::HungMajority
            | Kind::HungMajorityDisks
            | Kind::MachineLoss
                if world.settings.masters < 3 =>
            {
                Some("needs three masters")
            }
            _ if Kind::LONG.contains(&self) && world.settings.masters < 3 => {
                Some("needs three masters")
            }
            _ => None,
        }
    }

    async fn inject(self, world: &World, random: &mut StdRng, span: Duration) -> Result<()> {
        match self {
            Kind::KillLeader => kill::leader(world, random, span).await,
            Kind::KillRandom => kill::any(world, random, span).await,
            Kind::KillAll => kill::all(world, span).await,
            Kind::Pause => pause::run(world, random, span).await,
            Kind::HungMajority => hung_majority::run(world).await,
            Kind::HungMajorityDisks => hung_majority::with_disks(world, random).await,
            Kind::Restart => restart::one(world, random, span).await,
            Kind::RollingRestart => restart::rolling(world).await,
            Kind::IsolateLeader => partition::leader(world, random, span).await,
            Kind::SplitMinority => partition::minority(world, random, span).await,
            Kind::OneWay => partition::one_way(world, random, span).await,
            Kind::Bridge => partition::bridge(world, random, span).await,
            Kind::AgentPartition => partition::agent(world, random, span).await,
            Kind::GatewayPartition => partition::gateway(world, random, span).await,
            Kind::Reset => network::reset(world, span).await,
            Kind::SlowNetwork => network::slow(world, random, span).await,
            Kind::SlowDisk => disk::slow(world, random, span).await,
            Kind::LaggingDisk => disk::lagging(world, random, span).await,
            Kind::ZoneLoss => partition::zone(world, random, span).await,
            Kind::FullDisk => disk::full(world, random, span).await,
            Kind::Clock => clock::jump(world, random, span).await,
            Kind::Membership => membership::replace(world, random).await,
            Kind::RotateCa => rotation::rotate(world).await,
            Kind::MachineLoss => machine::lose(world, random, span).await,
            Kind::KillAgent => agent::kill(world, random, span).await,
            Kind::AgentGone => agent_gone::run(world, random).await,
            Kind::KillScheduler => scheduler::kill(world, random, span).await,
            Kind::CarelessClient => careless::run(world, random, span).await,
            Kind::LongPauseLeader | Kind::LongPauseFollower | Kind::LongIsolation => {
                outage::run(world, self).await
            }
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Group {
    Process,
    Network,
    Disk,
    Clock,
    Client,
    /// The fault never overlaps another.
    Alone,
}

/// Injects one fault after the other, sometimes two at a time, until the deadline.
pub async fn run(world: &World, random: &mut StdRng, until: Instant) -> Result<()> {
    let possible: Vec<Kind> = world
        .settings
        .nemeses
        .iter()
        .copied()
        .filter(|kind| kind.missing(world).is_none())
        .collect();
    anyhow::ensure!(
        !possible.is_empty(),
        "no selected nemesis is supported here"
    );
    let mut deck: Vec<Kind> = Vec::new();
    while Instant::now() < until {
        if deck.is_empty() {
            // Every fault is used once before any is repeated.
            deck = possible.clone();
            deck.shuffle(random);
        }
        let Some(kind) = deck.pop() else { continue };
        let second = partner(kind, &possible, random);
        let left = until.saturating_duration_since(Instant::now());
        let span = Duration::from_millis(random.random_range(1_000..12_000)).min(left);
        inject_both(world, random, kind, second, span).await;
        if let Err(error) = world.is_whole(RECOVERY).await {
            complain(world, &format!("after {}: {error:#}", kind.name()));
        }
        let quiet = Duration::from_millis(random.random_range(500..4_000));
        tokio::time::sleep(quiet).await;
    }
    Ok(())
}

fn partner(kind: Kind, possible: &[Kind], random: &mut StdRng) -> Option<Kind> {
    if kind.group() == Group::Alone || !random.random_bool(0.25) {
        return None;
    }
    let fits = |other: &&Kind| other.group() != Group::Alone && other.group() != kind.group();
    let others: Vec<Kind> = possible.iter().filter(fits).copied().collect();
    others.choose(random).copied()
}

async fn inject_both(
    world: &World,
    random: &mut StdRng,
    first: Kind,
    second: Option<Kind>,
    span: Duration,
) {
    let mut other = rand::SeedableRng::seed_from_u64(random.random());
    let both = async {
        match second {
            Some(second) => {
                tokio::join!(
                    first.inject(world, random, span),
                    second.inject(world, &mut other, span)
                )
            }
            None => (first.inject(world, random, span).await, Ok(())),
        }
    };
    let (one, two) = both.await;
    for result in [one, two] {
        if let Err(error) = result {
            complain(world, &format!("{}: {error:#}", first.name()));
        }
    }
}

/// Records that a fault could not be injected or repaired, or that the cluster stays broken.
pub fn complain(world: &World, detail: &str) {
    eprintln!("nemesis: {detail}");
    let what = What::Process {
        event: "trouble".to_owned(),
        pid: 0,
        detail: detail.to_owned(),
    };
    world.history.note("nemesis", what);
}

/// Returns the leader's slot, or any slot if there is no leader.
fn leader_or_any(world: &World, random: &mut StdRng) -> String {
    world.leader().unwrap_or_else(|| any_master(world, random))
}

fn any_master(world: &World, random: &mut StdRng) -> String {
    let slots = world.slots();
    let slot = slots.choose(random);
    slot.map(|s| s.name.clone()).unwrap_or_default()
}

/// Picks a master. Half of the time it picks the leader, where a fault has the greatest effect.
fn some_master(world: &World, random: &mut StdRng) -> String {
    if random.random_bool(0.5) {
        leader_or_any(world, random)
    } else {
        any_master(world, random)
    }
}

/// Retries an action until it succeeds or times out.
pub async fn eventually<T>(what: &str, change: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    within(TIMEOUT, what, change).await
}

async fn within<T>(
    timeout: Duration,
    what: &str,
    mut change: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    let started = Instant::now();
    loop {
        match change().await {
            Ok(done) => return Ok(done),
            Err(error) if started.elapsed() > timeout => {
                return Err(error.context(format!("timed out: {what}")));
            }
            Err(_) => tokio::time::sleep(RETRY).await,
        }
    }
}
