//! Tests a three-member cluster: replication, failover, restarts, snapshots, transfers and leases.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::FutureExt;

use crate::testing::{Cluster, DEADLINE, Lines, Member, steady};
use crate::{Leader, MemberError, Options, ProposeError, Role, Store, TransferError};

fn numbered(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("line {number}")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_leader_is_replaced_and_nothing_is_lost() {
    let mut cluster = Cluster::started(3, |_| ()).await;
    let mut expected = numbered(20);
    for line in &expected {
        cluster.propose(line).await;
    }
    cluster.all_have(&expected).await;
    let old = cluster.leader().await;
    let term = cluster.members[&old].store.status().term;
    cluster.stop(old).await;

    cluster.propose("after").await;
    expected.push("after".to_owned());
    let new = cluster.leader().await;
    assert!(cluster.members[&new].store.status().term > term);
    cluster.start(old).await;
    cluster.all_have(&expected).await;
    let ids: Vec<_> = cluster
        .members
        .values()
        .map(|member| member.store.cluster_id().unwrap())
        .collect();
    assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    cluster.stop_all().await;

    for id in [3, 1, 2] {
        cluster.start(id).await;
    }
    cluster.propose("again").await;
    expected.push("again".to_owned());
    cluster.all_have(&expected).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_leader_is_replaced_as_soon_as_its_lease_expires() {
    // With these settings, an election that relied on timeouts would take the lease plus at least 3
    // s.
    let slow = |options: &mut Options| options.election_timeout_ms = (3_000, 3_100);
    let mut cluster = Cluster::started(3, slow).await;
    cluster.propose("a").await;
    cluster.all_have(&["a".to_owned()]).await;
    let old = cluster.leader().await;
    let start = std::time::Instant::now();
    cluster.stop(old).await;
    cluster.leader().await;
    let took = start.elapsed();
    assert!(took.as_millis() < 6_000, "{took:?}");
    cluster.propose("b").await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_crashes_cause_no_loss_or_divergence() {
    let small = |options: &mut Options| {
        options.snapshot_every_entries = 30;
        options.keep_entries_after_snapshot = 3;
    };
    let mut cluster = Cluster::started(3, small).await;
    let mut acknowledged = Vec::new();
    for round in 0..6 {
        let leader = cluster.leader().await;
        // Stop the leader in two of every three rounds, and a follower in the third.
        let victim = if round % 3 == 2 {
            leader % 3 + 1
        } else {
            leader
        };
        for number in 0..30 {
            if number == 10 {
                cluster.stop(victim).await;
            }
            let line = format!("{round}-{number}");
            cluster.propose(&line).await;
            acknowledged.push(line);
        }
        cluster.start(victim).await;
    }
    cluster.propose("end").await;
    // A proposal with an unknown outcome was retried, so some lines may be duplicated.
    let lines = cluster.all_end_with("end").await;
    let mut rest = lines.iter();
    let lost: Vec<_> = acknowledged
        .iter()
        .filter(|line| !rest.any(|l| l == *line))
        .collect();
    assert!(lost.is_empty(), "lost or out of order: {lost:?}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_reports_the_leader() {
    let mut cluster = Cluster::started(3, steady).await;
    cluster.propose("a").await;
    let leader = cluster.leader().await;
    let address = cluster.addresses[&leader].clone();
    for (id, member) in &cluster.members {
        if *id == leader {
            continue;
        }
        member
            .wait("the leader's name", |status| status.leader.is_some())
            .await;
        let error = member
            .store
            .propose(Bytes::from_static(b"b"))
            .await
            .unwrap_err();
        assert_eq!(
            error,
            ProposeError::NotLeader {
                leader: Some(Leader {
                    member_id: leader,
                    address: address.clone(),
                })
            }
        );
        assert!(!member.store.has_quorum_lease());
        let error = member.store.transfer_leadership(None).await.unwrap_err();
        assert!(matches!(error, TransferError::NotLeader { .. }), "{error}");
    }
    let status = cluster.members[&leader].store.status();
    assert_eq!(status.members.len(), 3);
    assert!(
        status
            .members
            .iter()
            .all(|member| member.voter && member.lag_entries.is_some())
    );
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_lags_behind_the_log_gets_a_snapshot() {
    let small = |options: &mut Options| {
        options.snapshot_every_entries = 200;
        options.keep_entries_after_snapshot = 10;
    };
    let mut cluster = Cluster::started(3, small).await;
    cluster.propose("first").await;
    let leader = cluster.leader().await;
    let away = cluster
        .members
        .keys()
        .copied()
        .find(|id| *id != leader)
        .unwrap();
    cluster.stop(away).await;
    let mut expected = vec!["first".to_owned()];
    for number in 0..1000 {
        // The lines are long enough that the snapshot needs several messages.
        let line = format!("{number} {}", "x".repeat(1000));
        cluster.propose(&line).await;
        expected.push(line);
    }
    let leader = cluster.leader().await;
    let snapshot_is_far = |status: &crate::Status| status.snapshot_index.0 > 600;
    cluster.members[&leader]
        .wait("a snapshot", snapshot_is_far)
        .await;
    cluster.start(away).await;
    cluster.all_have(&expected).await;
    let back = &cluster.members[&away];
    back.wait("its own snapshot", |status| status.snapshot_index.0 > 600)
        .await;
    cluster.stop(away).await;
    cluster.start(away).await;
    cluster.all_have(&expected).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_transferred_on_request() {
    let mut cluster = Cluster::started(3, steady).await;
    cluster.propose("a").await;
    let old = cluster.leader().await;
    let target = cluster
        .members
        .keys()
        .copied()
        .find(|id| *id != old)
        .unwrap();
    let refused = cluster.members[&old]
        .store
        .transfer_leadership(Some(9))
        .await;
    assert!(
        matches!(refused, Err(TransferError::BadTarget { to: 9, .. })),
        "{refused:?}"
    );
    let new = cluster.members[&old]
        .store
        .transfer_leadership(Some(target))
        .await
        .unwrap();
    assert_eq!(new, target);
    assert!(!cluster.members[&old].store.has_quorum_lease());
    cluster.members[&new]
        .wait("leadership", |status| status.is_ready_to_lead)
        .await;
    let command = Bytes::from_static(b"b");
    cluster.members[&new].store.propose(command).await.unwrap();
    let third = cluster.members[&new]
        .store
        .transfer_leadership(None)
        .await
        .unwrap();
    assert_ne!(third, new);
    cluster.propose("c").await;
    cluster
        .all_have(&["a".to_owned(), "b".to_owned(), "c".to_owned()])
        .await;
    cluster.stop_all().await;
}

/// Regression test: a follower had just started, so the next leader had no quorum until the earlier
/// leases expired.
#[tokio::test(flavor = "multi_thread")]
async fn stopping_leader_waits_until_the_others_have_a_quorum() {
    let lease = Duration::from_millis(2_500);
    let long_timeouts = |options: &mut Options| options.election_timeout_ms = (1_500, 2_500);
    let mut cluster = Cluster::started(3, long_timeouts).await;
    cluster.propose("a").await;
    cluster.all_have(&["a".to_owned()]).await;
    let old = cluster.leader().await;
    let follower = old % 3 + 1;
    cluster.stop(follower).await;
    let begun = Instant::now();
    cluster.start(follower).await;
    cluster.members[&old].store.retire().await.unwrap();
    assert!(begun.elapsed() >= lease, "it takes no part yet");
    cluster.stop(old).await;
    cluster.propose("b").await;
    cluster.all_end_with("b").await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_followers_loses_its_lease() {
    let mut cluster = Cluster::started(3, |_| ()).await;
    cluster.propose("a").await;
    let leader = cluster.leader().await;
    for id in [1, 2, 3] {
        if id != leader {
            cluster.stop(id).await;
        }
    }
    let member = &cluster.members[&leader];
    member
        .wait("the loss of the lease", |status| !status.has_quorum_lease)
        .await;
    assert!(!member.store.has_quorum_lease());
    let error = member
        .store
        .propose(Bytes::from_static(b"b"))
        .await
        .unwrap_err();
    assert!(matches!(error, ProposeError::NotLeader { .. }), "{error}");
    let error = member.store.ensure_linearizable().await.unwrap_err();
    assert!(matches!(error, ProposeError::NotLeader { .. }), "{error}");
    for id in [1, 2, 3] {
        if id != leader {
            cluster.start(id).await;
        }
    }
    cluster.propose("c").await;
    cluster.all_have(&["a".to_owned(), "c".to_owned()]).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn command_of_the_maximum_size_causes_no_election() {
    // On a busy machine, this much data takes longer than the usual lease.
    let slow = |options: &mut Options| {
        steady(options);
        options.propose_timeout_ms = 30_000;
        // The test's state machine cannot split a line that is too large for a snapshot chunk.
        options.snapshot_every_bytes = 1 << 30;
    };
    let mut cluster = Cluster::started(3, slow).await;
    cluster.propose("a").await;
    let leader = cluster.leader().await;
    let store = cluster.members[&leader].store.clone();
    let term = store.status().term;
    let large = Bytes::from(vec![b'x'; 64 << 20]);
    store.propose(large).await.unwrap();
    cluster.propose("b").await;
    cluster.all_end_with("b").await;
    assert_eq!(store.status().term, term);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn newly_elected_leader_can_transfer_leadership() {
    let mut cluster = Cluster::started(3, steady).await;
    let old = cluster.leader().await;
    cluster.stop(old).await;
    let hand_over = async |member: &Member| {
        member.wait("its election", |it| it.is_leader()).await;
        member.store.transfer_leadership(None).await
    };
    let members = cluster.members.values();
    let all = members.map(|member| Box::pin(hand_over(member)));
    let (handed_over, ..) = futures::future::select_all(all).await;
    assert_ne!(handed_over.unwrap(), old);
    cluster.stop_all().await;
}

/// Regression test: the caller abandoned a transfer, and the member never trusted its lease again.
#[tokio::test(flavor = "multi_thread")]
async fn member_can_lead_again_after_an_abandoned_transfer() {
    let mut cluster = Cluster::started(3, |_| ()).await;
    let first = cluster.leader().await;
    let store = cluster.members[&first].store.clone();
    let asked = Box::pin(store.transfer_leadership(None)).now_or_never();
    assert!(asked.is_none(), "it takes longer than a moment");
    cluster.propose("a").await;
    // On a busy machine, a third member may win instead.
    let led_again = tokio::time::timeout(DEADLINE, async {
        loop {
            let now = cluster.leader().await;
            if now == first {
                return;
            }
            let store = &cluster.members[&now].store;
            let _other = store.transfer_leadership(Some(first)).await;
        }
    });
    led_again.await.unwrap();
    cluster.stop_all().await;
}

/// Regression test: two members crashed, restarted within 40 ms, and elected a new leader while the
/// old one still served reads.
#[tokio::test(flavor = "multi_thread")]
async fn restarted_members_hold_no_election_while_a_lease_may_be_valid() {
    let mut cluster =
        Cluster::started(3, |options| options.election_timeout_ms = (500, 1_500)).await;
    cluster.propose("a").await;
    cluster.stop_all().await;
    let begun = Instant::now();
    cluster.start(1).await;
    cluster.start(2).await;
    cluster.leader().await;
    assert!(begun.elapsed() >= Duration::from_millis(1_500));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_is_added_promoted_and_removed() {
    let mut cluster = Cluster::started(1, steady).await;
    cluster.propose("a").await;
    cluster
        .addresses
        .insert(2, crate::testing::free_address().await);
    cluster.dirs.insert(2, tempfile::tempdir().unwrap());
    cluster.start(2).await;
    let leader = cluster.members[&1].store.clone();
    leader
        .add_learner(2, cluster.addresses[&2].clone())
        .await
        .unwrap();
    cluster.all_have(&["a".to_owned()]).await;
    let joined = cluster.members[&2]
        .wait("its place", |status| !status.members.is_empty())
        .await;
    assert_eq!(joined.role, Role::Learner);
    let promote = async |store: &Store<Lines>| store.promote(2, false).await;
    cluster.change_members(promote).await;
    cluster.members[&2]
        .wait("its vote", |status| status.role == Role::Follower)
        .await;
    cluster.propose("b").await;
    cluster.all_have(&["a".to_owned(), "b".to_owned()]).await;

    cluster.stop(2).await;
    cluster.start(2).await;
    cluster.propose("c").await;
    leader.remove(2, false).await.unwrap();
    let error = leader
        .add_learner(2, cluster.addresses[&2].clone())
        .await
        .unwrap_err();
    assert!(
        matches!(error, MemberError::Refused { member_id: 2, .. }),
        "{error}"
    );
    cluster.stop(2).await;
    let waited = tokio::time::timeout(DEADLINE, cluster.propose("alone"));
    waited.await.unwrap();
    cluster.stop_all().await;
}

/// Regression test: a member that had not joined yet reported that the member to remove did not
/// exist, which the operator took as success.
#[tokio::test(flavor = "multi_thread")]
async fn only_the_leader_changes_the_membership() {
    let mut cluster = Cluster::started(3, steady).await;
    cluster.propose("a").await;
    cluster.all_have(&["a".to_owned()]).await;
    let leader = cluster.leader().await;
    let follower = &cluster.members[&(leader % 3 + 1)];
    let known = |status: &crate::Status| status.leader.is_some();
    follower.wait("the leader's name", known).await;
    let store = &follower.store;
    let unknown = 77;
    let answers = [
        store.remove(unknown, false).await,
        store.promote(unknown, false).await,
        store
            .add_learner(unknown, cluster.addresses[&leader].clone())
            .await,
    ];
    let address = cluster.addresses[&leader].clone();
    let leader = Some(Leader {
        member_id: leader,
        address,
    });
    for answer in answers {
        let Err(MemberError::NotLeader { leader: reported }) = answer else {
            panic!("{answer:?}");
        };
        assert_eq!(reported, leader);
    }
    let fresh = Cluster::new(3).await;
    let alone = Member::start(fresh.options(1)).await.unwrap();
    let answer = alone.store.remove(2, false).await;
    assert!(
        matches!(answer, Err(MemberError::NotLeader { leader: None })),
        "{answer:?}"
    );
    alone.stop().await;
    cluster.stop_all().await;
}

/// Regression test: promoting a member that had never responded left the cluster without the quorum
/// that it needed to admit that member.
#[tokio::test(flavor = "multi_thread")]
async fn member_that_never_responded_is_not_promoted() {
    let mut cluster = Cluster::started(1, steady).await;
    cluster.propose("a").await;
    let leader = cluster.members[&1].store.clone();
    let address = crate::testing::free_address().await;
    leader.add_learner(2, address.clone()).await.unwrap();
    let error = leader.promote(2, false).await.unwrap_err();
    assert!(
        matches!(error, MemberError::Refused { member_id: 2, .. }),
        "{error}"
    );
    cluster.propose("b").await;

    cluster.addresses.insert(2, address);
    cluster.dirs.insert(2, tempfile::tempdir().unwrap());
    cluster.start(2).await;
    cluster.all_have(&["a".to_owned(), "b".to_owned()]).await;
    cluster.members[&2]
        .wait("its place", |status| !status.members.is_empty())
        .await;
    let promote = async |store: &Store<Lines>| store.promote(2, false).await;
    cluster.change_members(promote).await;
    cluster.propose("c").await;
    cluster.all_end_with("c").await;
    cluster.stop_all().await;
}
