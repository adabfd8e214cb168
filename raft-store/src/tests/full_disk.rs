//! A member with a full disk suspends itself, and resumes when space is freed.

use bytes::Bytes;
use caprock_local_cluster::SmallDisk;

use crate::testing::{Cluster, DEADLINE, Member, free_address, has_stopped, options, single};
use crate::{OpenError, wait_for_free_space};

#[tokio::test(flavor = "multi_thread")]
async fn leader_with_a_full_disk_steps_down_and_resumes_when_space_is_freed() {
    let disk = SmallDisk::new(96).unwrap();
    let mut cluster = Cluster::new(3).await;
    let dir = tempfile::tempdir_in(disk.path()).unwrap();
    cluster.dirs.insert(1, dir);
    for id in 1..=3 {
        cluster.start(id).await;
    }
    cluster.propose("a").await;
    while cluster.leader().await != 1 {
        let leader = cluster.leader().await;
        // The transfer is rejected until member 1 is ready.
        let transfer = cluster.members[&leader].store.transfer_leadership(Some(1));
        drop(transfer.await);
    }
    disk.fill().unwrap();
    let status = cluster.members[&1].wait("its end", has_stopped).await;
    assert!(status.disk_full, "{status:?}");
    let failure = status.failure.unwrap();
    assert!(failure.contains("full"), "{failure}");
    cluster.stop(1).await;
    cluster.propose("b").await;

    // Also fill the space that the member had preallocated.
    disk.fill().unwrap();
    let refused = Member::start(cluster.options(1)).await.err();
    assert!(
        matches!(refused, Some(OpenError::DiskFull { .. })),
        "{refused:?}"
    );
    disk.make_room().unwrap();
    let room = wait_for_free_space(cluster.dirs[&1].path());
    tokio::time::timeout(DEADLINE, room).await.unwrap();
    cluster.start(1).await;
    cluster.propose("c").await;
    cluster.all_have(&["a", "b", "c"].map(str::to_owned)).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn log_is_intact_after_a_write_fails_on_a_full_disk() {
    let disk = SmallDisk::new(96).unwrap();
    let mut options = options(1, &free_address().await, disk.path());
    // The test's state machine cannot split a line that is too large for a snapshot chunk.
    options.snapshot_every_bytes = 1 << 30;
    let member = single(options.clone()).await;
    member.store.propose("a".into()).await.unwrap();
    disk.fill().unwrap();
    // These commands soon exceed the space preallocated for the log.
    let large = Bytes::from(vec![b'x'; 10 << 20]);
    let mut accepted = 1;
    while member.store.propose(large.clone()).await.is_ok() {
        accepted += 1;
        assert!(accepted < 20, "the disk never filled up");
    }
    let status = member.wait("its end", has_stopped).await;
    assert!(status.disk_full, "{status:?}");
    member.stop().await;
    disk.make_room().unwrap();
    let member = single(options).await;
    let lines = member.lines();
    assert!(
        lines[0] == "a" && lines.len() >= accepted,
        "{}",
        lines.len()
    );
    member.store.propose("b".into()).await.unwrap();
    member.stop().await;
}
