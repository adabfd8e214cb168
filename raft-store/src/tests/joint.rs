//! Tests a leader that stops between the two entries of a change of voters.

use std::collections::{BTreeMap, BTreeSet};

use openraft::entry::RaftPayload;

use crate::engine::types::{Membership, Payload};
use crate::testing::{Cluster, Lines, free_address, steady};
use crate::{MemberId, Status, Store};

/// Starts a cluster with this many voters and one caught-up learner.
async fn with_learner(voters: u64) -> (Cluster, MemberId) {
    let mut cluster = Cluster::started(voters, steady).await;
    let learner = voters + 1;
    let address = free_address().await;
    let add = async |store: &Store<Lines>| store.add_learner(learner, address.clone()).await;
    cluster.change_members(add).await;
    cluster.addresses.insert(learner, address.clone());
    cluster.dirs.insert(learner, tempfile::tempdir().unwrap());
    cluster.start(learner).await;
    cluster.propose("a").await;
    cluster.all_have(&["a".to_owned()]).await;
    (cluster, learner)
}

/// Commits only the first entry of a change that promotes every member.
async fn begin_to_promote_all(store: &Store<Lines>) {
    let node = store.node();
    let membership = node.metrics().membership_config.membership().clone();
    let nodes: BTreeMap<_, _> = membership.nodes().map(|(id, n)| (*id, n.clone())).collect();
    let mut sets = membership.get_joint_config().clone();
    sets.push(nodes.keys().copied().collect::<BTreeSet<_>>());
    let joint = Membership::new(sets, nodes).unwrap();
    let written = node.raft.append_membership(joint, Payload::blank(), []);
    written.await.unwrap();
}

fn is_finished(status: &Status, voters: usize) -> bool {
    let members = &status.members;
    members.len() == voters && members.iter().all(|m| m.voter && !m.vote_changes)
}

async fn all_finish(cluster: &Cluster, voters: usize) {
    for member in cluster.members.values() {
        let finished = |status: &Status| is_finished(status, voters);
        member.wait("the end of the change", finished).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn next_leader_finishes_an_interrupted_membership_change() {
    let (mut cluster, learner) = with_learner(3).await;
    let leader = cluster.leader().await;
    let store = cluster.members[&leader].store.clone();
    // Prevent the leader itself from finishing the change.
    let turn = store.node().changing_members.lock().await;
    begin_to_promote_all(&store).await;
    let changing = |status: &Status| {
        status
            .members
            .iter()
            .any(|m| m.id == learner && m.vote_changes)
    };
    cluster.members[&learner].wait("the change", changing).await;
    cluster.stop(leader).await;
    drop(turn);

    all_finish(&cluster, 4).await;
    let promote = async |store: &Store<Lines>| store.promote(learner, false).await;
    cluster.change_members(promote).await;
    cluster.start(leader).await;
    cluster.propose("b").await;
    cluster.all_end_with("b").await;
    all_finish(&cluster, 4).await;
    cluster.stop_all().await;
}

/// Two voters become three. In the joint configuration, the cluster would always need both old
/// voters.
#[tokio::test(flavor = "multi_thread")]
async fn cluster_survives_another_failure_after_an_interrupted_change() {
    let (mut cluster, _) = with_learner(2).await;
    let leader = cluster.leader().await;
    let store = cluster.members[&leader].store.clone();
    let turn = store.node().changing_members.lock().await;
    begin_to_promote_all(&store).await;
    cluster.stop(leader).await;
    drop(turn);
    cluster.start(leader).await;
    all_finish(&cluster, 3).await;

    let next = cluster.leader().await;
    cluster.stop(next).await;
    cluster.propose("b").await;
    cluster.all_end_with("b").await;
    cluster.stop_all().await;
}

/// A change is abandoned when its caller times out.
#[tokio::test(flavor = "multi_thread")]
async fn leader_finishes_an_abandoned_membership_change() {
    let (mut cluster, _) = with_learner(1).await;
    begin_to_promote_all(&cluster.members[&1].store).await;
    all_finish(&cluster, 2).await;
    cluster.stop_all().await;
}
