//! Tests for the reconnect grace, and for SUBSCRIBE calls that arrive late.

use std::collections::VecDeque;

use caprock_leader::{Caller, Config, Input, MOVED, Reply};
use caprock_model::DurationMs;
use caprock_proto::caprock::registry::SubscribeAttempt;
use caprock_proto::mesos::v1::FrameworkInfo;
use caprock_proto::mesos::v1::scheduler::call::Subscribe;

use crate::harness::{Harness, Scheduler, framework_info};

const FAILED_OVER: &str = "Framework failed over";

fn call(of: Option<&Scheduler>, failover_timeout: Option<f64>) -> Subscribe {
    Subscribe {
        framework_info: FrameworkInfo {
            id: of.map(|it| it.id.as_str().into()),
            failover_timeout,
            ..framework_info(&[])
        },
        ..Subscribe::default()
    }
}

fn attempt(scheduler: &str, number: u64, moves: bool) -> Caller {
    let scheduler = scheduler.to_owned();
    Caller {
        idempotency_key: Some(scheduler.clone()),
        attempt: Some(Box::new(SubscribeAttempt {
            scheduler,
            number,
            moves,
        })),
        ..Caller::default()
    }
}

/// Returns the text of the stream's ERROR event, which is empty if there is none.
fn error(harness: &Harness, scheduler: &Scheduler) -> String {
    let events = harness.events(scheduler.session);
    let error = events.iter().find_map(|event| event.error.clone());
    error.unwrap_or_default().message
}

fn exists(harness: &Harness, scheduler: &Scheduler) -> bool {
    harness
        .registry
        .framework(&scheduler.id.as_str().into())
        .is_some()
}

#[track_caller]
fn assert_removed_after(harness: &mut Harness, scheduler: &Scheduler, seconds: i64) {
    harness.pass(seconds * 1_000 - 1);
    assert!(exists(harness, scheduler));
    harness.pass(1);
    assert!(!exists(harness, scheduler));
}

#[test]
fn only_connected_frameworks_get_the_grace_across_elections() {
    let mut harness = Harness::new();
    let connected = harness.subscribe_as(call(None, None));
    let [left, returned] = [(); 2].map(|()| harness.subscribe_as(call(None, Some(5.0))));
    harness.step(Input::SessionClosed(left.session));
    harness.step(Input::SessionClosed(returned.session));
    harness.subscribe_as(call(Some(&returned), None));
    for _ in 0..3 {
        harness.pass(2_000);
        harness.elect();
    }
    assert_removed_after(&mut harness, &left, 5);
    assert!(exists(&harness, &returned));
    assert_removed_after(&mut harness, &connected, 595);
}

#[test]
fn explicit_grace_applies() {
    let mut harness = Harness::with(Config {
        reconnect_grace: DurationMs(7_000),
        ..Config::default()
    });
    let scheduler = harness.subscribe_as(call(None, None));
    harness.elect();
    assert_removed_after(&mut harness, &scheduler, 7);
}

#[test]
fn departure_that_fails_to_commit_earns_no_grace() {
    let mut harness = Harness::new();
    let scheduler = harness.subscribe_as(call(None, None));
    harness.log_refuses = true;
    harness.step(Input::SessionClosed(scheduler.session));
    harness.log_refuses = false;
    harness.pass(5_000);
    assert!(!exists(&harness, &scheduler));
}

#[test]
fn subscription_with_an_unknown_outcome_keeps_the_grace() {
    let mut harness = Harness::new();
    let scheduler = harness.subscribe_as(call(None, None));
    harness.elect();
    harness.answers_are_lost = true;
    harness.subscribe_as(call(Some(&scheduler), None));
    harness.answers_are_lost = false;
    assert_removed_after(&mut harness, &scheduler, 600);
}

#[test]
fn scheduler_that_gave_up_on_a_frozen_leader_has_not_left() {
    for (paused, later, stays) in [(80_000, 0, true), (80_000, 9_000, false), (3_000, 0, false)] {
        let mut harness = Harness::new();
        let scheduler = harness.subscribe_as(call(None, None));
        harness.leader.set_paused(DurationMs(paused));
        harness.pass(later);
        harness.step(Input::SessionClosed(scheduler.session));
        assert_eq!(exists(&harness, &scheduler), stays, "{paused} {later}");
    }
}

#[test]
fn late_attempt_changes_nothing_even_after_an_election() {
    let mut harness = Harness::new();
    let first = harness.subscribe_by(attempt("a", 1, false), call(None, None));
    let again = || call(Some(&first), None);
    let current = harness.subscribe_by(attempt("a", 10, true), again());
    assert_eq!(error(&harness, &first), MOVED);
    harness.step(Input::SessionClosed(first.session));
    for _ in 0..2 {
        for resumes in [false, true] {
            let late = harness.subscribe_by(
                Caller {
                    resumes,
                    ..attempt("a", 9, false)
                },
                again(),
            );
            assert_eq!(error(&harness, &late), MOVED);
            harness.step(Input::SessionClosed(late.session));
        }
        assert_eq!(error(&harness, &current), "");
        harness.elect();
    }
    let resumed = Caller {
        resumes: true,
        ..attempt("a", 10, true)
    };
    assert_eq!(harness.subscribe_by(resumed, again()).id, first.id);
}

#[test]
fn late_attempt_is_not_proposed_behind_a_later_one() {
    let mut harness = Harness::new();
    let first = harness.subscribe_by(attempt("a", 1, false), call(None, None));
    harness.held = Some(VecDeque::new());
    harness.subscribe_by(attempt("a", 3, true), call(Some(&first), None));
    let late = harness.subscribe_by(attempt("a", 2, true), call(Some(&first), None));
    assert_eq!(error(&harness, &late), MOVED);
}

#[test]
fn first_attempts_create_one_framework_and_the_highest_keeps_it() {
    for order in [[1, 2], [2, 1]] {
        let mut harness = Harness::new();
        let streams =
            order.map(|it| harness.subscribe_by(attempt("a", it, false), call(None, None)));
        let expected = order.map(|it| if it == 1 { MOVED } else { "" });
        assert_eq!(streams.map(|it| error(&harness, &it)), expected);
        assert_eq!(harness.registry.frameworks().count(), 1);
    }
}

#[test]
fn moving_scheduler_does_not_evict_its_successor() {
    for successor in [attempt("b", 1, false), Caller::default()] {
        let mut harness = Harness::new();
        let first = harness.subscribe_by(attempt("a", 1, false), call(None, None));
        let again = || call(Some(&first), None);
        let successor = harness.subscribe_by(successor, again());
        assert_eq!(error(&harness, &first), FAILED_OVER);
        for number in [2, 3] {
            let moved = harness.subscribe_by(attempt("a", number, true), again());
            assert_eq!(error(&harness, &moved), FAILED_OVER);
            assert_eq!(error(&harness, &successor), "");
            harness.elect();
        }
        let takeover = harness.subscribe_by(attempt("a", 4, false), again());
        assert_eq!(takeover.id, first.id);
    }
}

#[test]
fn delayed_subscribe_without_a_number_replaces_only_an_older_stream() {
    for (delay, is_refused) in [(20_000, true), (5_000, false)] {
        let mut harness = Harness::new();
        let current = harness.subscribe_as(call(None, None));
        harness.pass(10_000);
        let caller = Caller {
            delay: Some(DurationMs(delay)),
            ..Caller::default()
        };
        let id = Some(current.id.clone());
        let (request, _) = harness.send_subscribe(caller, id, call(Some(&current), None));
        let reply = harness.reply_to(request);
        assert_eq!(matches!(reply, Reply::Unavailable(_)), is_refused);
        assert_eq!(harness.is_closed(current.session), !is_refused);
    }
}
