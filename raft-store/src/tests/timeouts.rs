//! Tests adaptive timeouts, and leases between members whose timers differ.

use std::time::{Duration, Instant};

use caprock_local_cluster::Net;

use crate::Options;
use crate::testing::{Cluster, DEADLINE, free_address, steady};

#[tokio::test(flavor = "multi_thread")]
async fn followers_adopt_the_timeout_of_an_adaptive_leader() {
    // The fixed timeout would be 3.2 s, and an adaptive one is at most a second.
    let adaptive = |options: &mut Options| {
        steady(options);
        options.adaptive_timeout = true;
    };
    let mut cluster = Cluster::started(3, adaptive).await;
    cluster.propose("before").await;
    cluster.all_end_with("before").await;
    for (id, member) in &cluster.members {
        let deadline = Instant::now() + DEADLINE;
        while member.store.election_timeout() > Duration::from_secs(1) {
            assert!(Instant::now() < deadline, "member {id} has a fixed timeout");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_with_shorter_timers_keeps_the_earlier_guarantee() {
    let mut cluster = Cluster::started(3, steady).await;
    cluster.propose("before").await;
    cluster.all_end_with("before").await;
    cluster.stop_all().await;

    cluster.change = |_| {};
    let begun = Instant::now();
    for id in 1..=3 {
        cluster.start(id).await;
    }
    cluster.leader().await;
    let waited = begun.elapsed();
    assert!(waited >= Duration::from_millis(3_100), "{waited:?}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_leader_keeps_its_lease_when_round_trips_exceed_the_heartbeat_interval() {
    let mut cluster = Cluster::new(3).await;
    cluster.change = steady;
    let net = Net::default();
    net.know(std::process::id(), "member");
    for (id, address) in &mut cluster.addresses {
        let real = std::mem::replace(address, free_address().await);
        let serve = net.serve("member", address.parse().unwrap(), real.parse().unwrap());
        serve.await.unwrap();
        cluster.listen.insert(*id, real);
    }
    for id in 1..=3 {
        cluster.start(id).await;
    }
    cluster.propose("before").await;
    cluster.all_end_with("before").await;
    let leader = cluster.leader().await;
    net.change("member", "member", |rules| {
        rules.there.delay = Duration::from_millis(40);
        rules.back.delay = Duration::from_millis(40);
    });

    let store = cluster.members[&leader].store.clone();
    let mut status = store.watch();
    let lost = async { status.wait_for(|it| !it.has_quorum_lease).await.is_ok() };
    let longer_than_a_lease = Duration::from_secs(4);
    assert!(
        tokio::time::timeout(longer_than_a_lease, lost)
            .await
            .is_err()
    );
    store.propose("after".into()).await.unwrap();
    cluster.stop_all().await;
}
