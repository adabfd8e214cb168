//! The ledger divides attempts among days, and stays within its limit.

use super::*;

const HOUR: i64 = 3_600_000;
/// Two CPUs, one GiB and one GPU.
const ALLOCATED: Allocated = Allocated([2000, 1024, 1000]);

fn payer(team: &str, user: &str) -> Payer {
    let (team, user) = (team.to_owned(), user.to_owned());
    Payer { team, user }
}

fn hours(from: i64, to: i64) -> Period {
    Period::new(Millis(from * HOUR), Millis(to * HOUR))
}

fn query(by: &str) -> Query {
    Query::parse(
        Day::of(Millis(0)),
        [Some("1970-01-01"), Some("1972-01-01"), Some(by)],
    )
    .unwrap()
}

#[test]
fn attempt_counts_on_each_day_on_which_it_ran() {
    let mut ledger = Ledger::default();
    let used = Consumption {
        cpu_ms: Some(18 * HOUR as u64),
        gpu_ms: Some(9 * HOUR as u64),
        gpu_mem_mb_ms: Some(36 * 2048 * HOUR as u64),
        ..Consumption::default()
    };
    ledger.add_attempt(&payer("shop", "ann"), ALLOCATED, hours(18, 54), used);
    let rows = ledger.report(&query("day"), |_, _| true).rows;
    let cpus = |it: &Row| (it.attempts, it.cpu_hours_allocated, it.cpu_hours_used);
    assert_eq!(
        Vec::from_iter(rows.iter().map(cpus)),
        [
            (0, 12.0, Some(3.0)),
            (0, 48.0, Some(12.0)),
            (1, 12.0, Some(3.0))
        ]
    );
    let expected = Row {
        day: Some("1970-01-02".to_owned()),
        cpu_hours_allocated: 48.0,
        cpu_hours_used: Some(12.0),
        mem_gib_hours_allocated: 24.0,
        mem_gib_hours_used: None,
        mem_gib_hours_unmeasured: 24.0,
        gpu_hours_allocated: 24.0,
        gpu_hours_used: Some(6.0),
        gpu_mem_gib_hours_used: Some(48.0),
        ..Row::default()
    };
    assert_eq!(rows[1], expected);
}

#[test]
fn running_tasks_count_as_if_they_ended_now() {
    let (who, mut ended) = (payer("shop", "ann"), Ledger::default());
    let starts = [70, 5, 30, 31, 500];
    for start in starts {
        ended.add_attempt(&who, ALLOCATED, hours(start, 75), Consumption::default());
    }
    let running = [(
        who,
        starts.map(|it| (Millis(it * HOUR), ALLOCATED)).to_vec(),
    )]
    .into();
    let days = Day::of(Millis(24 * HOUR))..=Day::of(Millis(999 * HOUR));
    let running = Ledger::default().with_running(&days, Millis(75 * HOUR), running);
    let amounts = |ledger: &Ledger| Vec::from_iter(ledger.rows.values().map(|it| it.amounts));
    assert_eq!(amounts(&running), amounts(&ended)[1..]);
}

#[test]
fn team_with_many_users_loses_only_its_own_details() {
    let (mut ledger, unknown) = (Ledger::default(), Consumption::default());
    for user in ["ann", "bob"] {
        ledger.add_attempt(&payer("small", user), ALLOCATED, hours(0, 1), unknown);
    }
    for user in 0..300 {
        ledger.add_attempt(
            &payer("big", &user.to_string()),
            ALLOCATED,
            hours(0, 2400),
            unknown,
        );
        assert!(ledger.rows.len() <= ROWS_MAX);
    }
    let teams = ledger.report(&query("team"), |_, _| true).rows;
    let totals = teams.iter().map(|it| (it.attempts, it.gpu_hours_allocated));
    assert_eq!(Vec::from_iter(totals), [(300, 720_000.0), (2, 2.0)]);
    let users = |team| ledger.report(&query("user"), |it, _| it == Some(team)).rows;
    assert_eq!(users("small").len(), 2);
    assert_eq!(users("big")[0].user.as_deref(), Some(MERGED_USERS));
}

#[test]
fn oldest_days_are_deleted_whole_when_nothing_is_left_to_merge() {
    let mut ledger = Ledger::default();
    for team in ["a", "b", "c"] {
        ledger.add_attempt(
            &payer(team, "ann"),
            ALLOCATED,
            hours(0, 95),
            Consumption::default(),
        );
    }
    ledger.take_changed();
    ledger.shrink(8);
    assert_eq!((ledger.rows.len(), ledger.take_changed().len()), (6, 6));
    let rows = ledger.report(&query("day"), |_, _| true).rows;
    assert_eq!(rows[0].day.as_deref(), Some("1970-01-03"));
}

#[test]
fn wrong_clock_of_another_leader_adds_a_bounded_number_of_rows() {
    let (who, mut ledger) = (payer("shop", "ann"), Ledger::default());
    ledger.add_attempt(&who, ALLOCATED, hours(500_000, 9), Consumption::default());
    assert_eq!(ledger.rows.len(), 1);
    ledger.add_attempt(&who, ALLOCATED, hours(0, 500_000), Consumption::default());
    assert_eq!(ledger.rows.len(), 1 + DAYS_MAX as usize);
}

#[test]
fn query_defaults_to_thirty_days_and_rejects_what_it_cannot_answer() {
    let today: Day = "2024-03-01".parse().unwrap();
    let days = Query::parse(today, [None; 3]).unwrap().days;
    assert_eq!(days.start().to_string(), "2024-02-01");
    for parameters in [
        [Some("2023-02-29"), None, None],
        [Some("2024-3-1"), None, None],
        [None, Some("1969-12-31"), None],
        [None, Some("+10000-01-01"), None],
        [Some("2024-03-02"), None, None],
        [Some("2020-01-01"), None, None],
        [None, None, Some("team,role")],
    ] {
        assert!(Query::parse(today, parameters).is_err(), "{parameters:?}");
    }
}
