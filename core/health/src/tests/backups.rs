//! Tests the check of scheduled snapshots.

use super::*;

fn report(age_ms: i64, uptime_ms: i64, has_command: bool) -> BackupStatus {
    BackupStatus {
        interval_ms: 100,
        has_command,
        last_ms: NOW_MS - age_ms,
        since_ms: NOW_MS - uptime_ms,
        now_ms: NOW_MS,
        lacks_workspaces: false,
    }
}

fn set(facts: &mut Facts, leader: BackupStatus, follower: BackupStatus) {
    facts.quorum.own.backup = Some(leader);
    facts.followers = vec![QuorumStatusResponse {
        member: Some(facts.quorum.own.members[1].clone()),
        backup: Some(follower),
        ..QuorumStatusResponse::default()
    }];
}

#[test]
fn backup_is_overdue_after_two_intervals() {
    for (age_ms, uptime_ms, status, kinds) in [
        (200, 999, Ok, ""),
        (201, 200, Warning, "snapshots_overdue"),
        (201, 201, Warning, "snapshots_overdue!"),
    ] {
        expect(status, kinds, |it| {
            it.quorum.own.backup = Some(report(age_ms, uptime_ms, false));
        });
    }
}

#[test]
fn local_snapshots_do_not_count_if_any_master_has_a_command() {
    expect(Warning, "snapshots_overdue!", |it| {
        set(it, report(0, 999, false), report(201, 999, true));
    });
}

#[test]
fn one_master_that_copies_is_enough_and_the_others_are_named() {
    for (leader, named) in [
        (report(201, 999, true), "those of member 1 fail"),
        (BackupStatus::default(), "member 1 has no --snapshot-dir"),
    ] {
        let verdict = verdict(|it| set(it, leader, report(0, 999, true)));
        assert_eq!(verdict.status, Ok);
        assert!(verdict.checks.iter().any(|it| it.detail.contains(named)));
    }
}

#[test]
fn backup_is_incomplete_if_no_master_has_saved_all_workspaces() {
    let (whole, mut lacking) = (report(0, 999, false), report(0, 999, false));
    lacking.lacks_workspaces = true;
    expect(Ok, "", |it| set(it, lacking, whole));
    expect(Warning, "backups_incomplete!", |it| {
        set(it, lacking, lacking);
    });
}
