//! Tests of the verdict and the schedule.

use std::collections::{BTreeMap, BTreeSet};

use super::schedule::{self, Fault, Schedule};
use super::*;
use crate::Status;

const LIMIT_MS: u64 = 1000;

/// Returns a drill whose leader was killed at 100 ms and replaced at 200 ms.
fn after_a_failover(probes: &[Probe]) -> Record {
    let mut record = Record::new(1, LIMIT_MS);
    record.rounds.push(Round {
        resumed_ms: Some(400),
        ..Round::new(Fault::Kill, 1, 100)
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
    let (about, work) = (About::default(), Work::default());
    let report = Report::new(about, record, &work, now_ms, Vec::new(), Vec::new());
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
    let mut record = after_a_failover(&Probe::BUILT_IN);
    record.probe(Probe::Write).begin(500);
    record.probe(Probe::Write).fail("no leader".to_owned());
    record.probe(Probe::Write).begin(1400);
    assert_eq!(report(&record, 1500).verdict, Outcome::Clean);
    assert!(report(&record, 1501).to_string().contains("1s: no leader"));
    record.probe(Probe::Write).succeed(1600);
    let report = report(&record, 9000);
    assert_eq!(report.verdict, Outcome::Broken);
    assert_eq!(report.probes[0].longest_gap_ms, Some(1100));
}

#[test]
fn each_excessive_gap_is_a_violation_with_its_last_error() {
    let mut record = after_a_failover(&Probe::BUILT_IN);
    for (begin_ms, error) in [(1000, "first"), (5000, "second")] {
        record.probe(Probe::Write).begin(begin_ms);
        record.probe(Probe::Write).fail(error.to_owned());
        record.probe(Probe::Write).succeed(begin_ms + 2000);
    }
    let text = report(&record, 9000).to_string();
    assert!(text.contains("s: first") && text.contains("s: second"));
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
    let mut record = after_a_failover(&Probe::BUILT_IN);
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
        let mut record = after_a_failover(&Probe::BUILT_IN);
        record.note_read(5, returned);
        assert_eq!(report(&record, 500).verdict == Outcome::Broken, is_stale);
    }
}

#[test]
fn framework_is_away_from_its_last_sighting() {
    let mut record = after_a_failover(&Probe::BUILT_IN);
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
    let mut record = after_a_failover(&Probe::BUILT_IN);
    assert!(!record.is_due(Probe::Write, 310, 1000));
    record.probe(Probe::Read).begin(800);
    assert!(record.is_due(Probe::Write, 310, 1000));
}

#[test]
fn own_probe_is_judged_and_drawn_only_if_there_is_one() {
    let mut record = after_a_failover(&Probe::BUILT_IN);
    assert!(!report(&record, 500).html().contains("custom"));
    record.probe(Probe::Custom).begin(150);
    record.probe(Probe::Custom).fail("status 502".to_owned());
    assert!(!record.has_resumed());
    let report = report(&record, 1151);
    assert!(report.to_string().contains("BROKEN    your own probe"));
    assert!(report.html().contains(">custom</text>"));
}

#[test]
fn probes_must_succeed_again_after_a_follower_is_down() {
    let mut record = after_a_failover(&Probe::BUILT_IN);
    record.rounds.push(Round {
        follower_down_ms: Some(600),
        ..Round::new(Fault::BreakFollower, 3, 500)
    });
    assert!(!record.has_resumed());
    for probe in Probe::BUILT_IN {
        record.probe(probe).begin(600);
        record.probe(probe).succeed(610);
    }
    assert!(record.has_resumed());
    record.rounds[1].resumed_ms = Some(610);
    assert_eq!(report(&record, 700).findings[0].checked, 2);
}

#[test]
fn gap_late_in_a_lasting_fault_belongs_to_its_round() {
    let mut record = after_a_failover(&Probe::BUILT_IN);
    record.probe(Probe::Read).begin(5000);
    record.probe(Probe::Read).succeed(5700);
    let gap = |record: &Record| report(record, 9000).rounds[0].gaps_ms[&Probe::Read];
    assert_eq!(gap(&record), Some(10));
    record.rounds[0].held_until_ms = Some(8000);
    assert_eq!(gap(&record), Some(700));
}

#[test]
fn persistent_drill_outlasts_a_violation_but_not_its_deadline() {
    let mut record = after_a_failover(&Probe::BUILT_IN);
    let all = [
        Persistence::None,
        Persistence::UntilGapOf(5000),
        Persistence::Until(8000),
    ];
    let stops = |record: &Record, now_ms| all.map(|it| record.must_stop(now_ms, it));
    assert_eq!(stops(&record, 9000), [false; 3]);
    record.probe(Probe::Read).begin(1000);
    assert_eq!(stops(&record, 2001), [true, false, false]);
    assert_eq!(stops(&record, 6001), [true, true, false]);
    record.probe(Probe::Read).succeed(7000);
    assert_eq!(stops(&record, 8000), [true, false, true]);
}

#[test]
fn job_on_a_dead_agent_is_excused_only_if_its_leader_could_not_know() {
    let listing = |responds, fault_hits_it| {
        let agent = Attendance {
            is_active: true,
            is_beside_victim: fault_hits_it,
            responds: Some(responds),
            ..Attendance::default()
        };
        BTreeMap::from([("a".to_owned(), agent)])
    };
    for (fault, submitted_ms, is_excused) in [
        (Fault::Break, 199, true),
        (Fault::Break, 200, false),
        (Fault::Transfer, 199, false),
    ] {
        let mut record = after_a_failover(&[]);
        record.rounds[0] = Round::new(fault, 1, 100);
        record.note_agents(0, &listing(true, false));
        record.note_agents(250, &listing(false, record.victim().is_some()));
        assert_eq!(record.excuses_job("a", submitted_ms), is_excused);
        assert!(!record.excuses_job("b", submitted_ms));
    }
}

#[test]
fn leadership_returns_to_the_previous_leader_unless_that_is_broken() {
    let mut record = after_a_failover(&[]);
    record.elections[0].member = 3;
    record.rounds[0] = Round::new(Fault::Transfer, 2, 100);
    assert_eq!(record.successors_of(2, &[1, 2, 3]), [3, 1]);
    assert!(record.successors_of(3, &[1, 2, 3]).is_empty());
    record.rounds[0] = Round::new(Fault::Break, 3, 100);
    assert_eq!(record.successors_of(2, &[1, 2, 3]), [1]);
}

#[test]
fn junit_has_each_result_and_keeps_the_users_text_as_text() {
    let mut record = after_a_failover(&Probe::BUILT_IN);
    record.rounds[0].election_timeout_ms = Some(400);
    record.probe(Probe::Custom).begin(150);
    record.probe(Probe::Custom).fail("<b>\u{1b}[0m".to_owned());
    let mut report = report(&record, 1151);
    report
        .about
        .commands
        .insert("break", "a && \"b\"".to_owned());
    report.errors.push("interrupted".to_owned());
    let xml = report.junit();
    for expected in [
        r#"tests="9" failures="1" errors="1" skipped="2" time="1.151""#,
        r#"<property name="break" value="a &amp;&amp; &quot;b&quot;"/>"#,
        "&lt;b&gt;\u{fffd}[0m</failure>",
        r#"<error message="interrupted">"#,
        "election timeout  400ms",
    ] {
        assert!(xml.contains(expected), "{expected} is not in {xml}");
    }
}

fn task(id: &str, life: Life) -> Task {
    Task::new(("f".to_owned(), id.to_owned()), "agent", life)
}

/// Counts lost tasks, ignored updates and doubled tasks in listings that are four seconds apart.
fn violations(listings: &[&[Task]], is_registered: bool) -> [usize; 3] {
    violations_in(&[], listings, is_registered)
}

fn violations_in(rounds: &[Round], listings: &[&[Task]], is_registered: bool) -> [usize; 3] {
    let mut census = Census::default();
    for (now_ms, tasks) in (0..).step_by(4000).zip(listings) {
        let listing = Listing {
            tasks: tasks.to_vec(),
            frameworks: BTreeSet::from_iter(is_registered.then(|| "f".to_owned())),
            ..Listing::default()
        };
        census.note(now_ms, &listing, rounds, 8000);
    }
    census.findings(&[], rounds).map(|it| it.count)
}

fn batch_task(id: &str) -> Task {
    let job = JobTask {
        id: 7,
        index: 0,
        name: "sweep".to_owned(),
        is_service: false,
        works: true,
    };
    Task {
        job: Some(job),
        ..task(id, Life::Live)
    }
}

#[test]
fn task_is_excused_only_if_its_agent_went_away_in_that_round() {
    let round = |agent: &str| Round {
        agents_away: [(agent.to_owned(), "m1".to_owned())].into(),
        ..Round::new(Fault::Break, 1, 0)
    };
    let waits = Task {
        unacknowledged: Some("TASK_RUNNING"),
        ..batch_task("a")
    };
    let before = &[waits, batch_task("b")][..];
    let listings = [
        before,
        before,
        before,
        &[task("a", Life::Lost("TASK_GONE"))],
    ];
    assert_eq!(violations_in(&[round("agent")], &listings, true), [0; 3]);
    assert_eq!(violations_in(&[round("other")], &listings, true), [1; 3]);
    let later = [round("agent"), round("other")];
    assert_eq!(violations_in(&later, &listings, true), [1; 3]);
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
    let attempt = batch_task;
    assert_eq!(
        violations(&[&[], &[attempt("a")], &[attempt("b")]], true),
        [0, 0, 0]
    );
    assert_eq!(
        violations(&[&[], &[attempt("a"), attempt("b")], &[]], true),
        [0, 0, 1]
    );
}

/// Returns the members of the rounds, each of which finds these voters under the leader 7.
fn members(schedule: &Schedule, voters: &[&[u64]]) -> Vec<u64> {
    let mut past = Vec::new();
    for voters in voters {
        past.push(schedule.next(&past, voters, 7).unwrap().member);
    }
    past
}

#[test]
fn transfers_return_to_the_leader_and_breaks_start_with_it() {
    for (fault, expected) in [
        (Fault::Transfer, [1, 4, 7, 1]),
        (Fault::Break, [7, 1, 4, 7]),
        (Fault::BreakFollower, [1, 4, 1, 4]),
    ] {
        let schedule = Schedule::in_turn(fault, vec![1, 4, 7], 7);
        assert_eq!(members(&schedule, &[&[1, 4, 7][..]; 4]), expected);
    }
}

#[test]
fn spare_with_a_vote_takes_the_place_of_its_voter() {
    let schedule = Schedule::in_turn(Fault::Break, vec![1, 4, 7], 1);
    let voters: [&[u64]; 4] = [&[1, 4, 7], &[2, 4, 7], &[2, 4, 7], &[2, 4, 7]];
    assert_eq!(members(&schedule, &voters), [1, 4, 7, 2]);
}

#[test]
fn every_seed_begins_with_the_master_of_the_scheduler() {
    assert_eq!(
        schedule::master_of_scheduler(&[(1, 2), (2, 0), (3, 1)], 1),
        3
    );
    assert_eq!(
        schedule::master_of_scheduler(&[(1, 0), (2, 1), (3, 0)], 2),
        2
    );
    for seed in 0..20 {
        let schedule = Schedule::Seeded {
            seed,
            voters: vec![1, 2, 3],
            first: 2,
        };
        let members = members(&schedule, &[&[1, 2, 3][..]; 6]);
        assert_eq!(members[0], 2);
        for fault in members.chunks(3) {
            assert_eq!(BTreeSet::from_iter(fault).len(), 3);
        }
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
