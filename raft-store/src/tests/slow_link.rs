//! Transfers that take longer than every timeout finish, and send nothing twice.

use std::time::Duration;

use bytes::Bytes;
use caprock_local_cluster::Net;

use crate::testing::{Cluster, free_address, steady, until};
use crate::{MemberId, Options, Replication, ReplicationState};

const LINE_BYTES: usize = 20_000;

/// Starts a cluster of one, and returns the link to the member that `join` adds.
async fn before_a_slow_link(change: fn(&mut Options), bytes_per_second: u32) -> (Cluster, Net) {
    let mut cluster = Cluster::new(2).await;
    cluster.change = change;
    let net = Net::default();
    net.know(std::process::id(), "leader");
    let front = free_address().await;
    let real = cluster.addresses.insert(2, front.clone()).unwrap();
    let serve = net.serve("far", front.parse().unwrap(), real.parse().unwrap());
    serve.await.unwrap();
    cluster.listen.insert(2, real);
    net.change("leader", "far", |rules| {
        rules.there.bytes_per_second = Some(bytes_per_second);
    });
    let mut alone = cluster.options(1);
    alone.members.clear();
    cluster.start_with(alone).await;
    (cluster, net)
}

async fn join(cluster: &mut Cluster) {
    let address = cluster.addresses[&2].clone();
    let add = async |store: &crate::Store<_>| store.add_learner(2, address.clone()).await;
    cluster.change_members(add).await;
    cluster.start(2).await;
}

async fn fill(cluster: &Cluster, lines: usize) {
    for _ in 0..lines {
        cluster.propose(&"x".repeat(LINE_BYTES)).await;
    }
}

fn report(cluster: &Cluster, leader: MemberId, member: MemberId) -> Replication {
    let mut reports = cluster.members[&leader].store.replication();
    reports.remove(&member).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
async fn learner_receives_the_log_over_a_slow_link_with_default_timers() {
    let (mut cluster, _net) = before_a_slow_link(|_| (), 500_000).await;
    fill(&cluster, 150).await;
    join(&mut cluster).await;
    let state = || report(&cluster, 1, 2).state;
    until("progress", || state() == ReplicationState::CatchingUp).await;
    cluster.propose("last").await;
    cluster.all_end_with("last").await;
    until("the end", || state() == ReplicationState::Current).await;
    let received = report(&cluster, 1, 2).received_bytes;
    assert!((2_900_000..6_000_000).contains(&received), "{received}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_resumes_after_each_reset_while_the_log_grows() {
    let change = |options: &mut Options| {
        options.snapshot_every_entries = 20;
        options.keep_entries_after_snapshot = 0;
    };
    let (mut cluster, net) = before_a_slow_link(change, 1_000_000).await;
    // A chunk has 100 lines, so the snapshot has 15 chunks of 200 KB.
    let line = "x".repeat(LINE_BYTES / 10);
    for _ in 0..5 {
        futures::future::join_all((0..300).map(|_| cluster.propose(&line))).await;
    }
    // A snapshot that is still being written would replace the one that is sent.
    let store = cluster.members[&1].store.clone();
    drop(store.save_snapshot(false, 0, String::new()).await.unwrap());
    let first = || store.status().snapshot_index;
    until("the first snapshot", || {
        first() == store.status().applied_index
    })
    .await;
    let first = first();
    join(&mut cluster).await;
    // Each connection carries a third of the snapshot, and the policy asks for a new snapshot in
    // between.
    for reached in [1_000_000, 2_000_000] {
        let snapshot = || report(&cluster, 1, 2).snapshot;
        until("progress", || snapshot().is_some_and(|it| it.0 >= reached)).await;
        let refusal = store.promote(2, false).await.unwrap_err();
        assert!(
            refusal.to_string().contains("has to catch up first"),
            "{refusal}"
        );
        for _ in 0..21 {
            cluster.propose("meanwhile").await;
        }
        net.change("leader", "far", |rules| rules.resets += 1);
    }
    cluster.propose("last").await;
    cluster.all_end_with("last").await;
    let received = report(&cluster, 1, 2).received_bytes;
    assert!(received < 4_000_000, "{received}");
    until("the deferred snapshot", || {
        store.status().snapshot_index > first
    })
    .await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn proposal_waits_while_its_entry_is_reaching_a_voter() {
    let change = |options: &mut Options| {
        steady(options);
        options.propose_timeout_ms = 2_000;
    };
    let (mut cluster, _net) = before_a_slow_link(change, 250_000).await;
    join(&mut cluster).await;
    cluster
        .change_members(async |store| store.promote(2, false).await)
        .await;
    let store = &cluster.members[&cluster.leader().await].store;
    let begun = std::time::Instant::now();
    store
        .propose(Bytes::from(vec![b'x'; 1_000_000]))
        .await
        .unwrap();
    assert!(
        begun.elapsed() > Duration::from_secs(2),
        "the link is too fast"
    );
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_leader_does_not_resend_what_its_followers_have() {
    let mut cluster = Cluster::started(3, steady).await;
    fill(&cluster, 100).await;
    cluster.propose("before").await;
    cluster.all_end_with("before").await;
    let old = &cluster.members[&cluster.leader().await].store;
    let new = old.transfer_leadership(None).await.unwrap();
    cluster.propose("after").await;
    cluster.all_end_with("after").await;
    for member in (1..=3).filter(|id| *id != new) {
        let received = report(&cluster, new, member).received_bytes;
        assert!(received < 100_000, "member {member}: {received}");
    }
    cluster.stop_all().await;
}
