//! A member whose disk was rolled back to an older copy is refused and reported.

use tempfile::TempDir;

use crate::disk::db::path_in;
use crate::testing::{Cluster, Member, refusal, until};
use crate::{MemberId, NotReady, OpenError};

/// Stops a member and copies its directory.
async fn copy_of(cluster: &mut Cluster, id: MemberId) -> TempDir {
    cluster.stop(id).await;
    let copy = tempfile::tempdir().unwrap();
    std::fs::create_dir(path_in(copy.path())).unwrap();
    for file in std::fs::read_dir(path_in(cluster.dirs[&id].path())).unwrap() {
        let file = file.unwrap();
        std::fs::copy(file.path(), path_in(copy.path()).join(file.file_name())).unwrap();
    }
    copy
}

/// Copies the directory of a member, lets the member acknowledge more entries, and returns the copy
/// once every member has a record of those entries.
async fn outdated_copy(cluster: &mut Cluster, id: MemberId) -> TempDir {
    cluster.propose("before the copy").await;
    cluster.all_end_with("before the copy").await;
    let copy = copy_of(cluster, id).await;
    cluster.start(id).await;
    cluster.propose("after the copy").await;
    cluster.all_end_with("after the copy").await;
    let applied = cluster.members[&id].store.status().applied_index.0;
    for member in cluster.members.values() {
        let rollback = &member.store.node().integrity.rollback;
        until("the record", || rollback.lacks_entries(id, applied - 1)).await;
    }
    copy
}

#[tokio::test(flavor = "multi_thread")]
async fn rolled_back_member_is_refused_permanently_and_its_current_disk_is_accepted() {
    let mut cluster = Cluster::started(3, |_| ()).await;
    let id = cluster.leader().await % 3 + 1;
    let copy = outdated_copy(&mut cluster, id).await;
    cluster.stop(id).await;
    let mut options = cluster.options(id);
    options.data_dir = copy.path().to_owned();
    let error = refusal(&options).await;
    assert!(matches!(error, OpenError::RolledBack { .. }), "{error}");

    // The mark in the directory suffices when no other member is running.
    cluster.stop_all().await;
    let error = Member::start(options).await.err().unwrap();
    assert!(matches!(error, OpenError::RolledBack { .. }), "{error}");

    for id in 1..=3 {
        cluster.start(id).await;
    }
    cluster.propose("last").await;
    cluster.all_end_with("last").await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rolled_back_member_does_not_form_a_quorum_with_the_last_follower() {
    let mut cluster = Cluster::started(3, |_| ()).await;
    let id = cluster.leader().await;
    let copy = outdated_copy(&mut cluster, id).await;
    let leader = cluster.leader().await;
    let survivor = (1..=3).find(|it| *it != id && *it != leader).unwrap();
    for stopped in (1..=3).filter(|it| *it != survivor) {
        cluster.stop(stopped).await;
    }
    let mut options = cluster.options(id);
    options.data_dir = copy.path().to_owned();
    let error = refusal(&options).await;
    assert!(matches!(error, OpenError::RolledBack { .. }), "{error}");
    let store = &cluster.members[&survivor].store;
    let no_leader = || store.readiness() == Err(NotReady::NoLeader);
    until("the loss of the leader", no_leader).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn running_member_stops_when_a_message_shows_that_it_lost_entries() {
    let mut cluster = Cluster::started(3, |_| ()).await;
    cluster.propose("a").await;
    cluster.all_end_with("a").await;
    let id = cluster.leader().await % 3 + 1;
    // This is the record after a VM was reverted to a snapshot that includes its memory.
    let record = [(id, 1_000_000)].into();
    for (_, other) in cluster.members.iter().filter(|(other, _)| **other != id) {
        let status = other.store.status();
        let rollback = &other.store.node().integrity.rollback;
        rollback.merge(&status.cluster_id, status.epoch, &record, &[].into());
    }
    let failed = |status: &crate::Status| status.failure.is_some();
    let status = cluster.members[&id].wait("the failure", failed).await;
    assert!(status.failure.unwrap().contains("rolled back"));
    cluster.stop(id).await;
    let store = &cluster.members[&cluster.leader().await].store;
    until("no tolerance", || store.failure_tolerance() == Some(0)).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_has_forgotten_only_a_vote_is_refused() {
    let mut cluster = Cluster::started(3, |_| ()).await;
    cluster.propose("a").await;
    cluster.all_end_with("a").await;
    let leader = cluster.leader().await;
    let (id, term) = (leader % 3 + 1, cluster.members[&leader].store.status().term);
    let rollback = &cluster.members[&leader].store.node().integrity.rollback;
    until("the record", || rollback.voted().get(&id) >= Some(&term)).await;
    cluster.stop(id).await;
    // This is the record after an election that the member's disk does not know of.
    for member in cluster.members.values() {
        let rollback = &member.store.node().integrity.rollback;
        rollback.note_vote(id, term + 100);
    }
    let error = refusal(&cluster.options(id)).await;
    assert!(matches!(error, OpenError::VoteRolledBack { .. }), "{error}");
    cluster.stop_all().await;
    let error = Member::start(cluster.options(id)).await.err().unwrap();
    assert!(matches!(error, OpenError::VoteRolledBack { .. }), "{error}");
}

/// Restarts the leader, which starts a new term.
async fn restart_leader(cluster: &mut Cluster) {
    let leader = cluster.leader().await;
    cluster.stop(leader).await;
    cluster.start(leader).await;
}

/// Lets members 1 and 2 commit entries, then restarts members 2 and 3 without those entries.
async fn lose_entries_in_an_outage(in_a_new_term: bool) -> Cluster {
    let mut cluster = Cluster::started(3, |_| ()).await;
    cluster.propose("before").await;
    cluster.all_end_with("before").await;
    let copy = copy_of(&mut cluster, 2).await;
    cluster.stop(3).await;
    cluster.start(2).await;
    if in_a_new_term {
        restart_leader(&mut cluster).await;
    }
    // Each sync also stores the commit index of the entry before.
    for line in ["lost 1", "lost 2", "lost 3", "lost 4"] {
        cluster.propose(line).await;
        cluster.all_end_with(line).await;
    }
    cluster.stop_all().await;
    cluster.dirs.insert(2, copy);
    cluster.start(2).await;
    cluster.start(3).await;
    cluster
}

/// Starts member 1, which must stop and then refuse to start even without the others.
async fn assert_contradicted(mut cluster: Cluster) {
    let failure = match Member::start(cluster.options(1)).await {
        Ok(member) => {
            let status = member.wait("the failure", |it| it.failure.is_some()).await;
            member.stop().await;
            status.failure.unwrap()
        }
        Err(error) => error.to_string(),
    };
    assert!(failure.contains("differs from the committed"), "{failure}");
    cluster.stop_all().await;
    let error = Member::start(cluster.options(1)).await.err().unwrap();
    assert!(matches!(error, OpenError::Contradicted { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn member_stops_when_the_leader_has_a_shorter_log_than_its_committed_one() {
    let mut cluster = lose_entries_in_an_outage(false).await;
    restart_leader(&mut cluster).await;
    cluster.propose("after").await;
    assert_contradicted(cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_stops_when_other_entries_have_the_ids_of_its_committed_ones() {
    // Both histories continue in the term after the last common one, unless an election fails.
    let mut cluster = lose_entries_in_an_outage(true).await;
    for _ in 0..20 {
        cluster.propose("after").await;
    }
    restart_leader(&mut cluster).await;
    cluster.propose("in a later term").await;
    assert_contradicted(cluster).await;
}
