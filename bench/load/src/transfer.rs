//! Measures how SIGTERM to the leader affects a framework behind a gateway: how long it has no
//! offers, and how long its calls are queued.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use caprock_client::{EventStream, Masters, Scheduler};
use caprock_proto::mesos::v1::FrameworkInfo;
use caprock_proto::mesos::v1::scheduler::{Call, Event, call, event};
use caprock_tests::Cluster;
use caprock_tests::wait::WAIT_TIMEOUT;

use crate::figures::{Figures, Times};

/// The delay between the framework's calls.
const PAUSE: Duration = Duration::from_millis(1);

/// The type of process that a framework is connected to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Behind {
    Gateway,
    Follower,
}

/// Stops the leader repeatedly, and measures each transfer.
pub async fn measure(masters: usize, transfers: usize, behind: Behind) -> Result<Figures> {
    let mut cluster = Cluster::start(masters, 1).await?;
    let (home, gateway) = match behind {
        Behind::Gateway => (None, Some(cluster.start_gateway(&[]).await?)),
        Behind::Follower => (Some(cluster.follower().await), None),
    };
    let address = match (&gateway, home) {
        (Some(gateway), _) => gateway.address(),
        (None, Some(home)) => cluster.masters[home].address(),
        (None, None) => bail!("a framework needs an address"),
    };
    let (scheduler, mut stream) = subscribe(&address).await?;
    let mut times = Measured::default();
    next_offers(&mut stream).await?;
    for _ in 0..transfers {
        let leader = cluster.leader().await;
        if home == Some(leader) {
            cluster.admin().transfer_leader(None).await?;
            next_offers(&mut stream).await?;
            continue;
        }
        let calls = Calls::start(scheduler.clone());
        let at = Instant::now();
        cluster.masters[leader].request_stop();
        let (rescinded, offered) = next_offers(&mut stream).await?;
        let rescinded = rescinded.context("offers came without a RESCIND before them")?;
        times.signal_to_offers.record(offered - at);
        times.rescind_to_offers.record(offered - rescinded);
        let status = cluster.masters[leader].ended().await;
        if !status.success() {
            bail!("the leader exited with {status}");
        }
        times.calls.record(calls.longest().await?);
        cluster.masters[leader].start_again()?;
        cluster.wait_until_caught_up(leader).await;
    }
    let mut figures = Figures::default();
    let what = |what: &str| format!("SIGTERM of the leader, {what}");
    let rows = [
        ("RESCIND to new offers", &times.rescind_to_offers),
        ("signal to new offers", &times.signal_to_offers),
        ("longest call", &times.calls),
    ];
    for (name, times) in rows {
        figures.push_times(&what(name), times);
    }
    Ok(figures)
}

#[derive(Default)]
struct Measured {
    signal_to_offers: Times,
    rescind_to_offers: Times,
    calls: Times,
}

async fn subscribe(address: &str) -> Result<(Scheduler, EventStream<Event>)> {
    let masters: Masters = address.parse()?;
    let info = FrameworkInfo {
        user: "root".to_owned(),
        name: "transfer".to_owned(),
        failover_timeout: Some(3600.0),
        ..Default::default()
    };
    let mut scheduler = Scheduler::new(masters, info);
    let mut stream = scheduler.subscribe().await?;
    let first = next(&mut stream).await?;
    let subscribed = first
        .subscribed
        .context("the first event is not SUBSCRIBED")?;
    scheduler.set_framework_id(subscribed.framework_id);
    Ok((scheduler, stream))
}

async fn next(stream: &mut EventStream<Event>) -> Result<Event> {
    let event = tokio::time::timeout(WAIT_TIMEOUT, stream.next()).await;
    let event = event.context("no event in time")??;
    event.context("the stream ended")
}

/// Returns the arrival times of the next OFFERS and of the first RESCIND before it.
async fn next_offers(stream: &mut EventStream<Event>) -> Result<(Option<Instant>, Instant)> {
    let mut rescinded = None;
    loop {
        let event = next(stream).await?;
        let now = Instant::now();
        match event.r#type() {
            event::Type::Rescind => rescinded = rescinded.or(Some(now)),
            event::Type::Offers => return Ok((rescinded, now)),
            event::Type::Subscribed => bail!("a second SUBSCRIBED"),
            event::Type::Error => bail!("{:?}", event.error),
            _ => {}
        }
    }
}

/// A framework that makes calls continuously.
struct Calls {
    stop: Arc<AtomicBool>,
    running: tokio::task::JoinHandle<Result<Duration>>,
}

impl Calls {
    fn start(scheduler: Scheduler) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let reported = stop.clone();
        let running = tokio::spawn(async move {
            let mut longest = Duration::ZERO;
            while !reported.load(Ordering::Relaxed) {
                let begun = Instant::now();
                let reconcile = Call {
                    r#type: Some(call::Type::Reconcile as i32),
                    reconcile: Some(call::Reconcile::default()),
                    ..Default::default()
                };
                scheduler.call(reconcile).await?;
                longest = longest.max(begun.elapsed());
                tokio::time::sleep(PAUSE).await;
            }
            Ok(longest)
        });
        Self { stop, running }
    }

    /// Stops the calls and returns the longest latency. Fails if any call failed.
    async fn longest(self) -> Result<Duration> {
        self.stop.store(true, Ordering::Relaxed);
        self.running.await?
    }
}
