//! Services with persistent volumes.

use caprock_jobs::spec::{Megabytes, Spec, Volume};
use caprock_jobs::view::RolloutState;
use caprock_jobs::{Index, JobId};
use caprock_leader::AgentState;
use caprock_model::Resources;

use super::rollouts::{deploy, state, web};
use super::world::World;
use crate::runner::Action;

pub(super) fn stateful(command: &str, count: u32) -> Spec {
    let volume = Volume {
        path: "/var/lib/db".to_owned(),
        name: Some("data".to_owned()),
        size: Some(Megabytes(400.0)),
        ..Volume::default()
    };
    Spec {
        volumes: vec![volume],
        ..web(command, count)
    }
}

/// Returns each serving instance as `AGENT:VOLUME`.
fn instances(world: &World) -> Vec<String> {
    let tasks = world.serving("web").into_iter();
    let describe = tasks.map(|task| {
        let resources = Resources::from_protos(&task.resources).unwrap();
        let volumes: String = resources
            .iter()
            .filter_map(|it| it.persistence_id())
            .collect();
        format!("{}:{volumes}", task.agent_id.value)
    });
    describe.collect()
}

fn volume_count(world: &World) -> usize {
    world.agents.values().map(|host| host.volumes.len()).sum()
}

/// Deploys two instances on the agents `a1` and `a2`, then adds `a3`, which is the emptiest and so
/// is preferred for new instances.
fn deployed() -> (World, JobId, Vec<String>) {
    let mut world = World::new(&[2, 2]);
    let id = deploy(&mut world, stateful("ok 90000", 2));
    world.agents.insert("a3".to_owned(), super::world::host(64));
    let homes = instances(&world);
    assert_eq!(homes, ["a1:jobs.web.0.data", "a2:jobs.web.1.data"]);
    (world, id, homes)
}

#[test]
fn launch_keeps_its_binding_while_the_supply_does_not_show_its_volumes() {
    let mut world = World::new(&[2]);
    let id = world.submit_all(vec![stateful("ok 90000", 1)]).unwrap()[0];
    let has_launched = (0..10).any(|_| {
        world.step();
        world.starts("web") == 1
    });
    assert!(has_launched);
    world.reconcile();
    world.run(2);
    assert_eq!(world.jobs.volumes_of_service(id).len(), 1);
}

#[test]
fn instances_return_to_their_data_after_updates_scaling_and_cancellation() {
    let (mut world, id, homes) = deployed();
    world.submit_all(vec![stateful("ok 90001", 2)]).unwrap();
    for second in 0..60 {
        world.run(1);
        assert!((1..=2).contains(&world.lives().len()) && !world.serving("web").is_empty());
        if second % 25 == 0 {
            world.elect();
        }
    }
    // The last leader measures the minimum healthy time again.
    world.run(15);
    assert_eq!(
        (state(&world, id), instances(&world)),
        (RolloutState::Complete, homes.clone())
    );
    world.act(id, Action::Scale(0)).unwrap();
    world.act(id, Action::Scale(2)).unwrap();
    world.run(10);
    assert_eq!(instances(&world), homes);
    world.jobs.cancel(world.now, "web").unwrap();
    world.run_until_over(id);
    world.elect();
    assert_eq!(world.detail(id).volumes.len(), 2);
    let other = Spec {
        user: "eve".to_owned(),
        ..stateful("ok 90000", 2)
    };
    assert_eq!(Vec::from_iter(world.jobs.users_of_replaced(&other)), ["me"]);
    deploy(&mut world, stateful("ok 90000", 2));
    assert_eq!((instances(&world), volume_count(&world)), (homes, 2));
}

#[test]
fn update_does_not_stop_instances_whose_agents_are_reconnecting() {
    let (mut world, _, homes) = deployed();
    for agent in ["a1", "a2"] {
        world.agent(agent).silent_since = Some(world.now);
    }
    world.run(1);
    deploy(&mut world, stateful("ok 90001", 2));
    assert_eq!(instances(&world), homes);
}

#[test]
fn failover_at_any_call_creates_each_volume_once() {
    for calls in 0..6 {
        let mut world = World::new(&[4, 4, 4]);
        world.dies_after = Some(calls);
        let id = deploy(&mut world, stateful("ok 90000", 3));
        assert_eq!(
            (state(&world, id), volume_count(&world)),
            (RolloutState::Complete, 3)
        );
    }
}

#[test]
fn drained_instance_stops_and_waits_for_its_agent() {
    let (mut world, id, homes) = deployed();
    world.agent("a1").state = AgentState::Draining;
    world.run(30);
    assert_eq!(instances(&world), homes[1..]);
    assert!(
        world.reason(id).contains("caprock agent reactivate"),
        "{}",
        world.reason(id)
    );
    world.agent("a1").state = AgentState::Active;
    world.run(5);
    assert_eq!(instances(&world), homes);
}

#[test]
fn waiting_instance_names_what_is_wrong_with_its_agent() {
    let (mut world, id, homes) = deployed();
    world.agent("a1").state = AgentState::Draining;
    world.run(30);
    world.agent("a1").conditions = vec!["disk_pressure".to_owned()];
    let unreachable = (AgentState::Inactive, Some(world.now));
    for (state, cause) in [
        (unreachable, "when that agent returns"),
        ((AgentState::Active, None), "that agent has disk_pressure"),
    ] {
        let agent = world.agent("a1");
        (agent.state, agent.silent_since) = state;
        world.run(5);
        let reason = world.reason(id);
        assert!(reason.contains(cause), "{reason}");
        assert!(!reason.contains("reactivate"), "{reason}");
    }
    world.agent("a1").conditions.clear();
    world.run(5);
    assert_eq!(instances(&world), homes);
}

#[test]
fn instance_on_a_lost_agent_moves_only_when_it_is_detached() {
    let (mut world, id, homes) = deployed();
    assert!(world.act(id, Action::Detach(Index(0))).is_err());
    world.agent("a1").silent_since = Some(world.now);
    world.lose("a1");
    world.run(300);
    assert_eq!(world.starts("web"), 2);
    world.act(id, Action::Detach(Index(0))).unwrap();
    world.run(30);
    world.lost.clear();
    world.agent("a1").silent_since = None;
    world.elect();
    world.act(id, Action::Restart).unwrap();
    world.run(60);
    assert_eq!(instances(&world), ["a3:jobs.web.0.data", &homes[1]]);
    assert_eq!(volume_count(&world), 3, "the old volume is kept");
}

#[test]
fn instance_follows_its_volume_to_a_new_agent_id() {
    let (mut world, id, homes) = deployed();
    let mut host = world.remove("a1");
    host.attributes
        .insert("hostname".to_owned(), "a1".to_owned());
    world.run(300);
    assert_eq!(instances(&world), homes[1..]);
    assert_eq!(world.detail(id).volumes[0].size_mb, None);
    let reason = world.reason(id);
    assert!(reason.contains("caprock volume adopt"), "{reason}");
    world.agents.insert("b1".to_owned(), host);
    world.run(5);
    assert_eq!(instances(&world), ["b1:jobs.web.0.data", &homes[1]]);
}

#[test]
fn instance_waits_for_an_agent_that_is_removed_just_after_its_first_launch() {
    let mut world = World::new(&[2]);
    let id = world.submit_all(vec![stateful("ok 90000", 1)]).unwrap()[0];
    world.run(1);
    world.remove("a1");
    world.agents.insert("a2".to_owned(), super::world::host(2));
    world.run(30);
    assert_eq!(world.starts("web"), 1);
    world.act(id, Action::Detach(Index(0))).unwrap();
    world.run(30);
    assert_eq!(instances(&world), ["a2:jobs.web.0.data"]);
}

#[test]
fn removal_of_an_agent_does_not_release_its_volumes() {
    let mut world = World::new(&[2]);
    world.submit_all(vec![stateful("ok 90000", 1)]).unwrap();
    world.run(5);
    world.remove("a1");
    world.agents.insert("a2".to_owned(), super::world::host(2));
    world.run(30);
    assert_eq!(world.starts("web"), 1);
}

#[test]
fn destroying_a_volume_releases_its_instance() {
    let (mut world, id, _) = deployed();
    world.act(id, Action::Scale(1)).unwrap();
    world.run(5);
    world.agent("a2").volumes = Resources::new();
    world.run(1);
    assert_eq!(
        world
            .records
            .keys()
            .filter(|it| it.starts_with("claim/"))
            .count(),
        1
    );
}

#[test]
fn missing_disk_space_is_named_and_existing_volumes_are_not_resized() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, stateful("ok 90000", 3));
    assert_eq!(instances(&world).len(), 2);
    assert!(
        world.reason(id).contains("disk:400"),
        "{}",
        world.reason(id)
    );
    let mut larger = stateful("ok 90000", 2);
    larger.volumes[0].size = Some(Megabytes(401.0));
    let moved = Spec {
        role: Some("db".to_owned()),
        ..stateful("ok 90000", 2)
    };
    for (spec, expected) in [
        (larger, "is not resized"),
        (moved, "reserved for the role 'jobs'"),
    ] {
        let refusal = world.submit_all(vec![spec]).unwrap_err().to_string();
        assert!(refusal.contains(expected), "{refusal}");
    }
}
