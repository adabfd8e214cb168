//! Tests of the verdict and the schedule.

use std::collections::{BTreeMap, BTreeSet};

use super::schedule::{self, Fault};
use super::*;
use crate::Status;

const LIMIT_MS: u64 = 1000;

/// Returns a drill whose leader was killed at 100 ms and replaced at 200 ms.
fn after_a_failover(probes: &[Probe]) -> Record {
    let mut record = Record::new(1, LIMIT_MS);
    record.rounds.push(Round {
        fault: Fault::Kill,
        member: 1,
        begin_ms: 100,
        resumed_ms: Some(400),
    });
    record.elections.push(Election {
        at_ms: 200,
        member: 2,
        leaderless_ms: None,
    });
    for probe in probes {
        record.probe(*probe).begin(300);
        record.probe(*probe).succeed(310);
    }
    record
}

fn report(record: &Record, now_ms: u64) -> Report {
    let report = Report::new(String::new(), record, now_ms, Vec::new(), Vec::new());
    assert_eq!(
        record.is_violated(now_ms),
        report.verdict == Outcome::Broken
    );
    report
}

fn see(record: &mut Record, now_ms: u64, is_connected: bool, subscription: i64) {
    let sighting = Sighting {
        name: "<b>spark".to_owned(),
        is_connected,
        subscription,
    };
    record.note_frameworks(now_ms, BTreeMap::from([("f".to_owned(), sighting)]));
}

#[test]
fn gap_lasts_from_the_first_attempt_and_counts_before_it_ends() {
    let mut record = after_a_failover(&Probe::ALL);
    record.probe(Probe::Write).begin(500);
    record.probe(Probe::Write).fail("no leader".to_owned());
    record.probe(Probe::Write).begin(1400);
    assert_eq!(report(&record, 1500).verdict, Outcome::Clean);
    assert!(
        report(&record, 1501)
            .to_string()
            .contains("1.0 s: no leader")
    );
    record.probe(Probe::Write).succeed(1600);
    let report = report(&record, 9000);
    assert_eq!(report.verdict, Outcome::Broken);
    assert_eq!(report.probes[0].longest_gap_ms, Some(1100));
}

#[test]
fn probe_that_ran_only_under_the_old_leader_is_unchecked() {
    let mut record = after_a_failover(&[Probe::Write, Probe::Read, Probe::Stream, Probe::Lookup]);
    record.probe(Probe::Job).begin(100);
    record.probe(Probe::Job).succeed(110);
    assert!(!record.has_resumed());
    record.probe(Probe::Job).begin(300);
    record.probe(Probe::Job).skip("full".to_owned());
    assert!(record.has_resumed());
    let finding = &report(&record, 9000).findings[Probe::Job as usize];
    assert_eq!(
        (finding.status, finding.note.as_deref()),
        (Status::Unchecked, Some("full"))
    );
}

#[test]
fn outage_without_an_election_stays_open_until_a_success() {
    let mut record = after_a_failover(&Probe::ALL);
    record.probe(Probe::Read).begin(500);
    record.probe(Probe::Read).begin(700);
    assert!(record.has_resumed() && record.has_open_gap_from(600));
    record.probe(Probe::Read).succeed(800);
    record.probe(Probe::Read).begin(900);
    assert!(!record.has_open_gap_from(600));
}

#[test]
fn drill_without_a_failover_is_not_clean() {
    assert_eq!(
        report(&Record::new(1, LIMIT_MS), 500).verdict,
        Outcome::Incomplete
    );
}

#[test]
fn read_must_not_be_older_than_an_acknowledged_write() {
    for (returned, is_stale) in [
        (Some(6), false),
        (Some(5), false),
        (Some(4), true),
        (None, true),
    ] {
        let mut record = after_a_failover(&Probe::ALL);
        record.note_read(5, returned);
        assert_eq!(report(&record, 500).verdict == Outcome::Broken, is_stale);
    }
}

#[test]
fn framework_is_away_from_its_last_sighting() {
    let mut record = after_a_failover(&Probe::ALL);
    see(&mut record, 10, false, 1);
    assert!(!record.has_frameworks(), "it had left before the drill");
    see(&mut record, 90, true, 2);
    see(&mut record, 300, true, 3);
    assert_eq!(report(&record, 500).frameworks[0].longest_gap_ms, Some(210));
    assert_eq!(record.framework_failovers(), 1);
    see(&mut record, 600, false, 3);
    assert!(!record.has_resumed());
    let report = report(&record, 1301);
    assert_eq!(report.verdict, Outcome::Broken);
    assert!(report.html().contains("&lt;b&gt;spark") && !report.html().contains("<b>"));
}

#[test]
fn writes_are_rare_unless_a_read_hangs() {
    let mut record = after_a_failover(&Probe::ALL);
    assert!(!record.is_due(Probe::Write, 310, 1000));
    record.probe(Probe::Read).begin(800);
    assert!(record.is_due(Probe::Write, 310, 1000));
}

fn task(id: &str, life: Life) -> Task {
    Task {
        key: ("f".to_owned(), id.to_owned()),
        life,
        place: None,
        unacknowledged: None,
    }
}

/// Counts lost tasks, ignored updates and doubled tasks in listings that are four seconds apart.
fn violations(listings: &[&[Task]], is_registered: bool) -> [usize; 3] {
    let frameworks = BTreeSet::from_iter(is_registered.then(|| "f".to_owned()));
    let mut census = Census::default();
    for (now_ms, tasks) in (0..).step_by(4000).zip(listings) {
        census.note(now_ms, tasks, &frameworks, 8000);
    }
    census.findings(&[]).map(|it| it.count)
}

#[test]
fn task_is_lost_only_during_the_drill_and_not_by_leaving_the_history() {
    let (live, lost) = (
        || task("a", Life::Live),
        || task("a", Life::Lost("TASK_LOST")),
    );
    let done = |id| task(id, Life::Completed);
    assert_eq!(violations(&[&[live()], &[lost()]], true), [1, 0, 0]);
    assert_eq!(violations(&[&[lost()], &[lost()]], true), [0, 0, 0]);
    assert_eq!(violations(&[&[live()], &[done("a")]], true), [0, 0, 0]);
    assert_eq!(
        violations(&[&[live(), done("b")], &[done("b")]], true),
        [1, 0, 0]
    );
    assert_eq!(
        violations(&[&[live(), done("b")], &[done("c")]], true),
        [0, 0, 0]
    );
}

#[test]
fn update_is_ignored_after_the_limit_or_when_its_framework_abandons_it() {
    let waits = &[Task {
        unacknowledged: Some("TASK_FINISHED"),
        ..task("a", Life::Live)
    }][..];
    let done = &[task("a", Life::Completed)][..];
    assert_eq!(violations(&[waits, waits, waits], true), [0, 1, 0]);
    assert_eq!(violations(&[waits, waits, done], true), [0, 0, 0]);
    assert_eq!(violations(&[waits, waits, done], false), [0, 1, 0]);
    assert_eq!(violations(&[waits, done], false), [0, 0, 0]);
}

#[test]
fn batch_task_may_be_retried_but_not_doubled() {
    let attempt = |id| Task {
        place: Some((7, 0)),
        ..task(id, Life::Live)
    };
    assert_eq!(
        violations(&[&[], &[attempt("a")], &[attempt("b")]], true),
        [0, 0, 0]
    );
    assert_eq!(
        violations(&[&[], &[attempt("a"), attempt("b")], &[]], true),
        [0, 0, 1]
    );
}

#[test]
fn transfers_return_to_the_leader_and_breaks_start_with_it() {
    for (fault, expected) in [(Fault::Transfer, [1, 4, 7]), (Fault::Break, [7, 1, 4])] {
        let steps = schedule::in_turn(fault, vec![1, 4, 7], 7).take(3);
        assert_eq!(Vec::from_iter(steps.map(|it| it.member)), expected);
    }
}

#[test]
fn every_seed_gives_each_voter_each_fault_in_its_own_order() {
    let steps = |seed| {
        let steps = schedule::seeded(seed, vec![1, 2, 3]).take(9);
        Vec::from_iter(steps.map(|it| (it.fault, it.member)))
    };
    for seed in 0..20 {
        assert_eq!(BTreeSet::from_iter(steps(seed)).len(), 9);
        assert_ne!(steps(seed), steps(seed + 1));
    }
}
