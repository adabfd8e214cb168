//! Tests adaptive timeouts, and leases between members whose timers differ.

use std::time::{Duration, Instant};

use crate::Options;
use crate::testing::{Cluster, DEADLINE, steady};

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
