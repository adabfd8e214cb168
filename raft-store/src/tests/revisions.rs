//! Members of different versions agree on their common log revision, or refuse to run together.

use std::time::Duration;

use super::damage::remember;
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

async fn all_have_joined(cluster: &Cluster) {
    let ids = cluster.members.keys();
    let knows_all = |member: &Member| ids.clone().all(|id| member.store.has_joined(*id));
    until("all have joined", || {
        cluster.members.values().all(knows_all)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn revision_rises_only_when_no_member_is_old_pinned_or_down() {
    let mut cluster = Cluster::started(3, |options| options.revision = 8).await;
    all_have_joined(&cluster).await;
    all_agree_on(&cluster, 8).await;
    for (id, revision, pin) in [(1, 9, Some(8)), (2, 9, None), (3, 9, None), (1, 8, None)] {
        restart(&mut cluster, id, revision, pin).await;
        assert_eq!(after_an_attempt(&cluster).await, 8);
    }
    cluster.stop(3).await;
    restart(&mut cluster, 1, 9, None).await;
    assert_eq!(after_an_attempt(&cluster).await, 8);

    start(&mut cluster, 3, 9).await;
    all_agree_on(&cluster, 9).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn committed_revision_refuses_an_older_binary_and_outlasts_a_pin() {
    let mut cluster = Cluster::started(1, |options| options.revision = 10).await;
    all_agree_on(&cluster, 10).await;
    // Releases up to 0.6.0 check only this.
    assert_eq!(cluster.members[&1].store.node().identity.value().format, 2);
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

/// Starts three members of an old release, which has revision 9.
async fn old_cluster() -> Cluster {
    let cluster = Cluster::started(3, |options| options.revision = 9).await;
    all_have_joined(&cluster).await;
    all_agree_on(&cluster, 9).await;
    cluster
}

/// Returns the options of a release whose floor is revision 11.
fn with_floor(cluster: &Cluster, id: MemberId) -> Options {
    Options {
        revision: 11,
        oldest_revision: 11,
        ..cluster.options(id)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_member_exits_beside_an_old_and_a_pinned_one_and_changes_nothing() {
    let mut cluster = old_cluster().await;
    restart(&mut cluster, 3, 11, Some(9)).await;
    cluster.propose("before").await;
    cluster.stop(1).await;
    let dir = cluster.options(1).data_dir;
    let before = remember(&dir).unwrap();

    let error = Member::start(with_floor(&cluster, 1)).await.err().unwrap();
    assert!(matches!(error, OpenError::BelowFloor { .. }), "{error}");
    // It must start again by itself once the others are upgraded.
    assert!(!error.is_permanent());
    for remedy in ["remove --pin-revision", "stop all masters"] {
        assert!(error.to_string().contains(remedy), "{error}");
    }
    assert_eq!(remember(&dir).unwrap(), before);

    cluster.propose("after").await;
    cluster.start(1).await;
    let has_caught_up = || cluster.members[&1].lines().contains(&"after".to_owned());
    until("the old release catches up", has_caught_up).await;
    all_agree_on(&cluster, 9).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_member_that_started_first_exits_when_an_old_one_returns() {
    let mut cluster = old_cluster().await;
    cluster.stop_all().await;
    cluster.start_with(with_floor(&cluster, 1)).await;
    cluster.start(2).await;
    let stopped = cluster.members[&1].wait("its exit", |it| it.failure.is_some());
    let failure = stopped.await.failure.unwrap();
    assert!(failure.contains("member 2 is older"), "{failure}");

    cluster.stop(1).await;
    cluster.start(1).await;
    cluster.propose("after").await;
    all_agree_on(&cluster, 9).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_commits_the_floor_without_waiting_for_a_missing_member() {
    let mut cluster = old_cluster().await;
    cluster.stop_all().await;
    for id in [1, 2] {
        cluster.start_with(with_floor(&cluster, id)).await;
    }
    let is_ready = |member: &&Member| member.store.leadership().borrow().own().is_some();
    until("a leader", || {
        cluster.members.values().any(|it| is_ready(&it))
    })
    .await;
    let mut leaders = cluster.members.values().filter(is_ready);
    assert!(leaders.all(|it| it.store.common_revision() == 11));

    // A pin that returns afterwards keeps no member from starting.
    all_agree_on(&cluster, 11).await;
    let pinned = Options {
        revision: 11,
        pinned_revision: Some(9),
        ..cluster.options(3)
    };
    cluster.start_with(pinned).await;
    cluster.stop(1).await;
    cluster.start_with(with_floor(&cluster, 1)).await;
    all_agree_on(&cluster, 11).await;
    cluster.stop_all().await;
}
