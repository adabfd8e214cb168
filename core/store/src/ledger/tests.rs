//! Tests admission, fetching and deletion.

use caprock_model::DurationMs;
use caprock_model::account::Work;
use caprock_model::tree::{Chunk, Digest, Manifest};
use proptest::prelude::*;

use super::*;

const MB: u32 = 1 << 20;
const UPLOAD: Room = Room {
    limit: 10 << 20,
    work: Work::New,
    disks: u64::MAX,
};
const RESULT: Room = Room {
    work: Work::Accepted,
    ..UPLOAD
};
const WEEK: DurationMs = DurationMs(7 * 86_400_000);
const HOUR_MS: i64 = 3_600_000;

fn manifest(numbers: &[u8]) -> Arc<Manifest> {
    let chunk = |number: &u8| Chunk {
        digest: Digest([*number; 32]),
        size: MB,
    };
    let chunks = numbers.iter().map(chunk).collect();
    Arc::new(Manifest { chunks })
}

fn chunk(owner: &str, number: u8) -> Key {
    Key::new(owner, Digest([number; 32]))
}

fn tree(owner: &str, numbers: &[u8]) -> Key {
    Key::of_tree(owner, manifest(numbers).id())
}

fn upload(ledger: &mut Ledger, owner: &str, numbers: &[u8], now: i64) -> Result<(), Full> {
    let (now, manifest) = (Millis(now), manifest(numbers));
    ledger.promise(owner, &manifest.chunks, UPLOAD, now)?;
    for missing in ledger.to_send(owner, &manifest.chunks) {
        let key = Key::new(owner, missing.digest);
        ledger.admit(&key, MB, UPLOAD, now)?;
        ledger.stored(&key, MB, now);
    }
    Ok(())
}

fn promise(ledger: &mut Ledger, numbers: &[u8], room: Room, now: i64) -> Result<(), Full> {
    ledger.promise("ann", &manifest(numbers).chunks, room, Millis(now))
}

fn admit(ledger: &mut Ledger, owner: &str, numbers: &[u8], now: i64) -> Result<(), Full> {
    let trees = [(tree(owner, numbers), manifest(numbers), 100)];
    ledger.admit_trees(&trees, UPLOAD, Millis(now))
}

fn commit(ledger: &mut Ledger, owner: &str, numbers: &[u8], now: i64) -> Key {
    upload(ledger, owner, numbers, now).unwrap();
    let tree = tree(owner, numbers);
    ledger.check(&tree, &manifest(numbers)).unwrap();
    admit(ledger, owner, numbers, now).unwrap();
    ledger.stored(&tree, 100, Millis(now));
    ledger.set_recorded(&tree, true);
    ledger.end_hold(&tree, Millis(now));
    tree
}

fn collect(ledger: &mut Ledger, as_of: i64) -> BTreeSet<Key> {
    let as_of = Millis(as_of);
    let is_needed = ledger.needs_sweep(as_of, WEEK);
    let garbage = ledger.sweep(as_of, WEEK);
    assert!(is_needed || garbage.is_empty());
    let taken = |key: &Key| ledger.take_garbage(key, as_of, WEEK);
    garbage.into_iter().filter(taken).collect()
}

#[test]
fn owners_do_not_see_each_others_chunks() {
    let mut ledger = Ledger::default();
    commit(&mut ledger, "ann", &[1, 2], 0);
    let chunks = &manifest(&[1, 2, 3, 3]).chunks;
    assert_eq!(ledger.to_send("ann", chunks), chunks[2..3]);
    assert_eq!(ledger.to_send("bob", chunks), chunks[..3]);
    let borrowed = ledger.check(&tree("bob", &[1, 2]), &manifest(&[1, 2]));
    assert_eq!(borrowed, Err(Unusable::Missing(Digest([1; 32]))));
}

#[test]
fn listed_size_must_be_the_real_one() {
    let mut ledger = Ledger::default();
    upload(&mut ledger, "ann", &[1], 0).unwrap();
    let mut listed = Manifest::clone(&manifest(&[1]));
    listed.chunks[0].size = 1;
    let checked = ledger.check(&Key::of_tree("ann", listed.id()), &listed);
    assert_eq!(checked, Err(Unusable::WrongSize(Digest([1; 32]))));
}

#[test]
fn uploads_fill_only_their_owners_share_and_leave_space_for_results() {
    let mut ledger = Ledger::default();
    upload(&mut ledger, "ann", &[1, 2, 3, 4, 5, 6, 7, 8, 9], 0).unwrap();
    let used = ledger.used();
    assert!(upload(&mut ledger, "ann", &[10, 11], 0).is_err());
    assert_eq!(ledger.used(), used);
    promise(&mut ledger, &[10, 11], RESULT, 0).unwrap();
    upload(&mut ledger, "bob", &[1, 2], 0).unwrap();
}

#[test]
fn tiny_chunks_and_backups_count() {
    let mut ledger = Ledger::default();
    ledger.admit(&chunk("a", 1), 1, UPLOAD, Millis(0)).unwrap();
    assert_eq!(ledger.usage_of(&chunk("a", 1)).used, CHARGE_MIN);
    ledger.set_backup_bytes(2 * UPLOAD.limit);
    assert!(ledger.admit(&chunk("a", 2), 1, UPLOAD, Millis(0)).is_err());
}

#[test]
fn upload_expires_when_its_owner_is_idle_for_an_hour_or_after_a_day() {
    let mut ledger = Ledger::default();
    upload(&mut ledger, "ann", &[1], 0).unwrap();
    upload(&mut ledger, "bob", &[1], 0).unwrap();
    assert!(collect(&mut ledger, HOUR_MS).is_empty());
    upload(&mut ledger, "bob", &[2], HOUR_MS).unwrap();
    assert_eq!(collect(&mut ledger, HOUR_MS + 1), [chunk("ann", 1)].into());
    upload(&mut ledger, "bob", &[2], 25 * HOUR_MS).unwrap();
    assert_eq!(collect(&mut ledger, 25 * HOUR_MS), [chunk("bob", 1)].into());
}

#[test]
fn file_from_before_a_restart_expires_in_minutes_unless_an_upload_claims_it() {
    let mut ledger = Ledger::default();
    ledger.adopt(&chunk("ann", 1), MB, Millis(0));
    ledger.adopt(&chunk("ann", 2), MB, Millis(0));
    upload(&mut ledger, "ann", &[2], 1).unwrap();
    assert!(collect(&mut ledger, 300_000).is_empty());
    assert_eq!(collect(&mut ledger, 300_002), [chunk("ann", 1)].into());
}

#[test]
fn released_tree_frees_its_own_chunks_at_once() {
    let mut ledger = Ledger::default();
    let first = commit(&mut ledger, "ann", &[1, 2], 0);
    let second = commit(&mut ledger, "ann", &[2, 3, 3], 0);
    assert!(collect(&mut ledger, 99 * HOUR_MS).is_empty());
    ledger.set_recorded(&first, false);
    assert_eq!(collect(&mut ledger, 1), [chunk("ann", 1), first].into());
    ledger.set_recorded(&second, false);
    assert_eq!(collect(&mut ledger, 1).len(), 3);
    assert_eq!((ledger.used(), ledger.stored_bytes()), (0, 0));
}

#[test]
fn hold_outlasts_a_record_that_ends_during_the_next_commit() {
    let mut ledger = Ledger::default();
    let tree = commit(&mut ledger, "ann", &[1], 0);
    ledger.begin_hold(&tree, manifest(&[1]));
    ledger.set_recorded(&tree, false);
    assert!(collect(&mut ledger, 50).is_empty());
    ledger.end_hold(&tree, Millis(100));
    // A registry that was current only until then may lack the new record.
    assert!(collect(&mut ledger, 100).is_empty());
    assert_eq!(collect(&mut ledger, 101).len(), 2);
}

#[test]
fn chunk_that_is_asked_for_after_a_sweep_is_not_deleted() {
    let mut ledger = Ledger::default();
    let tree = commit(&mut ledger, "ann", &[1], 0);
    ledger.set_recorded(&tree, false);
    assert!(ledger.sweep(Millis(5), WEEK).contains(&chunk("ann", 1)));
    upload(&mut ledger, "ann", &[1], 6).unwrap();
    assert!(!ledger.take_garbage(&chunk("ann", 1), Millis(5), WEEK));
}

#[test]
fn new_master_fetches_the_manifest_and_then_its_chunks_and_counts_them_meanwhile() {
    let (mut ledger, tree) = (Ledger::default(), tree("ann", &[1, 2]));
    ledger.set_recorded(&tree, true);
    assert_eq!(ledger.unread_trees(), ledger.incomplete_trees());
    ledger.stored(&tree, 100, Millis(0));
    ledger.set_manifest(&tree, manifest(&[1, 2]));
    assert_eq!(ledger.used(), u64::from(2 * MB) + CHARGE_MIN);
    for key in ledger.missing().clone() {
        assert_eq!(ledger.incomplete_trees().len(), 1);
        ledger.stored(&key, MB, Millis(0));
    }
    assert!(ledger.incomplete_trees().is_empty());
    ledger.lost(&chunk("ann", 2));
    assert_eq!(*ledger.missing(), [chunk("ann", 2)].into());
}

#[test]
fn unread_manifest_protects_its_owners_chunks_until_it_is_known_to_be_lost() {
    let (mut ledger, tree) = (Ledger::default(), tree("ann", &[1]));
    ledger.stored(&chunk("ann", 1), MB, Millis(0));
    ledger.stored(&chunk("bob", 1), MB, Millis(0));
    ledger.set_recorded(&tree, true);
    assert_eq!(collect(&mut ledger, 2 * HOUR_MS), [chunk("bob", 1)].into());
    ledger.set_lost(&tree);
    assert_eq!(collect(&mut ledger, 2 * HOUR_MS), [chunk("ann", 1)].into());
}

proptest! {
    #[test]
    fn recorded_trees_stay_whole_and_everything_else_is_freed(
        steps in prop::collection::vec(
            (0..4, 0..2_usize, prop::collection::vec(0..3_u8, 1..3)),
            0..60,
        ),
    ) {
        let (mut ledger, mut recorded, mut now) = (Ledger::default(), BTreeMap::new(), 0);
        for (step, owner, numbers) in steps {
            let owner = ["ann", "bob"][owner];
            now += HOUR_MS / 2;
            match step {
                0 => upload(&mut ledger, owner, &numbers, now).unwrap(),
                1 => {
                    recorded.insert(commit(&mut ledger, owner, &numbers, now), numbers);
                }
                2 => {
                    recorded.remove(&tree(owner, &numbers));
                    ledger.set_recorded(&tree(owner, &numbers), false);
                }
                _ => drop(collect(&mut ledger, now)),
            }
            for (tree, numbers) in &recorded {
                prop_assert_eq!(ledger.check(tree, &manifest(numbers)), Ok(()));
            }
        }
        for tree in recorded.keys() {
            ledger.set_recorded(tree, false);
        }
        collect(&mut ledger, now + 2 * HOUR_MS);
        prop_assert_eq!((ledger.used(), ledger.stored_bytes()), (0, 0));
        prop_assert!(ledger.chunks.is_empty() && ledger.accounts.is_empty());
    }
}

#[test]
fn upload_is_not_committed_after_another_leader_has_given_its_space_away() {
    let mut ledger = Ledger::default();
    let numbers = [1, 2, 3, 4, 5, 6, 7, 8];
    upload(&mut ledger, "a", &numbers, 0).unwrap();
    admit(&mut ledger, "a", &numbers, 0).unwrap();

    let other = tree("b", &numbers);
    ledger.set_recorded(&other, true);
    ledger.set_manifest(&other, manifest(&numbers));
    assert!(admit(&mut ledger, "a", &numbers, 0).is_err());
    // Committing a recorded tree again adds nothing.
    admit(&mut ledger, "b", &numbers, 0).unwrap();
}

#[test]
fn trees_that_compete_are_admitted_whole_or_not_at_all() {
    let mut ledger = Ledger::default();
    let fits = [10, 20, 30, 40].map(|first: u8| {
        let numbers = Vec::from_iter(first..first + 4);
        promise(&mut ledger, &numbers, UPLOAD, 0).map_err(|it| it.is_contended)
    });
    assert_eq!(fits, [Ok(()), Ok(()), Err(true), Err(true)]);
    commit(&mut ledger, "ann", &[10, 11, 12, 13], 0);
    commit(&mut ledger, "ann", &[20, 21, 22, 23], 0);
    let refused = promise(&mut ledger, &[30, 31, 32, 33], UPLOAD, 0).unwrap_err();
    assert_eq!((refused.is_contended, refused.promised), (false, 0));
}

#[test]
fn promises_count_against_the_disks() {
    let mut ledger = Ledger::default();
    let room = Room {
        disks: 3 << 20,
        ..UPLOAD
    };
    promise(&mut ledger, &[1, 2], room, 0).unwrap();
    assert!(promise(&mut ledger, &[3], room, 0).unwrap_err().is_disk);
    // Other data has taken some of the room.
    let room = Room {
        disks: 2 << 20,
        ..room
    };
    assert!(promise(&mut ledger, &[1, 2], room, 0).unwrap_err().is_disk);
    promise(&mut ledger, &[3], room, 0).unwrap();
}

#[test]
fn silent_upload_gives_way_and_is_then_given_more_time() {
    let mut ledger = Ledger::default();
    let (first, second) = ([1, 2, 3, 4, 5, 6], [11, 12, 13, 14, 15, 16]);
    promise(&mut ledger, &first, UPLOAD, 0).unwrap();
    ledger
        .admit(&chunk("ann", 1), MB, UPLOAD, Millis(4_000))
        .unwrap();
    assert!(promise(&mut ledger, &second, UPLOAD, 9_000).is_err());
    promise(&mut ledger, &second, UPLOAD, 9_001).unwrap();
    promise(&mut ledger, &first, UPLOAD, 15_000).unwrap();
    assert!(promise(&mut ledger, &second, UPLOAD, 25_000).is_err());
    promise(&mut ledger, &second, UPLOAD, 25_001).unwrap();
}

#[test]
fn oldest_spare_chunks_give_way_and_only_as_far_as_their_room_is_wanted() {
    let mut ledger = Ledger::default();
    for number in 1..=8 {
        ledger.stored(&chunk("ann", number), MB, Millis(-i64::from(number)));
    }
    let (now, limit) = (Millis(10_000), UPLOAD.limit);
    promise(&mut ledger, &[8, 11, 12, 13, 14, 15], UPLOAD, now.0).unwrap();
    assert!(ledger.give_way(now, limit, 0).is_empty());
    upload(&mut ledger, "ann", &[8, 11, 12, 13, 14, 15], now.0).unwrap();
    assert!(ledger.is_crowded(limit));
    assert_eq!(ledger.give_way(now, limit, 0), [chunk("ann", 7)]);
    assert_eq!(collect(&mut ledger, now.0).len(), 1);
    assert_eq!(ledger.give_way(now, limit, 1), [chunk("ann", 6)]);
}

#[test]
fn files_from_before_a_restart_outlast_any_hold_that_was_confirmed() {
    let mut ledger = Ledger::default();
    ledger.adopt(&chunk("ann", 1), MB, Millis(0));
    ledger.adopt(&tree("ann", &[2]), 100, Millis(0));
    for is_recorded in [true, false] {
        ledger.set_recorded(&tree("ann", &[2]), is_recorded);
    }
    assert!(ledger.sweep(Millis(1), DurationMs(1)).is_empty());
    assert!(ledger.give_way(Millis(HOLD.0), 0, 1).is_empty());
    assert!(ledger.sweep(Millis(HOLD.0), DurationMs(1)).is_empty());
    assert_eq!(ledger.give_way(Millis(HOLD.0 + 1), 0, 1).len(), 1);
}

#[test]
fn leader_without_room_relies_on_the_others_until_they_fail() {
    let (mut ledger, tree) = (Ledger::default(), tree("ann", &[1]));
    promise(&mut ledger, &[1], UPLOAD, 0).unwrap();
    ledger.not_stored(&chunk("ann", 1), MB, true, Millis(0));
    let is_sent = |it: &Ledger| {
        it.check_sent(&tree, &manifest(&[1]), &BTreeSet::new())
            .is_ok()
    };
    assert!(is_sent(&ledger) && ledger.check(&tree, &manifest(&[1])).is_err());
    admit(&mut ledger, "ann", &[1], 0).unwrap();
    ledger.doubt_others(&tree);
    assert!(!is_sent(&ledger));
}

#[test]
fn only_as_many_old_trees_are_released_as_make_an_upload_fit() {
    let mut ledger = Ledger::default();
    let versions: [&[u8]; 3] = [&[1, 2], &[2, 3, 4], &[5, 6, 7]];
    let trees = versions.map(|it| commit(&mut ledger, "ann", it, 0));
    let mut count = |numbers: &[u8]| {
        let full = promise(&mut ledger, numbers, UPLOAD, 0).unwrap_err();
        ledger.count_to_release(&trees[..2], &manifest(numbers).chunks, full.more, UPLOAD)
    };
    assert_eq!(count(&[11, 12, 13]), Some(1));
    assert_eq!(count(&[11, 12, 13, 14]), Some(2));
    assert_eq!(count(&[11, 12, 13, 14, 15, 16, 17]), None);
}

#[test]
fn report_examines_all_trees_only_once_after_a_loss() {
    let mut ledger = Ledger::default();
    let trees = [1, 2, 3].map(|it| commit(&mut ledger, "ann", &[it], 0));
    ledger.lost(&chunk("ann", 2));
    assert_eq!(ledger.incomplete_trees(), trees[1..2]);
    assert_eq!((ledger.incomplete.len(), ledger.bereft.len()), (1, 0));
    ledger.lost(&chunk("ann", 3));
    ledger.stored(&chunk("ann", 2), MB, Millis(0));
    assert_eq!(ledger.incomplete_trees(), trees[2..]);
}
