//! Tests how clusters form, and which members are rejected.

use crate::engine::types::Command;
use crate::node::writes::Author;
use crate::testing::{Cluster, DEADLINE, Member, has_stopped, refusal};
use crate::{OpenError, Options};

#[tokio::test(flavor = "multi_thread")]
async fn two_of_three_form_a_cluster_and_the_late_one_joins() {
    for order in [[1, 2, 3], [3, 2, 1], [2, 3, 1]] {
        let mut cluster = Cluster::new(3).await;
        cluster.start(order[0]).await;
        assert_eq!(cluster.members[&order[0]].store.cluster_id(), None);
        cluster.start(order[1]).await;
        cluster.propose("a").await;
        cluster.start(order[2]).await;
        cluster.all_have(&["a".to_owned()]).await;
        let late = &cluster.members[&order[2]];
        let status = late
            .wait("the cluster's id", |status| !status.cluster_id.is_empty())
            .await;
        let first = cluster.members[&order[0]].store.cluster_id();
        assert_eq!(Some(status.cluster_id), first);
        cluster.stop_all().await;
    }
}

/// Regression test: a leader that binds a member to its disk may die before it responds. The member
/// waited for a leader to admit it, but no leader could be elected without its vote.
#[tokio::test(flavor = "multi_thread")]
async fn bound_member_joins_without_a_leader() {
    let mut cluster = Cluster::new(3).await;
    cluster.start(3).await;
    let disk_id = cluster.members[&3].store.node().identity.disk_id();
    cluster.stop(3).await;
    cluster.start(1).await;
    cluster.start(2).await;
    let bound = Command::Bound {
        member_id: 3,
        disk_id,
    };
    let written = tokio::time::timeout(DEADLINE, async {
        loop {
            let leader = cluster.leader().await;
            let node = cluster.members[&leader].store.node();
            // The leader may have lost its leadership or its lease by now.
            if Box::pin(node.write(Author::Store, bound.clone()))
                .await
                .is_ok()
            {
                return leader;
            }
        }
    });
    let leader = written.await.unwrap();
    cluster.propose("a").await;
    cluster.all_have(&["a".to_owned()]).await;
    cluster.stop(leader).await;
    cluster.start(3).await;
    cluster.propose("b").await;
    cluster.all_end_with("b").await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wiped_member_is_rejected_without_affecting_the_cluster() {
    let mut cluster = Cluster::started(3, |_| ()).await;
    cluster.propose("a").await;
    cluster.all_have(&["a".to_owned()]).await;
    let leader = cluster.leader().await;
    let victim = cluster
        .members
        .keys()
        .copied()
        .find(|id| *id != leader)
        .unwrap();
    // Knowing the cluster ID implies that the member is bound.
    let id_known = |status: &crate::Status| !status.cluster_id.is_empty();
    cluster.members[&victim].wait("the id", id_known).await;
    wait_until_bound(&cluster, victim).await;
    cluster.stop(victim).await;
    cluster.dirs.insert(victim, tempfile::tempdir().unwrap());
    let error = refusal(&cluster.options(victim)).await;
    assert!(matches!(error, OpenError::WipedMember { .. }), "{error}");
    cluster.propose("b").await;
    cluster.stop_all().await;

    // No peer is running that could reject it, so it waits and is rejected when they return.
    let wiped = Member::start(cluster.options(victim)).await.unwrap();
    let others: Vec<u64> = (1..=3).filter(|id| *id != victim).collect();
    cluster.start(others[0]).await;
    cluster.start(others[1]).await;
    let status = wiped.wait("the refusal", has_stopped).await;
    assert!(status.failure.unwrap().contains("new id"));
    wiped.stop().await;
    cluster.propose("c").await;
    cluster
        .all_have(&["a".to_owned(), "b".to_owned(), "c".to_owned()])
        .await;
    cluster.stop_all().await;
}

async fn wait_until_bound(cluster: &Cluster, id: u64) {
    let leader = cluster.leader().await;
    let mut known = cluster.members[&leader].store.watch_cluster();
    let bound = known.wait_for(|cluster| cluster.disks.contains_key(&id));
    tokio::time::timeout(DEADLINE, bound)
        .await
        .unwrap()
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_directory_of_another_cluster_is_refused() {
    let mut one = Cluster::started(1, |_| ()).await;
    one.propose("a").await;
    let mut other = Cluster::started(3, |_| ()).await;
    other.propose("b").await;
    other.all_have(&["b".to_owned()]).await;
    one.stop(1).await;
    other.stop(1).await;
    let strayed = Options {
        data_dir: one.dirs[&1].path().to_owned(),
        ..other.options(1)
    };
    let error = refusal(&strayed).await;
    assert!(matches!(error, OpenError::OtherCluster { .. }), "{error}");
    other.start(1).await;
    other.propose("c").await;
    other.all_have(&["b".to_owned(), "c".to_owned()]).await;
    other.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_that_disagree_about_the_quorum_form_no_cluster() {
    let cluster = Cluster::new(3).await;
    let first = Member::start(cluster.options(1)).await.unwrap();
    let mut differs = cluster.options(2);
    differs.members.remove(&3);
    let second = Member::start(differs).await.unwrap();
    // The member configured with two members needs both. The one configured with three needs any
    // two.
    let formed = futures::future::select(
        Box::pin(first.wait("never", |status| !status.cluster_id.is_empty())),
        Box::pin(second.wait("never", |status| !status.cluster_id.is_empty())),
    );
    let limit = std::time::Duration::from_secs(2);
    assert!(tokio::time::timeout(limit, formed).await.is_err());
    first.stop().await;
    second.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_leader_can_die_once_it_has_waited_for_late_members() {
    let mut cluster = Cluster::new(3).await;
    cluster.start(1).await;
    cluster.start(2).await;
    cluster.propose("a").await;
    let leader = cluster.leader().await;
    cluster.start(3).await;
    crate::membership::formation::wait_for_late_members(cluster.members[&leader].store.node())
        .await;
    assert!(cluster.members[&3].store.node().identity.is_admitted());
    cluster.stop(leader).await;
    cluster.propose("b").await;
    cluster.all_end_with("b").await;
    cluster.stop_all().await;
}
