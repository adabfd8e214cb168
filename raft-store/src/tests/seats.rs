//! Tests that the leaders carry out joins, replacements and takeovers. The simulator adds faults.

use crate::testing::{Cluster, Member, free_address, until};
use crate::{Enrollment, MemberId, Options, Status};

fn with_spares(options: &mut Options) {
    options.spare_delay_ms = 1_000;
}

/// Enrolls and starts a member with an empty disk at this address.
async fn enroll(cluster: &mut Cluster, id: MemberId, address: String, enrollment: Enrollment) {
    cluster
        .change_members(async |store| store.enroll(id, address.clone(), enrollment).await)
        .await;
    cluster.addresses.insert(id, address);
    cluster.dirs.insert(id, tempfile::tempdir().unwrap());
    cluster.start(id).await;
}

/// Waits until a member knows exactly these voters and these members without a vote.
async fn wait_for(member: &Member, voters: &[MemberId], others: &[MemberId]) {
    let is_settled = |status: &Status| {
        let members = status.members.iter().filter(|it| !it.vote_changes);
        let ids = |votes| {
            members
                .clone()
                .filter(move |it| it.voter == votes)
                .map(|it| it.id)
        };
        status.members.len() == voters.len() + others.len()
            && ids(true).eq(voters.iter().copied())
            && ids(false).eq(others.iter().copied())
    };
    member.wait("the expected voters", is_settled).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn intents_outlast_a_snapshot_a_restart_and_a_move() {
    let mut cluster = Cluster::started(3, with_spares).await;
    enroll(&mut cluster, 4, free_address().await, Enrollment::Spare).await;
    // Only a member that has received the log can move.
    wait_for(&cluster.members[&3], &[1, 2, 3], &[4]).await;
    cluster.stop(3).await;
    wait_for(&cluster.members[&4], &[1, 2, 4], &[3]).await;
    for member in cluster.members.values() {
        wait_for(member, &[1, 2, 4], &[3]).await;
        member.store.take_snapshot().await;
        let has_snapshot = |status: &Status| status.snapshot_index.0 > 0;
        member.wait("a snapshot", has_snapshot).await;
    }
    cluster.stop_all().await;
    cluster.addresses.insert(3, free_address().await);
    for id in 1..=4 {
        cluster.start(id).await;
    }
    wait_for(&cluster.members[&3], &[1, 2, 3], &[4]).await;
    cluster.propose("a").await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn displaced_voter_is_replaced_at_its_own_address() {
    let mut cluster = Cluster::started(3, with_spares).await;
    enroll(&mut cluster, 4, free_address().await, Enrollment::Spare).await;
    cluster.stop(3).await;
    wait_for(&cluster.members[&4], &[1, 2, 4], &[3]).await;
    let address = cluster.addresses.remove(&3).unwrap();
    enroll(&mut cluster, 5, address, Enrollment::Replace(3)).await;
    wait_for(&cluster.members[&5], &[1, 2, 5], &[4]).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_voter_is_replaced() {
    let mut cluster = Cluster::new(1).await;
    cluster.change = with_spares;
    let options = cluster.options(1);
    cluster.start_with(options).await;
    let address = free_address().await;
    enroll(&mut cluster, 2, address, Enrollment::Replace(1)).await;
    wait_for(&cluster.members[&2], &[2], &[]).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn second_replacement_supersedes_one_that_never_started() {
    let mut cluster = Cluster::started(3, with_spares).await;
    cluster.stop(3).await;
    let address = cluster.addresses.remove(&3).unwrap();
    for (id, old) in [(4, 3), (5, 4)] {
        let enrollment = Enrollment::Replace(old);
        cluster
            .change_members(async |store| store.enroll(id, address.clone(), enrollment).await)
            .await;
    }
    enroll(&mut cluster, 6, address, Enrollment::Replace(3)).await;
    wait_for(&cluster.members[&6], &[1, 2, 6], &[]).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn eviction_is_remembered_after_a_snapshot_and_differs_from_a_removal() {
    let mut cluster = Cluster::started(3, with_spares).await;
    enroll(&mut cluster, 4, free_address().await, Enrollment::Spare).await;
    let address = free_address().await;
    cluster
        .change_members(async |store| store.add_learner(5, address.clone()).await)
        .await;
    cluster
        .change_members(async |store| store.remove(5, false).await)
        .await;
    cluster.stop(3).await;
    for member in cluster.members.values() {
        member.store.set_evicts(true);
    }
    for member in cluster.members.values() {
        wait_for(member, &[1, 2, 4], &[]).await;
        until("the eviction", || member.store.was_evicted(3)).await;
        member.store.take_snapshot().await;
        let has_snapshot = |status: &Status| status.snapshot_index.0 > 0;
        member.wait("a snapshot", has_snapshot).await;
    }
    cluster.stop(1).await;
    cluster.start(1).await;
    let store = cluster.members[&1].store.clone();
    until("the eviction", || store.was_evicted(3)).await;
    assert!(!store.was_evicted(5));
    drop(store);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn offer_reaches_a_later_spare_and_the_vote_returns_after_all_have_stopped() {
    let mut cluster = Cluster::started(3, |_| ()).await;
    for member in cluster.members.values() {
        member.store.set_takes_offers(true);
    }
    let leader = cluster.leader().await;
    let old = if leader == 3 { 2 } else { 3 };
    let other = 6 - leader - old;
    cluster.members[&old].store.offer_vote().await;
    cluster.stop(old).await;

    enroll(&mut cluster, 4, free_address().await, Enrollment::Spare).await;
    let store = cluster.members[&4].store.clone();
    until("a seat", || store.check_seats().is_ok()).await;
    drop(store);
    let voters = [leader.min(other), leader.max(other), 4];
    wait_for(&cluster.members[&4], &voters, &[old]).await;

    cluster.stop_all().await;
    for id in 1..=4 {
        cluster.start(id).await;
    }
    wait_for(&cluster.members[&4], &[1, 2, 3], &[4]).await;
    cluster.stop_all().await;
}
