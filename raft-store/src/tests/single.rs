//! Tests a single-member cluster: opening, proposals, restarts, snapshots and rejected directories.

use bytes::Bytes;
use futures::FutureExt;

use crate::testing::{DEADLINE, Lines, free_address, has_stopped, options, retry_of, single};
use crate::{LeadershipId, OpenError, Options, ProposeError, Role, Store};

async fn setup() -> (tempfile::TempDir, Options) {
    let dir = tempfile::tempdir().unwrap();
    let options = options(1, &free_address().await, dir.path());
    (dir, options)
}

#[tokio::test(flavor = "multi_thread")]
async fn panic_of_a_background_task_stops_the_member() {
    let (_dir, options) = setup().await;
    let member = single(options).await;
    member.store.node().spawn(async { panic!("a bug") });
    let failure = tokio::time::timeout(DEADLINE, member.store.failed()).await;
    assert!(failure.unwrap().contains("panicked"));
    assert!(!member.store.has_quorum_lease());
}

/// The tests of clusters rely on this, because a busy machine may cause an election at any time.
#[tokio::test(flavor = "multi_thread")]
async fn retry_of_the_test_harness_appends_its_line_once() {
    let (_dir, options) = setup().await;
    let member = single(options).await;
    // The first attempt at "a" was committed. Those at "b" and at the second "a" were lost.
    for (command, outcome) in [
        (Bytes::from("a"), 1),
        (retry_of("a", 0), 1),
        (retry_of("b", 1), 2),
        (retry_of("b", 1), 2),
        (retry_of("a", 2), 3),
    ] {
        let proposed = member.store.propose(command).await.unwrap();
        assert_eq!(proposed.outcome, outcome);
    }
    assert_eq!(member.lines(), ["a", "b", "a"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_commands_survive_a_restart() {
    let (_dir, options) = setup().await;
    let member = single(options.clone()).await;
    let first = member
        .store
        .propose(Bytes::from_static(b"a"))
        .await
        .unwrap();
    assert_eq!(first.outcome, 1);
    let second = member
        .store
        .propose(Bytes::from_static(b"b"))
        .await
        .unwrap();
    assert!(second.index > first.index);
    let cluster_id = member.store.cluster_id().unwrap();
    let term = member.store.status().term;
    member.stop().await;

    let member = single(options).await;
    assert_eq!(member.lines(), ["a", "b"]);
    assert_eq!(member.store.cluster_id().unwrap(), cluster_id);
    assert!(
        member.store.status().term > term,
        "each leadership is a new term"
    );
    assert!(member.store.has_quorum_lease());
    member.store.ensure_linearizable().await.unwrap();
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_and_log_together_restore_the_state() {
    let (_dir, mut options) = setup().await;
    options.snapshot_every_entries = 50;
    options.keep_entries_after_snapshot = 5;
    let member = single(options.clone()).await;
    let mut expected = Vec::new();
    let mut status = member.store.status();
    // Snapshots are written in the background and may lag on a busy machine. Continue until some
    // were written and the log has entries after the last one.
    while status.snapshot_index.0 < 190 || status.snapshot_index == status.last_log_index {
        assert!(expected.len() < 10_000, "hardly a snapshot: {status:?}");
        let line = format!("line {}", expected.len());
        expected.push(line.clone());
        member.store.propose(Bytes::from(line)).await.unwrap();
        status = member.store.status();
    }
    member.stop().await;
    let member = single(options).await;
    assert_eq!(member.lines(), expected);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn command_that_cannot_be_applied_stops_the_member_permanently() {
    let (_dir, options) = setup().await;
    let member = single(options.clone()).await;
    member
        .store
        .propose(Bytes::from_static(b"a"))
        .await
        .unwrap();
    let error = member
        .store
        .propose(Bytes::from_static(b"poison"))
        .await
        .unwrap_err();
    assert!(matches!(error, ProposeError::Unknown { .. }), "{error}");
    let status = member.wait("the stop", has_stopped).await;
    assert!(status.failure.unwrap().contains("poison"));
    let error = member
        .store
        .propose(Bytes::from_static(b"b"))
        .await
        .unwrap_err();
    assert_eq!(error, ProposeError::Stopped);
    member.stop().await;

    // The command is not skipped after a restart either. The member fails at the latest when it
    // becomes the leader.
    match crate::testing::Member::start(options).await {
        Err(error) => assert!(error.to_string().contains("poison"), "{error}"),
        Ok(member) => {
            let status = member.wait("the stop", has_stopped).await;
            assert!(status.failure.unwrap().contains("poison"));
            member.stop().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn proposals_are_bounded_in_size_and_number() {
    let (_dir, mut options) = setup().await;
    options.max_command_bytes = 10;
    options.max_in_flight_proposals = 1;
    let member = single(options).await;
    let error = member
        .store
        .propose(Bytes::from_static(b"eleven bytes"))
        .await
        .unwrap_err();
    assert_eq!(
        error,
        ProposeError::TooLarge {
            size: 12,
            limit: 10
        }
    );
    let mut first = Box::pin(member.store.propose(Bytes::from_static(b"a")));
    {
        // Block applying, so that the first proposal stays in flight.
        let _held = member.lines.lock().unwrap();
        assert!(first.as_mut().now_or_never().is_none());
        let second = member.store.propose(Bytes::from_static(b"b"));
        let refused = second.now_or_never().expect("it is refused at once");
        assert_eq!(refused.unwrap_err(), ProposeError::Overloaded);
    }
    first.await.unwrap();
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proposal_for_another_leadership_is_refused() {
    let (_dir, options) = setup().await;
    let member = single(options).await;
    member.store.propose("a".into()).await.unwrap();
    let own = member.store.leadership().borrow().own().unwrap();
    member.store.propose_in(own, "b".into()).await.unwrap();
    let (term, serial) = (own.term - 1, own.serial - 1);
    for earlier in [LeadershipId { term, ..own }, LeadershipId { serial, ..own }] {
        let refused = member.store.propose_in(earlier, "c".into()).await;
        assert_eq!(refused, Err(ProposeError::NotLeader { leader: None }));
    }
    member.store.resign();
    member.store.propose_in(own, "d".into()).await.unwrap_err();
    member.store.propose("e".into()).await.unwrap_err();
    assert_eq!(member.lines(), ["a", "b"]);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_directory_of_another_member_or_process_is_refused() {
    let (_dir, options) = setup().await;
    let member = single(options.clone()).await;
    let error = Store::open(options.clone(), Lines::default())
        .await
        .unwrap_err();
    assert!(matches!(error, OpenError::Locked { .. }), "{error}");
    member.stop().await;

    let other = Options {
        member_id: 2,
        ..options
    };
    let error = Store::open(other, Lines::default()).await.unwrap_err();
    assert!(
        matches!(
            error,
            OpenError::OtherMember {
                found: 1,
                given: 2,
                ..
            }
        ),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn store_reports_stopped_after_shutdown() {
    let (_dir, options) = setup().await;
    let member = single(options).await;
    let handle = member.store.clone();
    let mut watch = handle.watch();
    member.shut_down().await;
    let status = watch.wait_for(|status| status.role == Role::Stopped);
    let status = tokio::time::timeout(DEADLINE, status)
        .await
        .unwrap()
        .unwrap()
        .clone();
    assert_eq!(status.failure, None);
    assert!(!handle.has_quorum_lease());
    let error = handle
        .propose(Bytes::from_static(b"late"))
        .await
        .unwrap_err();
    assert_eq!(error, ProposeError::Stopped);
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_proposals_are_applied_in_log_order() {
    let (_dir, options) = setup().await;
    let member = single(options).await;
    let proposals = (0..500).map(|number| {
        let store = member.store.clone();
        async move {
            store
                .propose(Bytes::from(number.to_string()))
                .await
                .unwrap()
        }
    });
    let mut proposed = futures::future::join_all(proposals).await;
    proposed.sort_by_key(|proposed| proposed.index);
    let outcomes: Vec<usize> = proposed.iter().map(|proposed| proposed.outcome).collect();
    assert_eq!(outcomes, (1..=500).collect::<Vec<_>>());
    member.stop().await;
}
