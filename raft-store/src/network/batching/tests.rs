//! Tests when messages are sent, on a clock that advances only when all tasks are idle.

use futures::channel::mpsc;
use openraft::EntryPayload;
use openraft::entry::RaftEntry;

use super::*;
use crate::engine::convert::log_id;
use crate::engine::types::{Command, Entry, Vote};

#[derive(Clone, Copy)]
enum Event {
    /// openraft supplies one more entry of this size.
    Entry(usize),
    /// The leader has committed up to this index.
    Commit(u64),
    /// The follower has the log up to this index.
    Answer(u64),
}
use Event::{Answer, Commit};
const ENTRY: Event = Event::Entry(1);

/// Plays events at their times in ms, and returns each message's time, entries and commit index.
async fn sent(is_spare: bool, events: &[(u64, Event)]) -> Vec<(u128, Vec<u64>, Option<u64>)> {
    let begun = Instant::now();
    let (engine, requests) = mpsc::unbounded();
    let progress = Progress::default();
    progress.note_answer(Some(log_id(1, 0)));
    let messages = batches(requests, progress.clone(), || is_spare).map(|message| {
        let entries = message.entries.iter().map(RaftEntry::index).collect();
        let commit = message.leader_commit.map(|id| id.index());
        (begun.elapsed().as_millis(), entries, commit)
    });
    let happen = async move {
        let (mut last, mut committed) = (0, 0);
        for (at, event) in events {
            sleep_until(begun + Duration::from_millis(*at)).await;
            let (previous, mut entries) = (last, Vec::new());
            match *event {
                Event::Entry(bytes) => {
                    last += 1;
                    let command = Command::User(vec![0; bytes].into());
                    entries.push(Entry::new(log_id(1, last), EntryPayload::Normal(command)));
                }
                Commit(index) => committed = index,
                Answer(index) => {
                    progress.note_answer(Some(log_id(1, index)));
                    continue;
                }
            }
            let request = Request {
                vote: Vote::new_committed(1, 1),
                prev_log_id: Some(log_id(1, previous)),
                entries,
                leader_commit: Some(log_id(1, committed)),
            };
            engine.unbounded_send(request).unwrap();
        }
        tokio::time::sleep(10 * HOLD).await;
    };
    tokio::join!(messages.collect(), happen).0
}

#[tokio::test(start_paused = true)]
async fn first_entry_is_sent_immediately_and_later_ones_wait_for_its_response() {
    let events = [(0, ENTRY), (1, ENTRY), (2, ENTRY), (3, Answer(1))];
    let expected = [(0, vec![1], Some(0)), (3, vec![2, 3], None)];
    assert_eq!(sent(false, &events).await, expected);
}

#[tokio::test(start_paused = true)]
async fn distant_follower_receives_more_entries_before_it_responds() {
    let expected = [(0, vec![1], Some(0)), (6, vec![2], None)];
    assert_eq!(sent(false, &[(0, ENTRY), (1, ENTRY)]).await, expected);
}

#[tokio::test(start_paused = true)]
async fn commit_index_is_sent_with_entries_or_alone_after_a_delay() {
    let events = [
        (0, ENTRY),
        (9, Answer(1)),
        (10, Commit(1)),
        (25, ENTRY),
        (26, Answer(2)),
        (27, Commit(2)),
    ];
    let expected = [
        (0, vec![1], Some(0)),
        (25, vec![2], Some(1)),
        (47, vec![], Some(2)),
    ];
    assert_eq!(sent(false, &events).await, expected);
}

#[tokio::test(start_paused = true)]
async fn spare_follower_receives_entries_in_batches() {
    let events = [(0, ENTRY), (2, Commit(1)), (12, ENTRY), (14, Commit(2))];
    assert_eq!(sent(true, &events).await, [(20, vec![1, 2], Some(2))]);
}

#[tokio::test(start_paused = true)]
async fn spare_follower_is_used_until_the_others_catch_up() {
    let events = [
        (0, ENTRY),
        (6, Answer(1)),
        (7, Commit(1)),
        (10, ENTRY),
        (11, Commit(2)),
        (12, Answer(2)),
        (13, ENTRY),
        (14, Commit(3)),
    ];
    let expected = [
        (5, vec![1], Some(0)),
        (10, vec![2], None),
        (31, vec![3], Some(3)),
    ];
    assert_eq!(sent(true, &events).await, expected);
}

#[tokio::test(start_paused = true)]
async fn a_full_message_does_not_wait() {
    let events = [(0, ENTRY), (1, Event::Entry(FULL_BYTES))];
    assert_eq!(sent(true, &events).await, [(1, vec![1, 2], Some(0))]);
}

#[test]
fn followers_outside_the_smallest_majority_are_spare() {
    let spare = |leader, size: u64| {
        let members: Vec<MemberId> = (1..=size).collect();
        let spare = (1..=size + 1).filter(|id| is_spare(*id, leader, members.iter()));
        spare.collect::<Vec<_>>()
    };
    assert_eq!(spare(1, 2), [0; 0]);
    assert_eq!(spare(1, 3), [3]);
    assert_eq!(spare(3, 3), [2]);
    assert_eq!(spare(1, 4), [4]);
    assert_eq!(spare(2, 5), [4, 5]);
}
