//! Tests admission, fetching and deletion.

use caprock_model::DurationMs;
use caprock_model::account::Work;
use caprock_model::tree::{Chunk, Digest, Manifest};
use proptest::prelude::*;

use super::*;

const MB: u32 = 1 << 20;
const UPLOAD: (u64, Work) = (10 << 20, Work::New);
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
    for missing in ledger.find_missing(owner, &manifest.chunks, UPLOAD, now)? {
        let key = Key::new(owner, missing.digest);
        ledger.admit(&key, MB, UPLOAD, now)?;
        ledger.stored(&key, MB, now);
    }
    Ok(())
}

fn commit(ledger: &mut Ledger, owner: &str, numbers: &[u8], now: i64) -> Key {
    upload(ledger, owner, numbers, now).unwrap();
    let tree = tree(owner, numbers);
    ledger.check(&tree, &manifest(numbers)).unwrap();
    ledger.begin_hold(&tree, manifest(numbers));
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
    let mut missing = |owner| ledger.find_missing(owner, chunks, UPLOAD, Millis(0));
    assert_eq!(missing("ann").unwrap(), chunks[2..3]);
    assert_eq!(missing("bob").unwrap(), chunks[..3]);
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
fn abandoned_uploads_fill_only_their_owners_share_and_leave_space_for_results() {
    let mut ledger = Ledger::default();
    upload(&mut ledger, "ann", &[1, 2, 3, 4, 5, 6, 7, 8, 9], 0).unwrap();
    let used = ledger.used();
    assert!(upload(&mut ledger, "ann", &[10, 11], 0).is_err());
    assert_eq!(ledger.used(), used);
    let result = (UPLOAD.0, Work::Accepted);
    let chunks = &manifest(&[10, 11]).chunks;
    assert!(
        ledger
            .find_missing("ann", chunks, result, Millis(0))
            .is_ok()
    );
    upload(&mut ledger, "bob", &[1, 2, 3], 0).unwrap();
}

#[test]
fn tiny_chunks_and_backups_count() {
    let mut ledger = Ledger::default();
    ledger.admit(&chunk("a", 1), 1, UPLOAD, Millis(0)).unwrap();
    assert_eq!(ledger.used(), CHARGE_MIN);
    ledger.set_backup_bytes(2 * UPLOAD.0);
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
    upload(&mut ledger, "ann", &[2], 0).unwrap();
    assert!(collect(&mut ledger, 300_000).is_empty());
    assert_eq!(collect(&mut ledger, 300_001), [chunk("ann", 1)].into());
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
    let (numbers, now) = ([1, 2, 3, 4, 5, 6, 7, 8], Millis(0));
    upload(&mut ledger, "a", &numbers, 0).unwrap();
    let (first, other) = (tree("a", &numbers), tree("b", &numbers));
    ledger.admit_tree(&first, 100, UPLOAD, now).unwrap();

    ledger.set_recorded(&other, true);
    ledger.set_manifest(&other, manifest(&numbers));
    assert!(ledger.admit_tree(&first, 100, UPLOAD, now).is_err());
    // Committing a recorded tree again adds nothing.
    ledger.admit_tree(&other, 100, UPLOAD, now).unwrap();
}
