//! Tests the leadership that is published to the application.

use std::time::Duration;

use crate::testing::{Cluster, DEADLINE, Lines, steady};
use crate::{Leadership, LeadershipId, MemberId, Store};

async fn wait(store: &Store<Lines>, wanted: impl Fn(&Leadership) -> bool) -> Leadership {
    let mut leadership = store.leadership();
    let waited = tokio::time::timeout(DEADLINE, leadership.wait_for(|now| wanted(now))).await;
    match waited {
        Ok(now) => now.unwrap().clone(),
        Err(_) => panic!("timed out; {:?}", store.status()),
    }
}

/// Waits until a member is ready to lead, and makes it start serving.
async fn serve(cluster: &Cluster) -> (MemberId, u64) {
    let leader = cluster.leader().await;
    let store = &cluster.members[&leader].store;
    let ready = wait(store, |now| now.own().is_some()).await;
    assert!(
        ready.is_preparing() && ready.leader().is_none(),
        "{ready:?}"
    );
    let LeadershipId { term, serial } = ready.own().unwrap();
    store.serve(serial + 1);
    assert_eq!(
        *store.leadership().borrow(),
        ready,
        "that is another leadership"
    );
    store.serve(serial);
    (leader, term)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_is_published_when_the_application_serves() {
    let mut cluster = Cluster::started(3, steady).await;
    let (first, term) = serve(&cluster).await;
    let store = cluster.members[&first].store.clone();
    let now = store.leadership().borrow().clone();
    assert_eq!(now.leading_term(), Some(term));
    assert_eq!(now.leader().unwrap().address, cluster.addresses[&first]);
    for (id, member) in &cluster.members {
        let follows = |now: &Leadership| now.leader().is_some_and(|l| l.member_id == first);
        let now = wait(&member.store, follows).await;
        assert_eq!(matches!(now, Leadership::Following(_)), *id != first);
    }

    store.transfer_leadership(None).await.unwrap();
    wait(&store, |now| now.own().is_none()).await;
    let (second, later) = serve(&cluster).await;
    assert!(second != first && later > term);
    // Nothing is published after `Stopped`, even though this member still receives heartbeats.
    store.resign();
    let followed = &cluster.members[&second].store;
    followed.propose("a".into()).await.unwrap();
    cluster.all_have(&["a".to_owned()]).await;
    assert_eq!(*store.leadership().borrow(), Leadership::Stopped);
    cluster.stop_all().await;
}

/// The leader stays alive and renews its lease, so only the resignation can cause an election.
#[tokio::test(flavor = "multi_thread")]
async fn a_resignation_ends_the_lease_of_its_own_term_only() {
    let mut cluster = Cluster::started(3, steady).await;
    let (first, term) = serve(&cluster).await;
    let store = cluster.members[&first].store.clone();
    let resignation = store.resignation().unwrap();
    let elected = async {
        // A heartbeat that arrives in between cancels the election.
        while store.status().term == term {
            resignation.deliver(None, None).await;
            let mut status = store.watch();
            let later = status.wait_for(|status| status.term > term);
            let _again = tokio::time::timeout(Duration::from_millis(300), later).await;
        }
    };
    tokio::time::timeout(DEADLINE, elected).await.unwrap();
    wait(&store, |now| matches!(now, Leadership::Following(_))).await;
    assert_eq!(store.resignation(), None);

    let second = &cluster.members[&cluster.leader().await].store;
    let later = second.status().term;
    let failures = resignation.deliver(None, None).await;
    assert!(failures.is_empty(), "{failures:?}");
    for member in cluster.members.values() {
        member
            .store
            .node()
            .raft
            .trigger()
            .elect(true)
            .await
            .unwrap();
    }
    assert_eq!(second.propose("a".into()).await.unwrap().term, later);
    cluster.all_have(&["a".to_owned()]).await;
    assert_eq!(second.status().term, later);
    cluster.stop_all().await;
}
