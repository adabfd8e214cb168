//! Tests message loss between three members. An isolated member must not disrupt the cluster, and a
//! leader that gets no responses must step down.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::testing::{Cluster, Fault, Proxy};
use crate::{MemberId, Options};

/// An absence that is several times the longest election timeout.
const AWAY: Duration = Duration::from_millis(4 * 2_500);

/// Starts three members, each behind a proxy.
async fn behind_proxies(change: fn(&mut Options)) -> (Cluster, BTreeMap<MemberId, Proxy>) {
    let mut cluster = Cluster::new(3).await;
    cluster.change = change;
    let mut proxies = BTreeMap::new();
    for (id, address) in &mut cluster.addresses {
        cluster.listen.insert(*id, address.clone());
        let proxy = Proxy::before(address.clone()).await;
        address.clone_from(&proxy.address);
        proxies.insert(*id, proxy);
    }
    for id in 1..=3 {
        cluster.start(id).await;
    }
    (cluster, proxies)
}

#[tokio::test(flavor = "multi_thread")]
async fn member_returning_from_a_partition_causes_no_election() {
    // A busy machine may stall the leader for two seconds, which must not cause an election here.
    let long_timeouts = |options: &mut Options| options.election_timeout_ms = (1_500, 2_500);
    let (mut cluster, proxies) = behind_proxies(long_timeouts).await;
    let mut expected = vec!["before".to_owned()];
    cluster.propose("before").await;
    cluster.all_have(&expected).await;
    let leader = cluster.leader().await;
    let term = cluster.members[&leader].store.status().term;
    let away = leader % 3 + 1;

    // The isolated member can request votes, but receives no requests from the others.
    proxies[&away].set(Fault::Cut);
    let begun = Instant::now();
    while begun.elapsed() < AWAY {
        let line = format!("line {}", expected.len());
        cluster.propose(&line).await;
        expected.push(line);
    }
    assert!(cluster.members[&away].lines().len() < expected.len());
    proxies[&away].set(Fault::None);
    cluster.all_have(&expected).await;

    cluster.members[&away]
        .wait("its leader", |status| status.leader.is_some())
        .await;
    for (id, member) in &cluster.members {
        let status = member.store.status();
        assert_eq!(status.term, term, "member {id}");
        let known = status.leader.map(|leader| leader.member_id);
        assert_eq!(known, Some(leader), "member {id}");
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_without_responses_pauses_heartbeats_and_is_replaced() {
    deaf_leader(false).await;
}

/// The leader keeps resending its entries, which must not prevent the others from holding an
/// election.
#[tokio::test(flavor = "multi_thread")]
async fn leader_without_responses_is_replaced_despite_entries_in_flight() {
    deaf_leader(true).await;
}

async fn deaf_leader(with_entries: bool) {
    // Long timeouts keep a busy machine from looking like a dead leader.
    let long_timeouts = |options: &mut Options| options.election_timeout_ms = (500, 1_000);
    let (mut cluster, proxies) = behind_proxies(long_timeouts).await;
    cluster.propose("before").await;
    let old = cluster.leader().await;
    let term = cluster.members[&old].store.status().term;
    let cluster_id = cluster.members[&old].store.cluster_id().unwrap();
    // Its heartbeats still arrive, so the followers would follow it forever.
    for (id, proxy) in &proxies {
        if *id != old {
            let cluster_id = cluster_id.clone();
            proxy.set(Fault::Unanswered {
                from: old,
                cluster_id,
            });
        }
    }
    if with_entries {
        let command = bytes::Bytes::from_static(b"in doubt");
        let store = &cluster.members[&old].store;
        // The outcome does not matter; the proposal only has to be in flight.
        let moment = Duration::from_millis(500);
        let proposed = tokio::time::timeout(moment, store.propose(command)).await;
        assert!(
            !matches!(proposed, Ok(Ok(_))),
            "no follower acknowledged it"
        );
    }
    let lost = |status: &crate::Status| !status.has_quorum_lease;
    cluster.members[&old]
        .wait("the loss of its lease", lost)
        .await;
    let next = cluster.leader().await;
    assert_ne!(next, old);
    assert!(cluster.members[&next].store.status().term > term);
    for proxy in proxies.values() {
        proxy.set(Fault::None);
    }
    cluster.propose("after").await;
    let lines = cluster.all_end_with("after").await;
    assert_eq!(lines.first().map(String::as_str), Some("before"));
    cluster.stop_all().await;
}
