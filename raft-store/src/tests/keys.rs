//! Tests that the reports about keys reach the leader, and its verdict the member.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::testing::{Cluster, free_address, options, steady, until};
use crate::{HeldKeys, Key, KeySource, Options, Purpose};

const KEY: Key = Key {
    id: [1; 16],
    purpose: Purpose::Secrets,
    has_dependents: true,
};

/// Whether the member has the one key that the state needs.
#[derive(Debug)]
struct HasKey(AtomicBool);

impl KeySource for HasKey {
    fn held(&self) -> HeldKeys {
        let id = self.0.load(Ordering::Relaxed).then_some(KEY.id);
        HeldKeys {
            stored: id.into_iter().collect(),
            ..HeldKeys::default()
        }
    }

    fn needed(&self) -> Vec<Key> {
        vec![KEY]
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn learner_is_ready_and_gets_a_vote_only_once_it_has_the_key() {
    let with_key = |options: &mut Options| {
        steady(options);
        options.keys = Some(Arc::new(HasKey(AtomicBool::new(true))));
    };
    let mut cluster = Cluster::started(1, with_key).await;
    cluster.propose("a").await;
    let leader = cluster.members[&1].store.clone();
    let (address, dir) = (free_address().await, tempfile::tempdir().unwrap());
    let has_key = Arc::new(HasKey(AtomicBool::new(false)));
    let mut second = options(2, &address, dir.path());
    steady(&mut second);
    second.members = [(1, cluster.addresses[&1].clone()), (2, address.clone())].into();
    second.keys = Some(has_key.clone());
    cluster.start_with(second).await;
    leader.add_learner(2, address).await.unwrap();

    let learner = cluster.members[&2].store.clone();
    let is_told = || (learner.why_not_ready()).is_some_and(|it| it.contains("key of the secrets"));
    until("the verdict", is_told).await;
    until("the report", || leader.missing_keys().contains_key(&2)).await;
    let error = leader.promote(2, false).await.unwrap_err().to_string();
    assert!(error.contains("lacks the key of the secrets"), "{error}");

    has_key.0.store(true, Ordering::Relaxed);
    until("readiness", || learner.why_not_ready().is_none()).await;
    leader.promote(2, false).await.unwrap();
    cluster.stop_all().await;
}
