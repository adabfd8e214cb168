//! Tests members that answer heartbeats but cannot be relied on. The simulator in `chaos/raft-sim`
//! covers hung disks and links that lose large packets.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::TryStreamExt;
use tokio::time::Instant;

use crate::testing::{Cluster, DEADLINE, Member, has_stopped, steady, until};
use crate::{Finding, MemberId, OpenError};

/// Starts three members, and lets the leader compare digests in which `odd` differs.
async fn with_differing(odd: fn(MemberId) -> MemberId) -> (Cluster, MemberId) {
    let cluster = Cluster::started(3, steady).await;
    cluster.propose("a").await;
    cluster.all_end_with("a").await;
    let leader = cluster.leader().await;
    let (odd, store) = (odd(leader), &cluster.members[&leader].store);
    let digest = |id| (id, Bytes::from(if id == odd { "odd" } else { "usual" }));
    let digests: BTreeMap<_, _> = (1..=3).map(digest).collect();
    let findings = store.compare_states(store.status().applied_index, &digests);
    assert_eq!(findings[&odd], Finding::Differs);
    assert!(!store.usable_members().contains(&odd));
    (cluster, odd)
}

async fn stops_permanently(mut cluster: Cluster, odd: MemberId) {
    let status = cluster.members[&odd].wait("its end", has_stopped).await;
    assert!(status.is_failure_permanent, "{status:?}");
    cluster.stop(odd).await;
    cluster.propose("b").await;
    let store = &cluster.members[&cluster.leader().await].store;
    assert!(store.differing_members().keys().eq([&odd]));
    assert_eq!(store.failure_tolerance().unwrap_or(0), 0);

    // The mark is on its own disk, so it needs no other member.
    cluster.stop_all().await;
    let error = Member::start(cluster.options(odd)).await.err().unwrap();
    assert!(matches!(error, OpenError::StateDiffers { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_whose_state_differs_stops_permanently() {
    let (cluster, odd) = with_differing(|leader| leader % 3 + 1).await;
    stops_permanently(cluster, odd).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_whose_state_differs_stops_permanently() {
    let (cluster, odd) = with_differing(|leader| leader).await;
    stops_permanently(cluster, odd).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_has_just_stopped_is_not_relied_on() {
    let mut cluster = Cluster::started(3, steady).await;
    let leader = cluster.leader().await;
    let store = cluster.members[&leader].store.clone();
    let all = BTreeSet::from([1, 2, 3]);
    until("usable members", || store.usable_members() == all).await;
    let (stopped, healthy) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.stop(stopped).await;
    // It has the whole log and has answered recently, so only a new entry shows the difference.
    let error = store.remove(healthy, false).await.unwrap_err().to_string();
    assert!(error.contains("would lose its quorum"), "{error}");
    assert!(error.contains(&format!("member {stopped} ")), "{error}");
    store.remove(stopped, false).await.unwrap();
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_snapshot_is_replaced_before_it_is_saved() {
    let mut cluster = Cluster::started(1, steady).await;
    cluster.propose("a").await;
    let store = cluster.members[&1].store.clone();
    let save = async || {
        let pieces = store.save_snapshot(false, 0, String::new()).await.unwrap();
        let pieces: Vec<Bytes> = pieces.try_collect().await.unwrap();
        // The first piece is the description, and the last one the checksum.
        pieces[1..pieces.len() - 1].to_vec()
    };
    let intact = save().await;
    assert_eq!(store.snapshot_damage(), None);
    for (deletes, cause) in [(true, "is missing"), (false, "checksum")] {
        let snapshots = store.node().storage.snapshots().unwrap();
        let deadline = Instant::now() + DEADLINE;
        // A save may leave a request for a snapshot behind, which replaces the damaged one unread.
        while !(store.snapshot_damage()).is_some_and(|(_, error)| error.contains(cause)) {
            assert!(Instant::now() < deadline, "{:?}", store.snapshot_damage());
            snapshots.damage(deletes);
            assert_eq!(save().await, intact);
        }
    }
    cluster.stop(1).await;
    cluster.start(1).await;
    cluster.all_have(&["a".to_owned()]).await;

    // Damage that is found at startup cannot be repaired, because there is no state in memory.
    let snapshots = cluster.members[&1].store.node().storage.snapshots();
    snapshots.unwrap().damage(false);
    cluster.stop_all().await;
    let error = Member::start(cluster.options(1)).await.err().unwrap();
    assert!(matches!(error, OpenError::Damaged { .. }), "{error}");
}
