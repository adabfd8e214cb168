//! Members of different versions agree on their common log revision.

use std::time::Duration;

use crate::peers::upgrade;
use crate::testing::{Cluster, DEADLINE, Member, free_address, until};
use crate::{MemberError, MemberId, OpenError, Options};

async fn all_agree_on(cluster: &Cluster, revision: u32) {
    for (id, member) in &cluster.members {
        let deadline = tokio::time::Instant::now() + DEADLINE;
        while member.store.common_revision() != revision {
            let found = member.store.common_revision();
            let now = tokio::time::Instant::now();
            assert!(now < deadline, "member {id} has {found}, not {revision}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

async fn start(cluster: &mut Cluster, id: MemberId, revision: u32) {
    let options = Options {
        revision,
        ..cluster.options(id)
    };
    cluster.start_with(options).await;
}

async fn restart(cluster: &mut Cluster, id: MemberId, revision: u32, pin: Option<u32>) {
    cluster.stop(id).await;
    let options = Options {
        revision,
        pinned_revision: pin,
        ..cluster.options(id)
    };
    cluster.start_with(options).await;
}

/// Lets the leader try to raise the revision, and returns the result.
async fn after_an_attempt(cluster: &Cluster) -> u32 {
    let store = &cluster.members[&cluster.leader().await].store;
    let attempt = upgrade::raise(store.node(), store.status().term, false);
    Box::pin(attempt).await.unwrap();
    store.common_revision()
}

fn formats(cluster: &Cluster) -> Vec<u32> {
    let format = |member: &Member| member.store.node().identity.value().format;
    cluster.members.values().map(format).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn revision_rises_only_when_no_member_is_old_pinned_or_down() {
    let mut cluster = Cluster::started(3, |options| options.revision = 8).await;
    let knows_all = |member: &Member| (1..=3).all(|id| member.store.has_joined(id));
    until("all have joined", || {
        cluster.members.values().all(knows_all)
    })
    .await;
    for (id, revision, pin) in [(1, 9, Some(8)), (2, 9, None), (3, 9, None), (1, 8, None)] {
        restart(&mut cluster, id, revision, pin).await;
        assert_eq!(after_an_attempt(&cluster).await, 8);
    }
    cluster.stop(3).await;
    restart(&mut cluster, 1, 9, None).await;
    assert_eq!(after_an_attempt(&cluster).await, 8);
    assert_eq!(formats(&cluster), [1, 1]);

    start(&mut cluster, 3, 9).await;
    all_agree_on(&cluster, 9).await;
    assert_eq!(formats(&cluster), [2, 2, 2]);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn committed_revision_refuses_an_older_binary_and_outlasts_a_pin() {
    let mut cluster = Cluster::started(1, |options| options.revision = 10).await;
    all_agree_on(&cluster, 10).await;
    cluster.stop(1).await;
    let older = Options {
        revision: 9,
        ..cluster.options(1)
    };
    let error = Member::start(older).await.err().unwrap();
    assert!(
        matches!(error, OpenError::NewerRevision { found: 10, .. }),
        "{error}"
    );
    cluster.start(1).await;
    restart(&mut cluster, 1, 10, Some(9)).await;
    all_agree_on(&cluster, 10).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn older_member_gets_no_vote_and_does_not_lower_the_revision() {
    let mut cluster = Cluster::started(1, |options| options.revision = 9).await;
    all_agree_on(&cluster, 9).await;
    let address = free_address().await;
    cluster.addresses.insert(2, address.clone());
    cluster.dirs.insert(2, tempfile::tempdir().unwrap());
    cluster
        .change_members(async |store| store.add_learner(2, address.clone()).await)
        .await;
    start(&mut cluster, 2, 8).await;
    let store = cluster.members[&1].store.clone();
    let too_old = Err(MemberError::TooOld {
        member_id: 2,
        supported: 8,
        needed: 9,
    });
    let refused = async {
        while store.promote(2, true).await != too_old
            || upgrade::check_newcomer(store.node(), 2, &address).await != too_old
        {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(DEADLINE, Box::pin(refused))
        .await
        .unwrap();
    assert_eq!(store.common_revision(), 9);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn common_revision_is_that_of_the_oldest_member() {
    let mut cluster = Cluster::new(3).await;
    for (id, revision) in [(1, 2), (2, 0), (3, 2)] {
        start(&mut cluster, id, revision).await;
    }
    cluster.propose("a").await;
    all_agree_on(&cluster, 0).await;

    // The member is upgraded, then downgraded to an intermediate version.
    for revision in [2, 1] {
        cluster.stop(2).await;
        start(&mut cluster, 2, revision).await;
        all_agree_on(&cluster, revision).await;
    }
    cluster.stop_all().await;
}
