//! Each checker accepts a history that keeps its promise, and rejects one that breaks it.

use super::*;

const SECOND: u64 = 1_000_000_000;

/// Returns the number of violations among events that are one second apart, from second 1 on.
fn violations(checker: fn(&[Timed<'_>]) -> Finding, events: &[Event]) -> usize {
    let timed: Vec<_> = (1..).map(|second| second * SECOND).zip(events).collect();
    checker(&timed).count
}

fn secret() -> Item {
    Item::Secret("s".to_owned())
}

fn acknowledged(item: Item, second: u64) -> Event {
    let began = second * SECOND;
    Event::Acknowledged { item, began }
}

fn listed(items: &[Item], second: u64) -> Event {
    let (items, began) = (items.to_vec(), second * SECOND);
    Event::Listed { items, began }
}

fn forfeited(second: u64) -> Event {
    let since = second * SECOND;
    Event::Forfeited { since }
}

fn started(id: u64, data: Option<&str>) -> Event {
    let (name, data) = ("a".to_owned(), data.map(str::to_owned));
    Event::Started { name, id, data }
}

fn agreed(name: &str) -> Event {
    let name = name.to_owned();
    Event::Agreed { name }
}

#[test]
fn acknowledged_change_must_be_in_every_later_list() {
    let set = || acknowledged(secret(), 0);
    assert_eq!(violations(changes, &[set(), listed(&[secret()], 2)]), 0);
    let lost_later = [set(), listed(&[secret()], 2), listed(&[], 3)];
    assert_eq!(violations(changes, &lost_later), 1);
    let concurrent = [set(), listed(&[], 0), listed(&[], 3)];
    assert_eq!(violations(changes, &concurrent[..2]), 0);
    assert_eq!(violations(changes, &concurrent), 1);
    let released = Event::Released { item: secret() };
    assert_eq!(violations(changes, &[set(), released, listed(&[], 3)]), 0);
}

#[test]
fn restore_excuses_only_the_changes_between_the_backup_and_itself() {
    let lost = |first, second| violations(changes, &[first, second, listed(&[], 3)]);
    assert_eq!(lost(acknowledged(secret(), 0), forfeited(0)), 0);
    assert_eq!(lost(acknowledged(secret(), 0), forfeited(2)), 1);
    assert_eq!(lost(forfeited(0), acknowledged(secret(), 2)), 1);
    let volume = Item::Volume("v".to_owned());
    assert_eq!(lost(acknowledged(volume, 0), forfeited(0)), 1);
}

#[test]
fn wrong_secret_and_empty_volume_are_found() {
    let read = |found: &str| Event::Read {
        expected: "x".to_owned(),
        found: found.to_owned(),
    };
    assert_eq!(violations(secrets, &[read("x"), read("")]), 1);
    let starts = [
        started(1, Some("x")),
        started(2, Some("x")),
        started(2, Some("y")),
    ];
    assert_eq!(violations(volumes, &starts[..2]), 0);
    assert_eq!(violations(volumes, &starts), 1);
}

#[test]
fn stall_counts_only_while_a_majority_should_run() {
    let (set, late) = (acknowledged(secret(), 0), STALL + SECOND);
    let (up, down) = (Event::Available, Event::Unavailable);
    assert_eq!(quorum(&[(0, &up), (late, &set)]).count, 1);
    assert_eq!(quorum(&[(0, &up), (late, &down)]).count, 1);
    let outage = [
        (0, &up),
        (1, &down),
        (late, &set),
        (late, &up),
        (late, &set),
    ];
    assert_eq!(quorum(&outage).count, 0);
    let (name, detail) = Default::default();
    assert_eq!(
        violations(quorum, &[Event::MasterExited { name, detail }]),
        1
    );
}

#[test]
fn agreement_allows_one_later_kill_of_its_own_service() {
    let exited = || Event::Exited {
        name: "a".to_owned(),
    };
    assert_eq!(violations(services, &[agreed("a"), exited()]), 0);
    assert_eq!(violations(services, &[exited(), agreed("a")]), 1);
    assert_eq!(violations(services, &[agreed("b"), exited()]), 1);
    assert_eq!(violations(services, &[agreed("a"), exited(), exited()]), 1);
}

#[test]
fn agreement_allows_one_repetition_of_a_job() {
    let run = |id| started(id, None);
    assert_eq!(violations(jobs, &[run(1), run(2)]), 0);
    assert_eq!(violations(jobs, &[run(1), run(1)]), 1);
    assert_eq!(violations(jobs, &[run(1), agreed("a"), run(1)]), 0);
    assert_eq!(violations(jobs, &[run(1), agreed("a"), run(1), run(1)]), 1);
}

#[test]
fn replica_keeps_its_data_and_never_gets_an_older_release() {
    let start = |index, release, found| Event::Converted {
        index,
        release,
        found,
    };
    let then = |next| violations(releases, &[start(0, 2, 0), next]);
    assert_eq!(
        [start(0, 2, 2), start(0, 3, 2), start(1, 1, 0)].map(then),
        [0; 3]
    );
    assert_eq!([start(0, 1, 2), start(0, 2, 0)].map(then), [1; 2]);
}

#[test]
fn run_that_is_stuck_or_has_checked_nothing_fails() {
    let stuck = Event::Stuck {
        error: String::new(),
    };
    assert_eq!(violations(procedures, &[stuck]), 1);
    assert!(check(&[]).findings.iter().all(|finding| finding.count == 1));
}
