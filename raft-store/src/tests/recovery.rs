//! Tests recovery from one survivor, rejection of the old members, and restoring a new cluster from
//! a snapshot file.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;

use crate::offline::{self, NewEpoch, RestoreTarget};
use crate::testing::{Cluster, Lines, free_address, options, refusal, single, steady};
use crate::{MemberError, OpenError, ProposeError, SnapshotFile, Store};

const EPOCH: u64 = 7;

fn recover(dir: &Path) -> offline::Recovered {
    offline::recover(dir, NewEpoch::numbered(EPOCH), Lines::default()).unwrap()
}

/// Creates three members that have applied these lines, and stops them.
async fn stopped(lines: &[&str]) -> Cluster {
    let mut cluster = Cluster::started(3, |_| ()).await;
    for line in lines {
        cluster.propose(line).await;
    }
    let lines: Vec<String> = lines.iter().map(ToString::to_string).collect();
    cluster.all_have(&lines).await;
    cluster.stop_all().await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn one_survivor_recovers_and_the_old_members_are_rejected() {
    let mut cluster = stopped(&["a", "b"]).await;
    let found = offline::survey(cluster.dirs[&2].path()).unwrap();
    assert_eq!((found.member_id, found.epoch), (2, 1));
    assert_eq!(found.members.len(), 3);
    let dry = offline::recover_dry(cluster.dirs[&2].path(), Lines::default()).unwrap();
    assert_eq!(dry.last, found.last, "looking changes nothing");

    let recovered = recover(cluster.dirs[&2].path());
    assert_eq!(recovered.member_id, 2);
    assert!(recovered.kept.join("CURRENT").is_file());
    // The member restarts with its original command line.
    cluster.start(2).await;
    assert_eq!(cluster.leader().await, 2);
    cluster.propose("c").await;
    let expected = ["a", "b", "c"].map(str::to_owned);
    cluster.all_have(&expected).await;
    let mut leadership = cluster.members[&2].store.leadership();
    let serves = leadership.wait_for(|now| now.own().is_some());
    let serves = tokio::time::timeout(Duration::from_secs(30), serves).await;
    assert!(serves.is_ok_and(|now| now.is_ok()));
    let status = cluster.members[&2].store.status();
    assert_eq!((status.epoch, status.members.len()), (EPOCH, 1));
    assert!(status.last_log_index > found.last.1 && status.term > found.term);

    for old in [1, 3] {
        let error = refusal(&cluster.options(old)).await;
        assert!(
            matches!(error, OpenError::OldEpoch { peers: EPOCH, .. }),
            "{error}"
        );
        assert!(error.to_string().contains("token create"), "{error}");
    }
    assert_eq!(cluster.members[&2].store.status().members.len(), 1);
    cluster.stop(2).await;
    cluster.start(2).await;
    cluster.propose("d").await;
    cluster.stop_all().await;
    // They have stored it, so they refuse although no peer is left to report the epoch.
    let error = refusal(&cluster.options(1)).await;
    assert!(matches!(error, OpenError::OldEpoch { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn of_survivors_recovered_in_the_same_second_the_newest_log_continues() {
    let mut cluster = stopped(&["a"]).await;
    cluster.start(1).await;
    cluster.start(2).await;
    cluster.propose("b").await;
    cluster.stop_all().await;
    let end = |id| offline::survey(cluster.dirs[&id].path()).unwrap().last;
    assert!(end(1) > end(3));
    recover(cluster.dirs[&1].path());
    recover(cluster.dirs[&3].path());
    // The older log starts first, and has the higher ID.
    cluster.start(3).await;
    cluster.start(1).await;
    let stopped = cluster.members[&3].wait("its end", |s| s.failure.is_some());
    let failure = stopped.await.failure.unwrap();
    assert!(failure.contains("both recovered"), "{failure}");
    cluster.stop(3).await;
    cluster.propose("c").await;
    cluster.all_have(&["a", "b", "c"].map(str::to_owned)).await;
    cluster.stop_all().await;
    let error = refusal(&cluster.options(3)).await;
    assert!(matches!(error, OpenError::RecoveredTwice { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn late_survivor_with_the_newer_log_says_so_and_can_be_kept() {
    let mut cluster = stopped(&["a"]).await;
    cluster.start(1).await;
    cluster.start(2).await;
    cluster.propose("b").await;
    cluster.stop_all().await;
    recover(cluster.dirs[&1].path());
    recover(cluster.dirs[&3].path());
    cluster.start(3).await;
    cluster.propose("c").await;
    let says_so = |error| matches!(error, OpenError::NewerSurvivor { member: 3, .. });
    // Member 2 was not recovered, and reads the reason from its disk the second time.
    for late in [1, 2] {
        assert!(says_so(refusal(&cluster.options(late)).await), "{late}");
    }
    cluster.stop_all().await;
    assert!(says_so(refusal(&cluster.options(2)).await));

    let epoch = NewEpoch::numbered(EPOCH + 1);
    offline::recover(cluster.dirs[&1].path(), epoch, Lines::default()).unwrap();
    cluster.start(1).await;
    cluster.propose("d").await;
    cluster.all_have(&["a", "b", "d"].map(str::to_owned)).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recovered_cluster_accepts_new_members_but_no_old_id() {
    let mut cluster = stopped(&["a"]).await;
    recover(cluster.dirs[&1].path());
    cluster.start(1).await;
    cluster.leader().await;
    let leader = cluster.members[&1].store.clone();
    let reused = leader
        .add_learner(3, free_address().await)
        .await
        .unwrap_err();
    assert!(
        reused.to_string().contains("the next free id is 4"),
        "{reused}"
    );

    let address = free_address().await;
    let one = cluster.addresses[&1].clone();
    cluster.addresses = BTreeMap::from([(1, one), (4, address.clone())]);
    cluster.dirs.insert(4, tempfile::tempdir().unwrap());
    leader.add_learner(4, address).await.unwrap();
    cluster.start(4).await;
    cluster.all_have(&["a".to_owned()]).await;
    let joined = cluster.members[&4]
        .wait("its place", |s| s.members.len() == 2)
        .await;
    assert_eq!(joined.epoch, EPOCH);
    let promote = async |store: &Store<Lines>| store.promote(4, false).await;
    cluster.change_members(promote).await;
    cluster.propose("b").await;
    cluster.stop(4).await;
    cluster.start(4).await;
    cluster.propose("c").await;
    cluster.all_have(&["a", "b", "c"].map(str::to_owned)).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn working_quorum_stops_only_for_a_recovery_that_takes_over() {
    let mut cluster = stopped(&["a"]).await;
    cluster.start(2).await;
    cluster.start(3).await;
    cluster.propose("b").await;
    let mut leadership = cluster.members[&cluster.leader().await].store.leadership();
    let serves = leadership.wait_for(|now| now.own().is_some());
    let serves = tokio::time::timeout(Duration::from_secs(30), serves).await;
    assert!(serves.is_ok_and(|now| now.is_ok()));
    recover(cluster.dirs[&1].path());
    let needless = refusal(&cluster.options(1)).await;
    let is_needless = matches!(needless, OpenError::NeedlessRecovery { peers: 1, .. });
    assert!(is_needless, "{needless}");
    let stored = offline::survey(cluster.dirs[&1].path()).unwrap();
    assert_eq!(stored.gave_way_to, 1);
    cluster.propose("c").await;

    let ordered = NewEpoch {
        takes_over: true,
        ..NewEpoch::numbered(EPOCH + 1)
    };
    offline::recover(cluster.dirs[&1].path(), ordered, Lines::default()).unwrap();
    cluster.start(1).await;
    for old in [2, 3] {
        let refused = cluster.members[&old]
            .wait("its end", |s| s.failure.is_some())
            .await;
        let failure = refused.failure.unwrap();
        assert!(
            failure.contains("recovered without this member"),
            "{failure}"
        );
    }
    assert_eq!(cluster.members[&1].lines(), ["a"]);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn uncommitted_log_tail_is_reported_and_kept() {
    let mut cluster = stopped(&["a"]).await;
    cluster.start(1).await;
    cluster.start(2).await;
    let leader = cluster.leader().await;
    cluster.stop(3 - leader).await;
    let member = &cluster.members[&leader];
    let lost = member
        .store
        .propose(Bytes::from_static(b"unknown"))
        .await
        .unwrap_err();
    assert!(matches!(
        lost,
        ProposeError::Unknown { .. } | ProposeError::NotLeader { .. }
    ));
    let logged = matches!(lost, ProposeError::Unknown { .. });
    cluster.stop_all().await;
    let dir = cluster.dirs[&leader].path().to_owned();
    let found = offline::survey(&dir).unwrap();
    let commands = found.tail.iter().filter_map(|entry| entry.command.clone());
    assert_eq!(commands.collect::<Vec<_>>().len(), usize::from(logged));
    recover(&dir);
    cluster.start(leader).await;
    cluster.leader().await;
    let last = if logged { "unknown" } else { "a" };
    cluster.all_end_with(last).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_file_becomes_a_new_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let member = single(options(1, &free_address().await, &dir.path().join("old"))).await;
    for number in 0..300 {
        let line = format!("line {number}");
        member.store.propose(line.into()).await.unwrap();
    }
    let saved = member
        .store
        .save_snapshot(false, 5, "v".to_owned())
        .await
        .unwrap();
    let bytes: Vec<Bytes> = saved.try_collect().await.unwrap();
    let path = dir.path().join("file");
    std::fs::write(&path, bytes.concat()).unwrap();
    let lines = member.lines();
    let cluster_id = member.store.cluster_id().unwrap();
    let old = member.store.status();
    member.stop().await;
    let file = SnapshotFile::read(&path).unwrap();
    assert_eq!((file.info.epoch, file.info.saved_at_ms), (1, 5));
    assert_eq!(file.info.index, old.last_log_index);

    let mut cluster = Cluster::new(3).await;
    let members = cluster.addresses.clone();
    std::fs::create_dir(cluster.dirs[&1].path().join("lost+found")).unwrap();
    let backup = cluster.dirs[&2].path().join("backups/hourly.snapshot");
    std::fs::create_dir(backup.parent().unwrap()).unwrap();
    std::fs::copy(&path, &backup).unwrap();
    for id in 1..=3 {
        let target = RestoreTarget {
            data_dir: cluster.dirs[&id].path().to_owned(),
            member_id: id,
            members: members.clone(),
            epoch: NewEpoch::numbered(EPOCH),
        };
        let mut oversized = SnapshotFile::read(&path).unwrap();
        oversized.chunks = vec![vec![0; crate::CHUNK_BYTES_MAX + 1].into()];
        offline::restore(&oversized, &target, &|| Ok(())).unwrap_err();
        offline::restore(&file, &target, &|| anyhow::bail!("no keys")).unwrap_err();
        let refusal = offline::check_finished(&target.data_dir).unwrap_err();
        assert!(refusal.to_string().contains("did not finish"), "{refusal}");
        offline::restore(&file, &target, &|| Ok(())).unwrap();
        let again = offline::restore(&file, &target, &|| Ok(())).unwrap_err();
        assert!(matches!(again, OpenError::NotEmpty { .. }), "{again}");
        assert!(backup.exists());
        cluster.start(id).await;
    }
    cluster.all_have(&lines).await;
    cluster.propose("new").await;
    cluster.all_end_with("new").await;
    let leader = cluster.leader().await;
    let status = cluster.members[&leader].store.status();
    assert_eq!((status.cluster_id, status.epoch), (cluster_id, EPOCH));
    assert!(status.term > old.term && status.applied_index > old.applied_index);
    // The members are bound to their disks, so they can restart.
    cluster.stop_all().await;
    for id in 1..=3 {
        cluster.start(id).await;
    }
    cluster.propose("later").await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_that_would_lose_the_quorum_are_refused() {
    let mut cluster = Cluster::started(3, steady).await;
    cluster.propose("a").await;
    cluster.all_have(&["a".to_owned()]).await;
    let leader = cluster.leader().await;
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    let (dead, alive) = (others[0], others[1]);
    cluster.stop(dead).await;
    let store = cluster.members[&leader].store.clone();
    let error = store.remove(alive, false).await.unwrap_err();
    assert!(error.to_string().contains("lose its quorum"), "{error}");
    assert!(error.to_string().contains("--force"), "{error}");
    let remove = async |store: &Store<Lines>| store.remove(dead, false).await;
    cluster.change_members(remove).await;
    let removed = refusal(&cluster.options(dead)).await;
    assert!(matches!(removed, OpenError::Removed { .. }), "{removed}");
    // Two members remain and both respond, so one can be removed.
    store.remove(alive, false).await.unwrap();
    let reported = cluster.members[&alive]
        .wait("its end", |s| s.failure.is_some())
        .await;
    assert!(reported.failure.unwrap().contains("was removed"));
    let error = store.remove(leader, true).await.unwrap_err();
    assert!(error.to_string().contains("the only voter"), "{error}");
    // This ID was never bound to a disk, but it still cannot be reused.
    store.add_learner(9, free_address().await).await.unwrap();
    store.remove(9, false).await.unwrap();
    let error = store
        .add_learner(9, free_address().await)
        .await
        .unwrap_err();
    assert!(
        matches!(error, MemberError::Refused { member_id: 9, .. }),
        "{error}"
    );
    cluster.stop(alive).await;
    cluster.propose("alone").await;
    cluster.stop_all().await;
    // No peer is left to report the removal again.
    for id in [dead, alive] {
        let removed = refusal(&cluster.options(id)).await;
        assert!(matches!(removed, OpenError::Removed { .. }), "{removed}");
    }
}

#[test]
fn offline_tools_reject_unsuitable_directories() {
    let dir = tempfile::tempdir().unwrap();
    let error = offline::survey(&dir.path().join("nothing")).unwrap_err();
    assert!(matches!(error, OpenError::NoStore { .. }), "{error}");
    assert!(!dir.path().join("nothing").exists());
}

#[test]
fn later_recovery_has_a_higher_epoch_and_index() {
    assert_eq!(offline::next_epoch(1, 1_700_000_000), 1_700_000_000);
    // A wrong clock does not lower the epoch.
    assert_eq!(offline::next_epoch(1_700_000_000, 5), 1_700_000_001);
}
