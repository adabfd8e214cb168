//! The defaults of the fields that a submission omits.

use caprock_jobs::JobId;
use caprock_jobs::spec::{Span, Spec};
use caprock_jobs::view::RolloutState;
use caprock_jobs::view::dry_run::DryRunAction;
use caprock_model::DurationMs;
use serde_json::{Value, json};

use super::rollouts::{deploy, state};
use super::world::World;

fn file(command: &str, mut fields: Value) -> Spec {
    (fields["name"], fields["user"]) = ("web".into(), "me".into());
    fields["command"] = command.into();
    caprock_jobs::read(fields).unwrap().0
}

/// Describes a service and its sidecar, which both have this check.
fn checked(command: &str, health: &Value, deadline: Option<&str>) -> Spec {
    let sidecar = json!({"name": "proxy", "command": "ok 9000", "health": health});
    let service = json!({"health": health, "progress_deadline": deadline});
    file(command, json!({"sidecars": sidecar, "service": service}))
}

/// Returns the seconds of `grace` and `stop_grace` in the tasks of the latest launch. This world
/// has no agent that would stop the sidecar of an earlier one.
fn graces(world: &World) -> Vec<(f64, f64)> {
    let latest = &world.started[world.started.len() - 2..];
    let mut tasks = world.processes();
    tasks.retain(|(task, _)| latest.iter().any(|(id, _)| *id == task.task_id.value));
    let graces = tasks.into_iter().map(|(task, _)| {
        let stop = task.kill_policy.unwrap().grace_period.unwrap();
        let start = task.health_check.as_ref().unwrap().grace_period_seconds();
        (start, DurationMs::from(&stop).seconds_f64())
    });
    graces.collect()
}

fn is_unchanged(world: &World, spec: &Spec) -> bool {
    let plans = world.jobs.clone().dry_run(world.now, vec![spec.clone()]);
    plans.unwrap()[0].action == DryRunAction::Unchanged
}

fn version(world: &World, id: JobId) -> u32 {
    world.jobs.jobs[&id].version
}

#[test]
fn tasks_get_ten_minutes_or_their_deadline_to_start_and_thirty_seconds_to_stop() {
    for (deadline, grace) in [(None, 600.0), (Some("2m"), 120.0), (Some("1h"), 3600.0)] {
        let mut world = World::new(&[4]);
        let spec = checked("ok 9000", &json!({"command": "true"}), deadline);
        deploy(&mut world, spec.clone());
        assert_eq!(graces(&world), [(grace, 30.0); 2]);
        assert!(is_unchanged(&world, &spec));
    }
}

#[test]
fn unchanged_file_keeps_the_former_default_of_grace_until_a_real_update() {
    // A stored grace may exceed the deadline, because stored jobs are not checked again.
    for (deadline, grace) in [(None, 600.0), (Some("12s"), 12.0)] {
        let mut world = World::new(&[4]);
        let former = json!({"command": "true", "grace": "15s"});
        let id = deploy(&mut world, checked("ok 9000", &former, None));
        let stored = checked("ok 9000", &former, deadline).with_count(1);
        world.jobs.jobs[&id].spec = stored.into();
        let health = json!({"command": "true"});
        let unchanged = checked("ok 9000", &health, deadline);
        assert!(is_unchanged(&world, &unchanged));
        let started = world.started.len();
        deploy(&mut world, unchanged);
        assert_eq!((version(&world, id), world.started.len()), (1, started));
        deploy(&mut world, checked("ok 9001", &health, deadline));
        assert_eq!(version(&world, id), 2);
        assert_eq!(graces(&world), [(grace, 30.0); 2]);
    }
}

#[test]
fn booking_counts_the_default_stop_grace() {
    let expected_start = |stop_grace| {
        let mut world = World::new(&[1]);
        let ids = ["first", "second"].map(|name| {
            world.submit(name, "ok 100", |spec| {
                (spec.time_limit, spec.stop_grace) = (Some(Span::secs(100)), stop_grace);
            })
        });
        world.run(5);
        world.jobs.outlooks()[&ids[1]].expected_start.unwrap()
    };
    let at_once = expected_start(Some(Span::secs(0)));
    assert_eq!(expected_start(None) - at_once, DurationMs::from_secs(30));
}

#[test]
fn stored_stop_grace_of_a_script_matches_the_default() {
    let mut world = World::new(&[4]);
    let stored = file("ok 9000", json!({"service": {}, "stop_grace": "30s"}));
    let id = deploy(&mut world, stored);
    deploy(&mut world, file("ok 9000", json!({"service": {}})));
    assert_eq!(version(&world, id), 1);
}

#[test]
fn default_deadline_lets_an_update_use_its_times() {
    let mut world = World::new(&[4]);
    let id = deploy(&mut world, file("ok 9000", json!({"service": {}})));
    let slow = json!({"service": {"min_healthy_time": "15m"}});
    deploy(&mut world, file("ok 9001", slow));
    world.run(15 * 60);
    assert_eq!(state(&world, id), RolloutState::Complete);
    assert_eq!(world.commands("web"), ["ok 9001"]);
}

#[test]
fn file_without_a_count_keeps_the_current_number() {
    let mut world = World::new(&[8]);
    let web = |command| file(command, json!({"service": {"parallel": 4}}));
    let id = deploy(&mut world, web("ok 9000"));
    assert_eq!(json!(world.detail(id).spec)["count"], 1);
    world.act(id, crate::Action::Scale(4)).unwrap();
    world.run(20);
    assert!(is_unchanged(&world, &web("ok 9000")));
    assert_eq!(world.jobs.jobs.count_change(&web("ok 9001")), None);
    deploy(&mut world, web("ok 9001"));
    assert_eq!(world.commands("web"), ["ok 9001"; 4]);
    deploy(&mut world, web("ok 9001").with_count(1));
    assert_eq!(world.commands("web"), ["ok 9001"]);
}
