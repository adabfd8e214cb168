//! Members of different versions agree on their common log revision.

use std::time::Duration;

use crate::testing::{Cluster, DEADLINE};
use crate::{MemberId, Options};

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
