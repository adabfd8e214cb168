//! The fair policy.

use caprock_jobs::view::State;
use caprock_jobs::{JobId, Order, Rules};
use caprock_model::DurationMs;
use proptest::prelude::*;

use super::world::{World, spec};
use crate::runner::Submission;

const FAIR: Rules = Rules {
    order: Order::Fair,
    backfill: false,
};

fn fair(agents: &[u32]) -> World {
    let mut world = World::new(agents);
    world.jobs.set_rules(FAIR);
    world
}

/// Submits a job that is named after its user.
fn submit(world: &mut World, user: &str, command: &str, count: u32) -> JobId {
    world.submit(user, command, |spec| {
        (spec.user, spec.count) = (user.to_owned(), count);
    })
}

#[test]
fn first_job_of_a_user_passes_the_long_queue_of_another() {
    let mut world = fair(&[4]);
    let many = submit(&mut world, "ann", "ok 5", 10_000);
    world.run(3);
    let first = submit(&mut world, "bob", "ok 5", 1);
    let reason = world.reason(many);
    assert!(
        reason.ends_with("; 1 user with less recent usage goes first"),
        "{reason}"
    );
    assert!(!world.reason(first).contains("usage"));
    world.run(4);
    assert_eq!(world.state(first), State::Running);
}

#[test]
fn members_of_a_team_take_turns() {
    let mut world = fair(&[4]);
    for (principal, count) in [("ann", 200), ("ben", 1)] {
        let mut job = spec(principal, "ok 5");
        (job.team, job.count) = (Some("lab".to_owned()), count);
        let submission = Submission {
            specs: vec![job],
            principal: Some(principal.to_owned()),
            ..Submission::default()
        };
        world.jobs.submit(world.now, submission).unwrap();
        world.run(4);
        world.elect();
    }
    assert_eq!(world.starts("ben"), 1);
    let usage = world.jobs.queue().usage;
    let (ann, ben) = (usage["team:lab:ann"], usage["team:lab:ben"]);
    assert!(
        ann > ben && (usage["team:lab"] - ann - ben).abs() < 1e-9,
        "{usage:?}"
    );
}

/// Kueue admitted everything of the user who was slightly behind (kubernetes-sigs/kueue#5339).
#[test]
fn users_take_turns_within_one_round() {
    let mut world = fair(&[6, 6]);
    for user in ["ann", "bob", "eve"] {
        submit(&mut world, user, "ok 100", 50);
    }
    world.run(1);
    assert_eq!(["ann", "bob", "eve"].map(|it| world.starts(it)), [4; 3]);
}

#[test]
fn tasks_that_cannot_start_do_not_count_against_their_user() {
    let mut world = fair(&[4]);
    world.submit("huge", "ok 1", |spec| {
        (spec.user, spec.count, spec.cpus) = ("ann".to_owned(), 100, 64.0);
    });
    submit(&mut world, "bob", "ok 100", 50);
    submit(&mut world, "ann", "ok 100", 50);
    world.run(1);
    assert_eq!(["ann", "bob"].map(|it| world.starts(it)), [2; 2]);
}

#[test]
fn priority_takes_precedence_over_usage() {
    let mut world = fair(&[2]);
    submit(&mut world, "bob", "ok 100", 2);
    world.submit("urgent", "ok 100", |spec| {
        (spec.count, spec.priority) = (2, 1);
    });
    world.run(1);
    assert_eq!(world.starts("urgent"), 2);
}

#[test]
fn usage_survives_a_failover_and_halves_in_an_hour() {
    let mut world = fair(&[1]);
    let earlier = submit(&mut world, "ann", "ok 3600", 1);
    world.run(1_801);
    world.elect();
    let running = world.jobs.queue().usage["ann"];
    assert!((running - (2.0 - 0.5f64.sqrt())).abs() < 0.001, "{running}");
    world.run_until_over(earlier);
    world.elect();
    assert!((world.jobs.queue().usage["ann"] - 0.5).abs() < 0.001);
    world.now += DurationMs::from_secs(3600);
    world.elect();
    assert!((world.jobs.queue().usage["ann"] - 0.25).abs() < 0.001);
    let ids = ["ann", "bob"].map(|user| submit(&mut world, user, "ok 100", 1));
    world.run(1);
    assert_eq!(
        ids.map(|id| world.state(id)),
        [State::Queued, State::Running]
    );
}

#[test]
fn usage_of_a_name_with_slashes_is_restored() {
    let mut world = fair(&[1]);
    let id = world.submit("a", "ok 60", |spec| spec.user = "a/b/c/d/e".to_owned());
    world.run_until_over(id);
    world.elect();
    assert!(world.jobs.queue().usage["a/b/c/d/e"] > 0.0);
}

#[test]
fn other_policies_record_no_usage() {
    let mut world = World::new(&[1]);
    let id = submit(&mut world, "ann", "ok 5", 1);
    world.run_until_over(id);
    assert!(!world.records.keys().any(|key| key.starts_with("usage/")));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8))]

    /// Users who always have work waiting get the same CPU time, whatever the size of their tasks.
    #[test]
    fn users_with_waiting_work_get_equal_shares(
        tasks in prop::collection::vec((1u32..3, 5u32..30), 2..4),
        failovers in prop::collection::btree_set(0usize..400, 0..5),
    ) {
        let mut world = fair(&[12, 12]);
        let names = ["ann", "bob", "eve"];
        for (name, (cpus, seconds)) in names.iter().zip(&tasks) {
            world.submit(name, &format!("ok {seconds}"), |spec| {
                (spec.user, spec.count) = ((*name).to_owned(), 1_500);
                spec.cpus = f64::from(*cpus);
            });
        }
        for second in 0..400 {
            world.dies_after = world.dies_after.or(failovers.contains(&second).then_some(1));
            world.run(1);
        }
        let used = names.iter().zip(&tasks);
        let used = used.map(|(name, (cpus, seconds))| world.starts(name) as u32 * cpus * seconds);
        let used: Vec<u32> = used.collect();
        let (least, most) = (used.iter().min().unwrap(), used.iter().max().unwrap());
        prop_assert!(most * 3 < least * 4, "{used:?}");
    }
}
