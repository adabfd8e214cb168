//! What leaves when, on a clock that stands still while anything can go on.

use futures::channel::mpsc;
use openraft::EntryPayload;
use openraft::entry::RaftEntry;

use super::*;
use crate::convert::log_id;
use crate::types::{Command, Entry, Vote};

#[derive(Clone, Copy)]
enum Event {
    /// The engine has one more entry, of this size.
    Entry(usize),
    /// It has committed up to this one.
    Commit(u64),
    /// The follower has the log up to this one.
    Answer(u64),
}
use Event::{Answer, Commit};
const ENTRY: Event = Event::Entry(1);

/// Of events at their times in ms, the messages: when, the entries, and the commit index.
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
async fn an_entry_alone_goes_at_once_and_those_behind_it_go_with_its_answer() {
    let events = [(0, ENTRY), (1, ENTRY), (2, ENTRY), (3, Answer(1))];
    let expected = [(0, vec![1], Some(0)), (3, vec![2, 3], None)];
    assert_eq!(sent(false, &events).await, expected);
}

#[tokio::test(start_paused = true)]
async fn a_far_follower_gets_more_before_it_has_answered() {
    let expected = [(0, vec![1], Some(0)), (6, vec![2], None)];
    assert_eq!(sent(false, &[(0, ENTRY), (1, ENTRY)]).await, expected);
}

#[tokio::test(start_paused = true)]
async fn a_commit_index_goes_with_entries_or_else_alone() {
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
async fn a_spare_follower_gets_together_what_the_others_commit() {
    let events = [(0, ENTRY), (2, Commit(1)), (12, ENTRY), (14, Commit(2))];
    assert_eq!(sent(true, &events).await, [(20, vec![1, 2], Some(2))]);
}

#[tokio::test(start_paused = true)]
async fn a_spare_follower_stands_in_until_the_others_are_ahead_again() {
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
fn those_are_spare_whom_the_smallest_majority_does_not_need() {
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
