//! The decision for each way in which a disk fills. All amounts are megabytes, and 1280 should be
//! free.

use super::*;

const WANTED: u64 = 1280;

type Users<'a> = &'a [(&'a str, Usage)];
/// What is free and used, and what the agent does about it.
type Step<'a> = (u64, Users<'a>, &'a str);

fn files(own: u64) -> Usage {
    Usage {
        own,
        may_stop: true,
        ..Usage::default()
    }
}

fn logs(logs: u64) -> Usage {
    Usage { logs, ..files(0) }
}

/// Describes a database whose volume has a size of 1000.
fn volume(volumes: u64) -> Usage {
    Usage {
        volumes,
        volume_size: 1000,
        ..files(0).within(1000)
    }
}

impl Usage {
    fn within(self, share: u64) -> Self {
        Self { share, ..self }
    }

    fn unconfined(self) -> Self {
        let may_stop = false;
        Self { may_stop, ..self }
    }
}

fn four(usage: Usage) -> [(&'static str, Usage); 4] {
    ["a", "b", "c", "d"].map(|id| (id, usage))
}

/// Takes one step every 10 seconds. A step without a shortage is a baseline.
#[track_caller]
fn check_from(mut history: History, steps: &[Step<'_>]) {
    for (number, (free, users, expected)) in (0..).zip(steps) {
        let at = Millis(number * 10_000);
        let now = Sample {
            free: *free,
            lack: WANTED.saturating_sub(*free),
            users: users.iter().map(|(id, it)| ((*id).into(), *it)).collect(),
        };
        if now.lack == 0 {
            history.note_baseline(now);
            continue;
        }
        history.note(at, &now);
        let decided = match decide(&history, at, &now) {
            Remedy::DeleteLogs(owners) => {
                let names = Vec::from_iter(owners.iter().map(ContainerId::as_str));
                format!("logs of {}", names.join(" "))
            }
            Remedy::Stop(victim) => format!("stop {victim}"),
            Remedy::Watch => "watch".to_owned(),
            Remedy::Spare => "spare".to_owned(),
        };
        assert_eq!(decided, *expected, "step {number}");
    }
}

macro_rules! cases {
    ($($(#[$note:meta])* $name:ident: $steps:expr;)*) => {$(
        $(#[$note])*
        #[test]
        fn $name() {
            check_from(History::default(), &$steps);
        }
    )*};
}

cases! {
    output_of_a_bystander_stays_when_the_culprit_is_stopped: [
        (2800, &[("shop", logs(3).within(100)), ("blog", logs(3))], ""),
        (300, &[("shop", logs(3).within(100)), ("blog", logs(3)), ("hog", files(2500))],
            "stop hog"),
    ];
    idle_services_survive_a_runaway_system_log: [
        (2200, &four(files(150)), ""),
        (200, &four(files(150)), "watch"),
        (200, &four(files(150)), "spare"),
        (0, &four(files(150)), "spare"),
    ];
    idle_service_survives_other_files_although_stopping_it_would_end_the_shortage: [
        (2300, &[("web", files(500))], ""),
        (900, &[("web", files(500))], "watch"),
        (500, &[("web", files(500))], "spare"),
        (40, &[("web", files(500))], "spare"),
    ];
    steady_writer_is_stopped_and_not_the_database: [
        (1400, &[("db", volume(10)), ("job", files(200))], ""),
        (1000, &[("db", volume(11)), ("job", files(600))], "stop job"),
    ];
    script_that_writes_elsewhere_costs_no_service_its_life: [
        (2400, &four(logs(100)), ""),
        (700, &four(logs(100)), "spare"),
        (100, &four(logs(100)), "spare"),
    ];
    holder_yields_to_a_database_that_uses_the_size_of_its_volume: [
        (1900, &[("db", volume(0)), ("hoard", files(900))], ""),
        (1000, &[("db", volume(900)), ("hoard", files(900))], "stop hoard"),
    ];
    nobody_is_stopped_for_the_excess_of_an_idle_volume: [
        (2800, &[("db", volume(0)), ("web", files(500))], ""),
        (1000, &[("db", volume(1800)), ("web", files(500))], "watch"),
        (1000, &[("db", volume(1800)), ("web", files(500))], "spare"),
    ];
    database_that_keeps_outgrowing_its_volume_is_stopped: [
        (1000, &[("db", volume(1800)), ("web", files(500))], "watch"),
        (700, &[("db", volume(2100)), ("web", files(500))], "watch"),
        (500, &[("db", volume(2300)), ("web", files(500))], "stop db"),
    ];
    old_logs_go_before_their_service: [
        (2400, &[("web", logs(410)), ("shop", logs(400).within(500))], ""),
        (1000, &[("web", logs(410)), ("shop", logs(400).within(500))], "logs of web"),
    ];
    logs_within_the_request_stay: [
        (1000, &[("shop", logs(400).within(500))], "spare"),
    ];
    flood_loses_its_logs_before_a_quiet_task_does: [
        (1400, &[("a", logs(10)), ("b", logs(10)), ("quiet", logs(300))], ""),
        (1000, &[("a", logs(210)), ("b", logs(210)), ("quiet", logs(301))], "logs of a b"),
    ];
    growing_logs_are_deleted_although_the_shortage_remains: [
        (300, &[("a", logs(10)), ("quiet", logs(3))], "spare"),
        (250, &[("a", logs(60)), ("quiet", logs(3))], "spare"),
        (199, &[("a", logs(110)), ("quiet", logs(4))], "logs of a"),
        (309, &[("a", logs(0)), ("quiet", logs(4))], "spare"),
    ];
    holder_of_the_disk_is_stopped_and_not_the_last_one_to_write: [
        (1350, &[("hoard", files(1500))], ""),
        (900, &[("hoard", files(1500)), ("last", files(450))], "stop hoard"),
    ];
    task_that_filled_the_disk_while_the_agent_was_down_is_stopped: [
        (0, &[("hog", files(2800)), ("quiet", files(0))], "stop hog"),
    ];
    tasks_that_hold_the_disk_together_are_stopped_one_by_one: [
        (2000, &[], ""),
        (300, &[("a", files(900)), ("b", files(800))], "stop a"),
        (1200, &[("b", files(800))], "stop b"),
    ];
    stop_that_leaves_the_shortage_is_in_vain: [
        (2000, &[], ""),
        (300, &[("a", files(500)), ("large", files(1200).within(1200))], "watch"),
    ];
    small_excess_does_not_explain_a_shortage_without_a_baseline: [
        (300, &[("a", files(1200).within(1000))], "watch"),
    ];
    stop_frees_the_requested_space_too: [
        (1500, &[], ""),
        (300, &[("a", files(1200).within(1000))], "stop a"),
    ];
    /// A pod was evicted for using 92 KB with a request of 0 (kubernetes#91600).
    negligible_excess_stops_no_task: [
        (1200, &four(files(80)), "spare"),
    ];
    unconfined_task_is_never_stopped: [
        (900, &[("old", files(2000).unconfined())], "spare"),
        (100, &[("old", files(2800).unconfined())], "spare"),
    ];
    writer_is_stopped_when_it_has_taken_half_of_what_others_have_left: [
        (2000, &[("idle", files(700))], ""),
        (400, &[("idle", files(700)), ("job", files(0))], "watch"),
        (250, &[("idle", files(700)), ("job", files(150))], "watch"),
        (250, &[("idle", files(700)), ("job", files(150))], "spare"),
        (200, &[("idle", files(700)), ("job", files(200))], "stop job"),
    ];
    small_writers_that_fill_the_disk_together_are_stopped: [
        (200, &four(files(10)), "spare"),
        (80, &four(files(40)), "stop d"),
    ];
    task_is_not_stopped_for_the_last_megabytes_that_others_have_left: [
        (30, &[("web", files(1))], "spare"),
        (0, &[("web", files(31))], "spare"),
    ];
    slow_writer_is_not_stopped_while_something_else_fills_the_disk: [
        (2000, &[("web", files(100))], ""),
        (600, &[("web", files(100))], "watch"),
        (300, &[("web", files(130))], "watch"),
        (20, &[("web", files(160))], "watch"),
    ];
}

#[test]
fn restart_of_the_agent_does_not_make_an_idle_task_the_culprit() {
    let steps: [Step<'_>; 2] = [
        (900, &[("web", files(500))], "watch"),
        (400, &[("web", files(1000))], "stop web"),
    ];
    check_from(History::inherited(), &steps);
}

#[test]
fn baseline_is_renewed_when_the_spare_space_halves_or_doubles() {
    for (before, now, is_outdated) in [
        (1600, 801, false),
        (1600, 800, true),
        (800, 1600, true),
        (80, 0, false),
    ] {
        assert_eq!(is_baseline_outdated(before, now, WANTED), is_outdated);
    }
}
