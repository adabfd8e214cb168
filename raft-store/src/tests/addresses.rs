//! A member is identified by its ID and disk, so it may return at another address.

use std::collections::BTreeMap;

use crate::testing::{Cluster, free_address};
use crate::{MemberId, Options, Status};

/// Waits until each member's log has these addresses.
async fn log_has(cluster: &Cluster, addresses: &BTreeMap<MemberId, String>) {
    for member in cluster.members.values() {
        let node = member.store.node();
        let logged = |_: &Status| {
            let membership = node.metrics().membership_config;
            let logged = membership
                .nodes()
                .map(|(id, node)| (*id, node.addr.clone()));
            logged.collect::<BTreeMap<_, _>>() == *addresses
        };
        member.wait("the new addresses in the log", logged).await;
    }
}

/// One member's new address is another member's old address.
#[tokio::test(flavor = "multi_thread")]
async fn members_that_all_moved_find_each_other_through_the_quorum_flag() {
    let mut cluster = Cluster::started(3, |_| ()).await;
    cluster.propose("a").await;
    cluster.all_have(&["a".to_owned()]).await;
    cluster.stop_all().await;
    let old = cluster.addresses.clone();
    let new = [old[&2].clone(), old[&3].clone(), free_address().await];
    cluster.addresses = (1..).zip(new).collect();
    for id in 1..=3 {
        cluster.start(id).await;
    }
    cluster.propose("b").await;
    cluster.all_have(&["a", "b"].map(str::to_owned)).await;
    log_has(&cluster, &cluster.addresses.clone()).await;
    let is_current = |status: &Status| {
        (status.leader.as_ref()).is_some_and(|it| it.address == cluster.addresses[&it.member_id])
    };
    for member in cluster.members.values() {
        member.wait("the leader's new address", is_current).await;
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn moved_member_announces_its_new_address() {
    let mut cluster = Cluster::started(3, |_| ()).await;
    cluster.propose("a").await;
    cluster.all_have(&["a".to_owned()]).await;
    let told_at_first = cluster.addresses.clone();
    let moved = cluster.leader().await;
    cluster.stop(moved).await;
    cluster.addresses.insert(moved, free_address().await);
    cluster.start(moved).await;
    cluster.propose("b").await;
    cluster.all_have(&["a", "b"].map(str::to_owned)).await;
    let now = cluster.addresses.clone();
    log_has(&cluster, &now).await;

    // The others restart with their original options, and must prefer the address in the log.
    cluster.stop_all().await;
    for id in 1..=3 {
        let members = match id == moved {
            true => now.clone(),
            false => told_at_first.clone(),
        };
        let options = Options {
            members,
            ..cluster.options(id)
        };
        cluster.start_with(options).await;
    }
    cluster.propose("c").await;
    cluster.all_have(&["a", "b", "c"].map(str::to_owned)).await;
    log_has(&cluster, &now).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn single_member_cluster_can_change_its_address() {
    let mut cluster = Cluster::started(1, |_| ()).await;
    cluster.propose("a").await;
    cluster.stop(1).await;
    cluster.addresses.insert(1, free_address().await);
    cluster.start(1).await;
    cluster.propose("b").await;
    log_has(&cluster, &cluster.addresses.clone()).await;
    cluster.stop_all().await;
}
