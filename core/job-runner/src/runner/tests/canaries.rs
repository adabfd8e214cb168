//! Tests for updates with canaries.

use caprock_jobs::JobId;
use caprock_jobs::spec::Spec;
use caprock_jobs::view::RolloutState;
use caprock_leader::AgentState;
use caprock_proto::mesos::v1::Label;

use super::rollouts::{deploy, state, web};
use super::world::World;
use crate::runner::Action;

const OLD: &str = "ok 90000";
const NEW: &str = "ok 90001";

pub(super) fn with_canary(command: &str) -> Spec {
    let mut spec = web(command, 3);
    spec.service.as_mut().unwrap().canaries = 1;
    spec
}

fn awaiting_promotion() -> (World, JobId) {
    let mut world = World::new(&[8, 8]);
    let id = deploy(&mut world, with_canary(OLD));
    assert_eq!(state(&world, id), RolloutState::Complete);
    deploy(&mut world, with_canary(NEW));
    assert_eq!(state(&world, id), RolloutState::Canary);
    (world, id)
}

/// Returns the numbers of old and of new instances.
fn versions(world: &World) -> [usize; 2] {
    [OLD, NEW].map(|command| {
        world
            .commands("web")
            .iter()
            .filter(|it| **it == command)
            .count()
    })
}

#[test]
fn update_waits_for_promotion_beyond_its_deadline_and_across_failovers() {
    let (mut world, id) = awaiting_promotion();
    world.elect();
    world.run(700);
    assert_eq!(versions(&world), [3, 1]);
    assert!(world.reason(id).contains("caprock job promote web"));
    assert!(world.act(id, Action::Restart).is_err());
    world.act(id, Action::Rollback(Some(2))).unwrap();
    assert_eq!(state(&world, id), RolloutState::Canary);
    world.act(id, Action::Promote).unwrap();
    world.elect();
    for _ in 0..60 {
        world.run(1);
        assert!(world.serving("web").len() >= 3);
    }
    assert_eq!(versions(&world), [0, 3]);
    assert!(world.act(id, Action::Promote).is_err());
}

#[test]
fn crashes_drains_and_scaling_do_not_spread_an_unpromoted_version() {
    let (mut world, id) = awaiting_promotion();
    world.crash("web.1.2.1");
    world.crash("web.1.0.2");
    world.act(id, Action::Scale(4)).unwrap();
    world.run(30);
    assert_eq!(versions(&world), [4, 1]);
    for (drained, other) in [("a1", "a2"), ("a2", "a1")] {
        world.agent(drained).state = AgentState::Draining;
        world.agent(other).state = AgentState::Active;
        world.run(60);
        assert!(world.places("web").iter().all(|agent| agent == other));
    }
    assert_eq!(versions(&world), [4, 1]);
    assert_eq!(state(&world, id), RolloutState::Canary);
}

#[test]
fn rollback_of_canaries_restarts_no_instance() {
    let (mut world, id) = awaiting_promotion();
    world.act(id, Action::Rollback(None)).unwrap();
    world.run(30);
    assert_eq!((versions(&world), world.starts("web")), ([3, 0], 4));
}

#[test]
fn unhealthy_canary_cannot_be_promoted_and_is_rolled_back() {
    let (mut world, id) = awaiting_promotion();
    deploy(&mut world, with_canary("sick 90000"));
    let refusal = world.act(id, Action::Promote).unwrap_err().to_string();
    assert!(refusal.contains("only 0 of 1"), "{refusal}");
    world.run(600);
    assert_eq!(state(&world, id), RolloutState::Failed);
    assert_eq!(versions(&world), [3, 0]);
}

#[test]
fn canary_that_fits_nowhere_does_not_block_other_instances() {
    let (mut world, _) = awaiting_promotion();
    let large = Spec {
        cpus: 100.0,
        ..with_canary("ok 1")
    };
    deploy(&mut world, large);
    world.crash("web.1.2.1");
    world.run(10);
    assert_eq!(versions(&world), [3, 0]);
}

#[test]
fn ready_canaries_are_promoted_automatically_also_after_a_failover() {
    for (command, expected) in [(NEW, [0, 3]), ("sick 90000", [3, 0])] {
        let mut world = World::new(&[8]);
        let id = deploy(&mut world, with_canary(OLD));
        let mut spec = with_canary(command);
        spec.service.as_mut().unwrap().auto_promote = true;
        world.submit_all(vec![spec]).unwrap();
        world.act(id, Action::Scale(0)).unwrap();
        world.run(5);
        world.act(id, Action::Scale(3)).unwrap();
        world.run(8);
        world.elect();
        assert_eq!((versions(&world)[0], world.lives().len()), (3, 4));
        for _ in 0..70 {
            world.run(1);
            assert_ne!(state(&world, id), RolloutState::Canary);
        }
        assert_eq!(versions(&world), expected);
    }
}

#[test]
fn update_of_a_leader_that_stores_no_sets_continues() {
    let (mut world, id) = awaiting_promotion();
    // That leader has replaced the old instance beside the canary in a run beyond the count.
    world.rewrite_task("web.1.0.1", |task| {
        task.task_id = "web.1.3.1".into();
        let labels = &mut task.labels.as_mut().unwrap().labels;
        labels.push(Label {
            key: "caprock_job_index".to_owned(),
            value: Some("0".to_owned()),
        });
    });
    for value in world.records.values_mut() {
        let mut record: serde_json::Value = serde_json::from_slice(value).unwrap();
        if record
            .as_object_mut()
            .and_then(|it| it.remove("joined"))
            .is_some()
        {
            *value = record.to_string().into_bytes();
        }
    }
    world.elect();
    for _ in 0..30 {
        world.run(1);
        assert!(matches!(versions(&world), [3 | 4, 1]));
    }
    assert_eq!(
        world.lives(),
        ["web.1.0.2", "web.1.0.3", "web.1.1.1", "web.1.2.1"]
    );
    world.act(id, Action::Promote).unwrap();
    world.run(40);
    assert_eq!(versions(&world), [0, 3]);
}
