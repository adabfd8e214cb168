//! Tests single decisions. The simulator covers their orders.

use std::sync::Arc;

use caprock_model::DurationMs;
use caprock_model::tree::{Chunk, Digest, Manifest};

use super::*;
use crate::{HOLD, Ledger};

const SIZE: u32 = 100;
const LATER: Millis = Millis(HOLD.0);

fn key(byte: u8) -> Key {
    Key::new("ann", Digest([byte; 32]))
}

fn stamp(term: u64, serial: u64) -> Stamp {
    Stamp { term, serial }
}

/// A master of epoch 1 that has the files of the tree 1, with the chunk 2.
struct Master {
    ledger: Ledger,
    catalog: Catalog,
}

impl Master {
    fn new(term: Option<u64>, buckets: &[usize], objects: &[Object]) -> Self {
        let mut ledger = Ledger::default();
        ledger.set_recorded(&key(1), true);
        ledger.stored(&key(1), 50, Millis(0));
        let chunks = vec![Chunk {
            digest: key(2).digest,
            size: SIZE,
        }];
        ledger.set_manifest(&key(1), Arc::new(Manifest { chunks }));
        ledger.stored(&key(2), SIZE, Millis(0));
        let mut catalog = Catalog::new(1, buckets.iter().copied());
        let has_stamps = true;
        catalog.follow(Role { term, has_stamps }, Millis(0));
        for bucket in buckets {
            let listing = catalog.begin_listing(*bucket);
            for object in objects.iter().filter(|it| it.bucket == *bucket) {
                catalog.note(&key(2), *object);
            }
            catalog.end_listing(listing);
        }
        Self { ledger, catalog }
    }

    fn plan(&mut self) -> Plan {
        let mut plan = Plan::default();
        (self.catalog).compare(&mut self.ledger, None, 9, &mut plan);
        plan
    }

    /// Returns its question about the chunk, which is then on its way.
    fn ask(&mut self) -> Question {
        let questions = self.plan().questions;
        self.catalog.ask(&questions);
        questions.into_iter().find(|it| it.key == key(2)).unwrap()
    }

    fn answer(&mut self, question: &Question) -> Answer {
        self.catalog.answer(&self.ledger, question)
    }

    fn learn(&mut self, question: &Question, answer: Answer) -> Step {
        self.catalog.learn(&mut self.ledger, question, answer)
    }

    fn write(&mut self, serial: u64) -> Vec<Stamp> {
        let writes = self.catalog.take_writes(9, || serial);
        for write in &writes {
            self.catalog.end_write(write, Some(SIZE));
        }
        writes.iter().map(|it| it.object.stamp).collect()
    }

    fn deletions(&mut self, now: Millis) -> Vec<Stamp> {
        let term = self.catalog.role().term;
        self.catalog.collect(&self.ledger, term, None, 9, now);
        let due = self.catalog.next_deletions(&self.ledger, 9);
        due.iter().map(|(_, object)| object.stamp).collect()
    }

    fn release_tree(&mut self) {
        self.ledger.set_recorded(&key(1), false);
        let (now, retention) = (Millis(1), DurationMs(1));
        for key in self.ledger.sweep(now, retention) {
            assert!(self.ledger.take_garbage(&key, now, retention));
        }
    }
}

fn object(bucket: usize, epoch: u64, stamp: Stamp) -> Object {
    Object {
        bucket,
        epoch,
        stamp,
        size: SIZE,
    }
}

#[test]
fn names_are_read_only_in_the_form_in_which_they_are_written() {
    let digest = Digest([1; 32]);
    for stamp in [Stamp::NONE, stamp(3, 17)] {
        assert_eq!(Stamp::parse(&stamp.name(digest)), Some((digest, stamp)));
    }
    assert_eq!(Stamp::NONE.name(digest), digest.to_string());
    for suffix in [".0-0", ".03-1", ".3", ".3-1.bak"] {
        assert_eq!(Stamp::parse(&format!("{digest}{suffix}")), None);
    }
}

#[test]
fn file_is_given_up_only_for_an_object_of_the_current_leader() {
    let old = object(CURRENT, 1, stamp(1, 5));
    let mut leader = Master::new(Some(2), &[CURRENT], &[old]);
    let mut follower = Master::new(None, &[CURRENT], &[old]);
    let question = follower.ask();
    let answer = leader.answer(&question);
    assert_eq!(answer, Answer::Found(old.stamp, SIZE));
    assert_eq!(follower.learn(&question, answer), Step::Wait);
    assert_eq!(follower.catalog.stand_in(&key(2), answer), None);

    let writes = leader.catalog.take_writes(9, || 1);
    leader.answer(&question);
    leader.catalog.end_write(&writes[0], Some(SIZE));
    assert_eq!(leader.write(2), [], "it was asked during the write");
    let (new, answer) = (object(CURRENT, 1, stamp(2, 1)), leader.answer(&question));
    assert_eq!(follower.learn(&question, answer), Step::Release(new));
    assert!(follower.catalog.take_release(&key(2), new));
    assert_eq!(leader.deletions(Millis(1)), []);
    assert_eq!(leader.deletions(LATER), [old.stamp]);
}

#[test]
fn answer_from_before_a_commit_releases_no_file() {
    let mut follower = Master::new(None, &[CURRENT], &[]);
    let question = follower.ask();
    let step = follower.learn(&question, Answer::Vouched(stamp(1, 1), SIZE));
    let object = object(CURRENT, 1, stamp(1, 1));
    assert_eq!(step, Step::Release(object));
    follower.catalog.keep(&[key(2)]);
    assert!(!follower.catalog.take_release(&key(2), object));
}

#[test]
fn leader_deletes_nothing_of_other_buckets_epochs_or_later_terms() {
    let objects = [
        object(CURRENT, 1, Stamp::NONE),
        object(CURRENT, 1, stamp(3, 1)),
        object(CURRENT, 0, stamp(1, 1)),
        object(1, 1, stamp(1, 2)),
    ];
    let mut leader = Master::new(Some(2), &[CURRENT, 1], &objects);
    leader.release_tree();
    assert_eq!(leader.deletions(LATER), [Stamp::NONE]);
    assert_eq!(leader.deletions(LATER), [Stamp::NONE], "until it is gone");
    leader.catalog.deleted(&key(2), objects[0]);
    assert_eq!(leader.deletions(LATER), []);
}

#[test]
fn damage_that_a_follower_has_found_is_repaired_also_without_stamps() {
    for has_stamps in [true, false] {
        let mut leader = Master::new(Some(2), &[CURRENT], &[]);
        let mut follower = Master::new(None, &[CURRENT], &[]);
        let term = Some(2);
        leader.catalog.follow(Role { term, has_stamps }, Millis(0));
        let question = follower.ask();
        leader.answer(&question);
        let first = object(CURRENT, 1, leader.write(1)[0]);
        assert_eq!(first.stamp != Stamp::NONE, has_stamps);
        follower.learn(&question, leader.answer(&question));
        (follower.catalog).set_flaw(&key(2), first, Some(Flaw::Damaged));

        let question = follower.ask();
        let step = follower.learn(&question, leader.answer(&question));
        assert_eq!(step, Step::Wait);
        let second = object(CURRENT, 1, leader.write(2)[0]);
        let question = follower.ask();
        let step = follower.learn(&question, leader.answer(&question));
        assert_eq!(step, Step::Release(second));
        assert!(follower.catalog.take_release(&key(2), second));
    }
}

#[test]
fn unreadable_chunk_is_reported_and_counts_as_lost_unless_the_server_is_down() {
    let stored = object(CURRENT, 1, stamp(1, 1));
    let mut master = Master::new(None, &[CURRENT], &[stored]);
    master.ledger.lost(&key(2));
    for (flaw, is_stored) in [
        (None, true),
        (Some(Flaw::Unreachable), true),
        (Some(Flaw::Archived), false),
        (Some(Flaw::Unreachable), false),
        (None, true),
    ] {
        master.catalog.set_flaw(&key(2), stored, flaw);
        assert_eq!(master.plan().unreadable.len(), usize::from(flaw.is_some()));
        assert_eq!(master.ledger.is_remote(&key(2)), is_stored, "{flaw:?}");
    }
}

#[test]
fn previous_bucket_is_needed_while_it_has_the_newest_object() {
    let (old, new) = (object(CURRENT, 1, stamp(1, 1)), object(1, 1, stamp(1, 2)));
    let mut master = Master::new(None, &[CURRENT, 1], &[old, new]);
    master.ledger.lost(&key(2));
    assert!(master.plan().needs_previous);
    let question = master.ask();
    assert_eq!(master.learn(&question, Answer::Pending), Step::Wait);
    assert_eq!(master.learn(&question, Answer::Nothing), Step::Download);
    master.learn(&question, Answer::Found(stamp(2, 1), SIZE));
    assert!(!master.plan().needs_previous);
}

#[test]
fn manifest_whose_newest_object_is_in_a_bucket_unknown_to_the_leader_is_written_again() {
    let mut leader = Master::new(Some(2), &[CURRENT], &[]);
    let mut follower = Master::new(None, &[CURRENT, 1], &[]);
    let manifest = |bucket, serial| Object {
        size: 50,
        ..object(bucket, 1, stamp(1, serial))
    };
    leader.catalog.note(&key(1), manifest(CURRENT, 1));
    follower.catalog.note(&key(1), manifest(1, 2));
    let question = follower.plan().questions.remove(0);
    leader.answer(&question);
    assert_eq!(leader.write(1), [stamp(2, 1)]);
    follower.learn(&question, leader.answer(&question));
    assert!(!follower.plan().needs_previous);
}

#[test]
fn unreadable_object_beside_an_older_one_is_replaced() {
    let objects = [2, 1].map(|serial| object(CURRENT, 1, stamp(1, serial)));
    let mut leader = Master::new(Some(2), &[CURRENT], &objects);
    leader.ledger.lost(&key(2));
    (leader.catalog).set_flaw(&key(2), objects[0], Some(Flaw::Unreachable));
    let question = leader.ask();
    leader.answer(&question);
    assert_eq!(leader.write(1), [stamp(2, 1)]);
    assert_eq!(leader.deletions(LATER), objects.map(|it| it.stamp));
}

#[test]
fn listing_keeps_what_was_written_meanwhile_and_only_a_new_leader_repeats_it() {
    let (gone, new) = (
        object(CURRENT, 1, stamp(1, 1)),
        object(CURRENT, 1, stamp(1, 2)),
    );
    let mut catalog = Master::new(None, &[CURRENT], &[gone]).catalog;
    assert!(catalog.is_listed());
    let role = |term| Role {
        term,
        has_stamps: true,
    };
    catalog.follow(role(Some(2)), Millis(0));
    assert_eq!(catalog.unlisted(), [CURRENT]);
    let listing = catalog.begin_listing(CURRENT);
    catalog.note(&key(2), new);
    catalog.end_listing(listing);
    assert_eq!(catalog.candidates(&key(2)), [new]);
    catalog.follow(role(None), Millis(1));
    catalog.follow(role(Some(2)), Millis(2));
    assert!(catalog.is_listed());
}

#[test]
fn slow_writes_are_sent_one_at_a_time() {
    let mut pace = Pace::default();
    pace.note(2, DurationMs(60_000));
    assert_eq!(pace.writes(), 1);
    for _ in 0..9 {
        pace.note(pace.writes(), DurationMs(100));
    }
    assert_eq!(pace.writes(), 16);
}
