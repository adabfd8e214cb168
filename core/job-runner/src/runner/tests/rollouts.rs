//! Rolling updates, rollbacks, scaling, drains and lost agents.

use caprock_jobs::JobId;
use caprock_jobs::spec::{Health, Service, Span, Spec};
use caprock_jobs::view::RolloutState;
use caprock_leader::AgentState;
use proptest::prelude::*;

use super::world::{World, spec};
use crate::runner::Action;

pub(super) fn web(command: &str, count: u32) -> Spec {
    let health = Health {
        command: Some("true".to_owned()),
        // This leaves the progress deadline at 10 minutes.
        grace: Some(Span::secs(15)),
        ..Health::default()
    };
    let service = Service {
        health: Some(health),
        ..Service::default()
    };
    Spec {
        count,
        service: Some(service),
        ..spec("web", command)
    }
}

pub(super) fn deploy(world: &mut World, spec: Spec) -> JobId {
    let id = world.submit_all(vec![spec]).unwrap()[0];
    world.run(60);
    id
}

pub(super) fn state(world: &World, id: JobId) -> RolloutState {
    world.detail(id).rollout.unwrap().state
}

#[test]
fn first_answer_of_a_new_leader_shows_a_deployed_service_as_ready() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, web("ok 9000", 2));
    world.elect();
    let rollout = world.detail(id).rollout.unwrap();
    assert_eq!((rollout.state, rollout.ready), (RolloutState::Complete, 2));
}

#[test]
fn scaling_leaves_the_other_instances_alone_and_reuses_no_task_id() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, web("ok 9000", 2));
    deploy(&mut world, web("ok 9000", 3));
    assert_eq!(world.starts("web"), 3);
    deploy(&mut world, web("ok 9000", 1));
    assert_eq!(world.lives(), ["web.1.0.1"]);
    world.act(id, Action::Scale(0)).unwrap();
    world.elect();
    world.run(3);
    assert_eq!(
        (world.lives().len(), world.reason(id)),
        (0, "scaled to zero".into())
    );
    world.act(id, Action::Scale(3)).unwrap();
    world.run(15);
    assert_eq!(
        (world.serving("web").len(), world.detail(id).version),
        (3, 1)
    );
    assert_eq!(state(&world, id), RolloutState::Complete);
}

#[test]
fn scaling_down_before_reconciliation_reuses_no_task_id() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, web("ok 9000", 1));
    world.restore();
    world.act(id, Action::Scale(0)).unwrap();
    world.elect();
    world.run(15);
    world.act(id, Action::Scale(1)).unwrap();
    world.run(15);
    assert_eq!(world.lives(), ["web.1.0.2"]);
}

#[test]
fn version_that_crashes_after_a_health_check_is_rolled_back() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, web("ok 9000", 2));
    deploy(&mut world, web("fail 8", 2));
    assert_eq!(world.lives(), ["web.1.0.1", "web.1.1.1"]);
    assert_eq!(state(&world, id), RolloutState::Failed);
    assert_eq!(world.detail(id).history[1].state.as_str(), "rolled back");
    deploy(&mut world, web("ok 9000", 2));
    assert_eq!(state(&world, id), RolloutState::Complete);
}

#[test]
fn deployments_and_rollbacks_are_reported_once_across_failovers() {
    use caprock_jobs::changes::Change::{Deployed, Deploying, RolledBack};

    let mut world = World::new(&[8]);
    for (command, count) in [
        ("ok 9000", 2),
        ("fail 8", 2),
        ("ok 9000", 3),
        ("ok 9001", 3),
    ] {
        deploy(&mut world, web(command, count));
        world.elect();
    }
    world.run(60);
    let Some(RolledBack { version: 1, cause }) = world.changes.get(3) else {
        panic!("no rollback in {:?}", world.changes);
    };
    assert!(cause.contains("version 2"), "{cause}");
    assert_eq!(
        world.changes[..3],
        [Deploying(1), Deployed(1), Deploying(2)]
    );
    assert_eq!(world.changes[4..], [Deploying(3), Deployed(3)]);
}

#[test]
fn version_that_never_becomes_healthy_is_rolled_back_at_the_deadline() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, web("ok 9000", 2));
    deploy(&mut world, web("sick 9000", 2));
    world.run(530);
    assert_eq!(state(&world, id), RolloutState::Progressing);
    world.run(20);
    assert!(
        world
            .reason(id)
            .starts_with("version 2 was rolled back: no progress")
    );
    let reason = world.reason(id);
    assert!(reason.contains("(its health check fails)"), "{reason}");
    assert_eq!(world.lives(), ["web.1.0.1", "web.1.1.1"]);
}

#[test]
fn first_version_that_keeps_failing_is_reported() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, web("fail 1", 1));
    assert_eq!(state(&world, id), RolloutState::Failed);
    deploy(&mut world, web("ok 9000", 1));
    assert_eq!(state(&world, id), RolloutState::Complete);
}

#[test]
fn adding_a_health_check_does_not_replace_all_instances_at_once() {
    let mut world = World::new(&[8]);
    let mut unchecked = web("ok 9000", 3);
    unchecked.service = Some(Service::default());
    deploy(&mut world, unchecked);
    deploy(&mut world, web("sick 9000", 3));
    assert_eq!(world.starts("web"), 4);
}

#[test]
fn update_without_capacity_is_reported_and_lets_limited_jobs_pass() {
    let mut world = World::new(&[4]);
    let large = |command| Spec {
        cpus: 2.0,
        ..web(command, 1)
    };
    world.submit("batch", "ok 9000", |_| {});
    let id = deploy(&mut world, large("ok 9000"));
    deploy(&mut world, large("ok 9001"));
    assert!(world.reason(id).contains("no agent has room"));
    world.submit("small", "ok 1", |it| it.time_limit = Some(Span::secs(5)));
    world.run(2);
    assert_eq!(world.starts("small"), 1);
    world.run(600);
    let reason = world.reason(id);
    assert!(
        reason.contains("rolled back") && reason.contains("room"),
        "{reason}"
    );
    assert_eq!(world.starts("web"), 1);
}

#[test]
fn update_waits_for_its_migration() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, web("ok 9000", 1));
    for (migration, expected) in [("fail 20", "ok 9000"), ("ok 20", "ok 9001")] {
        let mut update = web("ok 9001", 1);
        update.after = vec!["migrate".to_owned()];
        let specs = vec![update, spec("migrate", migration)];
        world.submit_all(specs).unwrap();
        world.run(10);
        world.elect();
        assert_eq!(
            (state(&world, id), world.starts("web")),
            (RolloutState::Blocked, 1)
        );
        world.run(40);
        assert_eq!(world.commands("web"), [expected]);
        let failed = world.reason(id).starts_with("the update did not start");
        assert_eq!(failed, migration.starts_with("fail"));
    }
}

#[test]
fn rollback_skips_failed_versions_and_keeps_the_count_but_stops_at_a_restart() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, web("ok 9001", 1));
    assert!(world.act(id, Action::Rollback(None)).is_err());
    deploy(&mut world, web("fail 1", 1));
    deploy(&mut world, web("ok 9003", 2));
    for _ in 0..2 {
        world.jobs.act(world.now, id, Action::Restart, "k").unwrap();
        world.run(40);
        world.elect();
    }
    assert_eq!(world.detail(id).version, 4, "the retry has no effect");
    let refusal = world.act(id, Action::Rollback(None)).unwrap_err();
    assert!(refusal.to_string().contains("was a restart"), "{refusal}");
    world.act(id, Action::Rollback(Some(1))).unwrap();
    world.run(60);
    assert_eq!(world.commands("web"), ["ok 9001"; 2]);
    assert_eq!(world.detail(id).history[4].changes, ["command"]);
    deploy(&mut world, web("fail 1", 2));
    deploy(&mut world, web("ok 9007", 2));
    world.act(id, Action::Rollback(None)).unwrap();
    world.run(60);
    assert_eq!(world.commands("web"), ["ok 9001"; 2]);
    for _ in 0..20 {
        world.act(id, Action::Restart).unwrap();
    }
    world.elect();
    assert_eq!(world.detail(id).history.len(), 10);
}

#[test]
fn drain_starts_replacements_first_even_during_a_failing_update() {
    let mut world = World::new(&[8]);
    deploy(&mut world, web("ok 9000", 2));
    world.agent("a1").state = AgentState::Draining;
    world.run(30);
    assert_eq!(world.places("web"), ["a1", "a1"], "there is nowhere to go");
    world.submit_all(vec![web("fail 2", 2)]).unwrap();
    world.agents.insert("a2".into(), super::world::host(8));
    for _ in 0..60 {
        world.run(1);
        let commands = world.commands("web").into_iter();
        assert!(commands.filter(|command| *command == "ok 9000").count() >= 2);
    }
    assert_eq!(world.places("web"), ["a2", "a2"]);
}

#[test]
fn lost_after_counts_from_the_loss_of_contact() {
    let mut world = World::new(&[1, 1]);
    let mut spec = web("ok 9000", 1);
    spec.lost_after = Some(Span::secs(10));
    let id = deploy(&mut world, spec);
    world.agent("a1").silent_since = Some(world.now);
    world.run(8);
    assert_eq!(world.detail(id).runs[0].state.as_str(), "unreachable");
    world.agent("a1").silent_since = None;
    world.run(20);
    assert_eq!(world.starts("web"), 1, "a short outage replaces nothing");
    world.agent("a1").silent_since = Some(world.now);
    world.run(11);
    assert_eq!(world.starts("web"), 2);
    world.run(20);
    world.agent("a1").silent_since = None;
    world.run(3);
    assert_eq!(world.lives(), ["web.1.0.2"]);
}

/// Applies each step and runs for its seconds. Three good instances must exist at all times.
fn stays_available(parallel: u32, steps: &[(u8, usize)]) -> Result<(), TestCaseError> {
    let mut world = World::new(&[12, 12, 12]);
    let version = |command: &str| {
        let mut spec = web(command, 3);
        spec.service.as_mut().unwrap().parallel = parallel;
        spec
    };
    let id = deploy(&mut world, version("ok 90000"));
    for (number, (step, seconds)) in steps.iter().copied().chain([(8, 800)]).enumerate() {
        let command = match step {
            0 => Some(format!("ok {}", 90_001 + number)),
            1 => Some("fail 4".to_owned()),
            2 => Some("sick 90000".to_owned()),
            _ => None,
        };
        match (step, command) {
            (_, Some(command)) => drop(world.submit_all(vec![version(&command)]).unwrap()),
            (3, _) => drop(world.act(id, Action::Rollback(None))),
            (4, _) => world.agent("a1").state = AgentState::Draining,
            (5, _) => world.agent("a1").state = AgentState::Active,
            (6, _) => world.elect(),
            (7, _) => world.dies_after = Some(seconds % 4),
            _ => {}
        }
        for _ in 0..seconds {
            world.run(1);
            let commands = world.commands("web");
            let good = commands.iter().filter(|command| command.starts_with("ok"));
            prop_assert!(good.count() >= 3, "{commands:?}");
        }
    }
    let detail = world.detail(id);
    prop_assert_eq!(world.lives().len(), 3, "{:?}", detail);
    prop_assert_eq!(world.commands("web"), [detail.spec.command.as_str(); 3]);
    Ok(())
}

#[test]
fn unproven_instance_on_a_draining_agent_displaces_no_instance_of_an_interrupted_update() {
    stays_available(1, &[(0, 12), (0, 12), (1, 1), (4, 0)]).unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]
    /// No sequence of updates, rollbacks, drains and failovers reduces the number of healthy
    /// instances, and the service always converges.
    #[test]
    fn service_stays_available_and_converges(
        steps in prop::collection::vec((0u8..9, 0usize..25), 1..14),
        parallel in 1u32..4,
    ) {
        stays_available(parallel, &steps)?;
    }
}

/// Pauses the leader for an hour, for the first time.
fn pause_leader(world: &mut World) {
    let paused = caprock_model::DurationMs::from_secs(3_600);
    world.now += paused;
    world.jobs.set_leader_pauses(paused);
}

#[test]
fn pause_of_the_leader_does_not_count_towards_lost_after() {
    let mut world = World::new(&[1, 1]);
    let mut spec = web("ok 90000", 1);
    spec.lost_after = Some(Span::secs(10));
    deploy(&mut world, spec);
    world.agent("a1").silent_since = Some(world.now);
    world.run(2);
    pause_leader(&mut world);
    world.run(6);
    assert_eq!(world.starts("web"), 1);
    world.run(3);
    assert_eq!(world.starts("web"), 2);
}

#[test]
fn pause_of_the_leader_does_not_count_towards_the_progress_deadline() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, web("ok 90000", 2));
    deploy(&mut world, web("sick 90000", 2));
    pause_leader(&mut world);
    world.run(530);
    assert_eq!(state(&world, id), RolloutState::Progressing);
    world.run(20);
    assert!(world.reason(id).contains("rolled back: no progress"));
}
