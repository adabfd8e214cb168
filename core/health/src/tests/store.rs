//! Tests the check of the store.

use caprock_proto::caprock::store::BucketReport;

use super::*;

fn with(change: impl FnOnce(&mut StoreFacts)) -> impl FnOnce(&mut Facts) {
    let mut store = StoreFacts {
        used: 899,
        limit: 1_000,
        ..StoreFacts::default()
    };
    change(&mut store);
    |facts| facts.store = Some(store)
}

#[test]
fn store_is_full_near_its_limit_or_the_floor_of_a_disk() {
    expect(Ok, "", with(|_| {}));
    expect(Warning, "store_full!", with(|it| it.used = 900));
    expect(Warning, "store_full!", with(|it| it.full_members.push(2)));
}

#[test]
fn store_is_full_whenever_results_wait() {
    let waiting = with(|it| (it.used, it.waiting_results) = (0, 1));
    expect(Warning, "store_full!", waiting);
}

#[test]
fn member_that_cannot_delete_files_is_a_warning() {
    let failing = with(|it| it.deletion_failures.push((3, "read-only".to_owned())));
    expect(Warning, "store_undeletable", failing);
}

#[test]
fn missing_chunks_are_a_warning_only_without_enough_copies() {
    let copying = with(|it| it.missing_chunks.push((2, 5)));
    expect(Ok, "store_chunks_missing", copying);
    expect(Warning, "store_few_copies!", with(|it| it.scarce_trees = 1));
}

#[test]
fn lost_tree_is_a_warning_only_while_a_job_needs_it() {
    expect(Ok, "results_lost", with(|it| it.lost_trees = 3));
    let needed = with(|it| (it.lost_trees, it.lost_workspaces) = (1, 1));
    expect(Warning, "workspaces_lost!", needed);
}

#[test]
fn bucket_that_any_member_cannot_use_is_a_warning() {
    let failing = with(|it| it.bucket_failures.push((3, "timeout".to_owned())));
    expect(Warning, "bucket_unusable!", failing);
}

#[test]
fn object_that_cannot_be_read_or_deleted_is_a_warning() {
    let reporting = |change: fn(&mut BucketReport)| {
        let mut report = BucketReport::default();
        change(&mut report);
        with(|it| it.bucket_reports = vec![(1, BucketReport::default()), (2, report)])
    };
    expect(Ok, "", reporting(|it| it.undeleted_chunks = 5));
    let unreadable = reporting(|it| it.unreadable_chunks = 1);
    expect(Warning, "bucket_unreadable!", unreadable);
    let denied = reporting(|it| it.deletion_failure = "AccessDenied".to_owned());
    expect(Warning, "bucket_keeps_files", denied);
    let versioned = reporting(|it| it.keeps_versions = true);
    expect(Warning, "bucket_keeps_files", versioned);
    let expiring = reporting(|it| it.expires_objects = true);
    expect(Warning, "bucket_expires_files", expiring);
}

#[test]
fn unfinished_move_is_never_rounded_to_nothing() {
    let checks = verdict(with(|it| it.moving = 1)).checks;
    assert!(
        checks
            .iter()
            .any(|it| it.detail.ends_with("0.1 MB left to move"))
    );
}
