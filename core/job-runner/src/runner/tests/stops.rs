//! Instances that have to stop before their successors start.

use caprock_jobs::spec::{Megabytes, Span, Spec};
use caprock_jobs::view::RolloutState;
use caprock_jobs::view::drains::Reason;
use caprock_leader::AgentState;
use caprock_model::DurationMs;
use serde_json::json;

use super::drain_waits::waits_for;
use super::rollouts::{deploy, state, web};
use super::volumes::stateful;
use super::world::{World, host};
use crate::runner::Action;
use crate::runner::view::reason::Reader;

fn changed(mut spec: Spec, change: impl FnOnce(&mut Spec)) -> Spec {
    change(&mut spec);
    spec
}

fn named(name: &str, spec: Spec) -> Spec {
    changed(spec, |it| it.name = name.to_owned())
}

fn writer() -> Spec {
    changed(web("ok 90000", 1), |it| {
        it.service.as_mut().unwrap().stop_first = true;
    })
}

fn proxy() -> Spec {
    changed(web("ok 90000", 1), |it| it.every_agent = true)
}

fn set_port(spec: &mut Spec, port: u16) {
    spec.named_ports = serde_json::from_value(json!({ "http": port })).unwrap();
}

/// Returns one service for each reason to stop first.
fn kinds() -> [Spec; 5] {
    [
        stateful("ok 90000", 1),
        proxy(),
        writer(),
        changed(web("ok 90000", 1), |it| set_port(it, 100)),
        changed(web("ok 90000", 1), |it| it.one_per_agent = true),
    ]
}

fn reasons(world: &World) -> Vec<Reason> {
    let waits = waits_for(world, Reader::Cluster, "a1");
    waits.iter().map(|it| it.reason).collect()
}

#[test]
fn update_that_can_never_start_is_refused_or_stops_nothing() {
    let mistakes: [fn(&mut Spec); 3] = [
        |it| it.mem = Megabytes(2e6),
        |it| it.constraints = vec!["disk == sdd".to_owned()],
        |it| set_port(it, 80),
    ];
    for spec in kinds() {
        for (mistake, cause) in mistakes.into_iter().zip(["mem", "sdd", "80"]) {
            let mut world = World::new(&[2]);
            let id = deploy(&mut world, spec.clone());
            let answer = world.submit_all(vec![changed(spec.clone(), mistake)]);
            assert_eq!(answer.is_err(), spec.is_stateful() || spec.every_agent);
            world.run(20);
            let text = answer.map_or_else(|it| it.to_string(), |_| world.reason(id));
            let names_an_obstacle = text.contains(cause) || text.contains("one_per_agent");
            assert!(names_an_obstacle, "{text}");
            assert_eq!(world.lives(), ["web.1.0.1"], "{text}");
        }
    }
}

#[test]
fn waiting_update_names_its_new_volume_and_its_fixed_port() {
    let add_volume = |spec: &mut Spec| {
        let mut volume = spec.volumes[0].clone();
        (volume.name, volume.path) = (Some("logs".into()), "logs".into());
        volume.size = Some(Megabytes(700.0));
        spec.volumes.push(volume);
    };
    let changes: [fn(&mut Spec); 2] = [add_volume, |it| set_port(it, 107)];
    for (change, expected) in changes.into_iter().zip(["disk:700", "107"]) {
        let mut world = World::new(&[8]);
        let other = changed(web("ok 90000", 1), |it| set_port(it, 107));
        deploy(&mut world, named("other", other));
        let id = deploy(&mut world, stateful("ok 90000", 1));
        deploy(&mut world, changed(stateful("ok 90000", 1), change));
        let reason = world.reason(id);
        assert!(reason.contains(expected), "{reason}");
        assert_eq!(world.starts("web"), 1);
    }
}

#[test]
fn update_waits_for_room_through_a_crash_and_a_failover() {
    for spec in kinds() {
        let mut world = World::new(&[2]);
        let id = deploy(&mut world, spec.clone());
        let other = deploy(&mut world, named("other", web("ok 90000", 1)));
        let larger = changed(spec, |it| (it.cpus, it.command) = (2.0, "ok 80000".into()));
        deploy(&mut world, larger);
        let reason = world.reason(id);
        assert!(reason.contains("waiting for cpus:2"), "{reason}");
        assert_eq!(world.starts("web"), 1);
        world.crash("web.1.0.1");
        world.run(10);
        world.elect();
        world.run(20);
        assert_eq!(world.commands("web"), ["ok 90000"]);

        world.act(other, Action::Scale(0)).unwrap();
        world.run(30);
        assert_eq!(world.commands("web"), ["ok 80000"]);
        assert_eq!(state(&world, id), RolloutState::Complete);
    }
}

/// While its agent is unavailable, an instance blocks no agent that its successor could use, so it
/// joins the update without a stop.
#[test]
fn update_that_waits_through_an_outage_of_the_agent_still_replaces_each_crash() {
    let outages: [fn(&mut World); 2] = [
        |world| world.agent("a1").silent_since = Some(world.now),
        |world| world.agent("a1").state = AgentState::Inactive,
    ];
    for (spec, outage) in kinds()
        .iter()
        .flat_map(|it| outages.map(|outage| (it, outage)))
    {
        let mut world = World::new(&[2]);
        let id = deploy(&mut world, spec.clone());
        let other = deploy(&mut world, named("other", web("ok 90000", 1)));
        let enlarge = |it: &mut Spec| (it.cpus, it.command) = (2.0, "ok 80000".into());
        deploy(&mut world, changed(spec.clone(), enlarge));
        outage(&mut world);
        world.run(3);
        world.agent("a1").silent_since = None;
        world.agent("a1").state = AgentState::Active;
        world.run(3);
        for task in ["web.1.0.1", "web.1.0.2", "web.1.0.3"] {
            world.crash(task);
            world.run(10);
            let reason = world.reason(id);
            assert_eq!(world.commands("web"), ["ok 90000"], "{task}: {reason}");
        }

        world.act(other, Action::Scale(0)).unwrap();
        world.run(30);
        assert_eq!(world.commands("web"), ["ok 80000"]);
        assert_eq!(world.starts("web"), 5);
    }
}

#[test]
fn crash_during_an_update_that_fits_no_agent_is_replaced_with_the_previous_version() {
    let [_, _, writer, with_port, apart] = kinds();
    for spec in [writer, with_port, apart, web("ok 90000", 1)] {
        let mut world = World::new(&[2]);
        let id = deploy(&mut world, spec.clone());
        let mistype = |it: &mut Spec| it.constraints.push("disk == sdd".to_owned());
        deploy(&mut world, changed(spec, mistype));
        for task in ["web.1.0.1", "web.1.0.2", "web.1.0.3"] {
            world.crash(task);
            world.run(10);
            let reason = world.reason(id);
            assert_eq!(world.commands("web"), ["ok 90000"], "{task}: {reason}");
            assert!(reason.contains("sdd"), "{reason}");
        }
    }
}

#[test]
fn room_of_evictable_tasks_counts() {
    for spec in kinds() {
        let mut world = World::new(&[2]);
        let spec = changed(spec, |it| it.priority = 1);
        let id = deploy(&mut world, spec.clone());
        world.submit("spot", "ok 90000", |it| it.preemptible = true);
        world.run(120);
        deploy(&mut world, changed(spec, |it| it.cpus = 2.0));
        assert_eq!(state(&world, id), RolloutState::Complete);
    }
}

#[test]
fn restart_waits_for_a_deactivated_agent_but_scaling_down_does_not() {
    let mut world = World::new(&[2]);
    let id = deploy(&mut world, stateful("ok 90000", 1));
    world.agent("a1").state = AgentState::Inactive;
    world.act(id, Action::Restart).unwrap();
    world.run(30);
    assert_eq!(world.lives(), ["web.1.0.1"]);
    assert!(world.reason(id).contains("deactivated"));
    world.act(id, Action::Scale(0)).unwrap();
    world.run(5);
    assert!(world.lives().is_empty());
}

#[test]
fn excluded_agent_keeps_its_instance_until_the_update_works_elsewhere() {
    for (command, places) in [("ok 80000", ["a2"]), ("sick 80000", ["a1"])] {
        let mut world = World::new(&[2, 2]);
        deploy(&mut world, proxy());
        let mut narrow = changed(proxy(), |it| it.command = command.into());
        narrow.constraints.push("hostname == a2".to_owned());
        deploy(&mut world, narrow);
        assert_eq!(world.places("web"), places);
    }
}

#[test]
fn drain_stops_the_instances_that_cannot_move_last() {
    let pinned = changed(writer(), |it| it.constraints.push("hostname == a1".into()));
    let mut world = World::new(&[4]);
    deploy(&mut world, named("db", stateful("ok 90000", 1)));
    deploy(&mut world, named("pinned", pinned));
    deploy(&mut world, web("ok 90000", 1));
    world.agent("a1").state = AgentState::Draining;
    world.run(30);
    let expected = [Reason::Replacement, Reason::OtherTasks, Reason::OtherTasks];
    assert_eq!(reasons(&world), expected);
    world.agents.insert("a2".to_owned(), host(4));
    for _ in 0..30 {
        world.run(1);
        assert!(world.places("web") == ["a2"] || world.places("db") == ["a1"]);
    }
    assert_eq!(world.lives(), ["web.3.0.2"]);
}

#[test]
fn drain_stops_a_single_writer_only_when_another_agent_has_room() {
    let mut world = World::new(&[1]);
    deploy(&mut world, writer());
    world.agents.insert("a2".to_owned(), host(1));
    world.submit("batch", "ok 60", |it| it.count = 10);
    world.run(5);
    world.agent("a1").state = AgentState::Draining;
    world.run(30);
    assert_eq!(reasons(&world), [Reason::Replacement]);
    world.run(40);
    assert_eq!(world.places("web"), ["a2"]);
}

#[test]
fn smaller_update_that_leaves_a_draining_agent_keeps_the_room_for_its_rollback() {
    let mut world = World::new(&[2]);
    deploy(&mut world, changed(writer(), |it| it.cpus = 2.0));
    world.agents.insert("a2".to_owned(), host(2));
    deploy(&mut world, named("other", web("ok 90000", 1)));
    world.submit("batch", "ok 90000", |it| it.cpus = 2.0);
    world.agent("a1").state = AgentState::Draining;
    world.run(5);
    let broken = changed(writer(), |it| it.command = "sick 90000".into());
    let id = world.submit_all(vec![broken]).unwrap()[0];
    world.run(5);
    assert_eq!(world.lives(), ["other.2.0.1", "web.1.0.2"]);
    world.elect();
    world.agent("a1").state = AgentState::Active;
    world.run(3);
    world.act(id, Action::Rollback(None)).unwrap();
    world.run(30);
    assert_eq!(world.commands("web"), ["ok 90000"]);
}

#[test]
fn drain_of_a_smaller_broken_version_keeps_the_room_for_its_rollback() {
    let mut world = World::new(&[2]);
    deploy(&mut world, changed(writer(), |it| it.cpus = 2.0));
    world.agents.insert("a2".to_owned(), host(2));
    deploy(&mut world, named("other", web("ok 90000", 1)));
    world.submit("batch", "ok 90000", |it| it.cpus = 2.0);
    let broken = changed(writer(), |it| it.command = "sick 90000".into());
    let id = world.submit_all(vec![broken]).unwrap()[0];
    world.run(10);
    world.agent("a1").state = AgentState::Draining;
    world.run(10);
    assert_eq!(world.lives(), ["other.2.0.1", "web.1.0.3"]);
    world.elect();
    world.agent("a1").state = AgentState::Active;
    world.run(3);
    world.act(id, Action::Rollback(None)).unwrap();
    world.run(30);
    assert_eq!(world.commands("web"), ["ok 90000"]);
}

#[test]
fn maintenance_waits_for_no_successor_and_a_single_writer_waits_for_the_exit() {
    let mut world = World::new(&[8]);
    deploy(&mut world, named("db", stateful("ok 90000", 2)));
    deploy(&mut world, named("writer", writer()));
    deploy(&mut world, named("proxy", proxy()));
    deploy(&mut world, web("ok 90000", 1));
    world.submit("batch", "ok 90000", |_| {});
    world.run(5);
    world.stop_time = DurationMs::from_secs(20);
    world.agent("a1").state = AgentState::Down;
    world.run(1);
    assert!(world.processes().iter().all(|(_, is_killed)| *is_killed));
    world.agents.insert("a2".to_owned(), host(8));
    world.run(5);
    assert_eq!(world.places("web"), ["a2"]);
    world.elect();
    world.run(10);
    assert_eq!(world.starts("writer"), 1);
    world.run(10);
    for name in ["writer", "proxy", "batch"] {
        assert_eq!(world.places(name), ["a2"], "{name}");
    }
}

#[test]
fn room_that_appears_while_a_drained_writer_exits_starts_no_second_one() {
    for agent in ["a1", "a2"] {
        let mut world = World::new(&[2]);
        deploy(&mut world, writer());
        world.stop_time = DurationMs::from_secs(20);
        world.agent("a1").state = AgentState::Draining;
        world.run(5);
        world.agents.insert(agent.to_owned(), host(2));
        world.run(10);
        assert_eq!(world.lives(), ["web.1.0.1"]);
        world.run(10);
        assert_eq!(world.lives(), ["web.1.0.2"]);
    }
}

#[test]
fn instance_that_is_stopping_keeps_its_place_while_its_agent_seeks_the_new_leader() {
    for spec in kinds() {
        let mut world = World::new(&[1]);
        deploy(&mut world, spec.clone());
        world.submit("batch", "ok 90000", |it| it.priority = 10);
        world.stop_time = DurationMs::from_secs(5);
        let update = changed(spec, |it| it.command = "ok 80000".into());
        world.submit_all(vec![update]).unwrap();
        world.run(2);
        world.agent("a1").silent_since = Some(world.now);
        world.elect();
        world.run(5);
        world.agent("a1").silent_since = None;
        world.run(10);
        assert_eq!(world.lives(), ["web.1.0.2"]);
    }
}

#[test]
fn successor_on_every_agent_waits_for_the_exit_after_a_failover() {
    let mut world = World::new(&[8]);
    deploy(&mut world, proxy());
    world.stop_time = DurationMs::from_secs(20);
    let update = changed(proxy(), |it| it.command = "ok 80000".into());
    world.submit_all(vec![update]).unwrap();
    world.run(2);
    world.agent("a1").silent_since = Some(world.now);
    world.elect();
    world.run(1);
    world.agent("a1").silent_since = None;
    world.run(10);
    assert_eq!(world.lives(), ["web.1.0.1"]);
    world.run(15);
    assert_eq!(world.lives(), ["web.1.0.2"]);
}

#[test]
fn drained_instance_that_exits_during_a_failover_leaves_its_task_id_used() {
    let mut world = World::new(&[8]);
    deploy(&mut world, proxy());
    world.stop_time = DurationMs::from_secs(5);
    world.agent("a1").state = AgentState::Draining;
    world.run(2);
    world.run_without_leader(10);
    world.run(2);
    world.agent("a1").state = AgentState::Active;
    world.run(5);
    assert_eq!(world.lives(), ["web.1.0.2"]);
}

#[test]
fn old_instance_that_crashes_during_an_update_keeps_the_room_for_its_rollback() {
    let mut world = World::new(&[3]);
    let id = deploy(&mut world, changed(web("ok 90000", 1), |it| it.cpus = 2.0));
    let smaller = changed(web("ok 80000", 1), |it| {
        it.service.as_mut().unwrap().min_healthy_time = Some(Span(DurationMs::from_secs(120)));
    });
    world.submit_all(vec![smaller]).unwrap();
    world.run(5);
    world.submit("batch", "ok 90000", |it| it.cpus = 2.0);
    world.crash("web.1.0.1");
    world.run(5);
    world.elect();
    world.run(5);
    assert_eq!(world.lives(), ["web.1.0.2"]);
    world.act(id, Action::Rollback(None)).unwrap();
    world.run(30);
    assert_eq!(world.commands("web"), ["ok 90000"]);
}

#[test]
fn crash_that_a_reconciliation_finds_is_written_with_its_place() {
    let mut world = World::new(&[1]);
    deploy(&mut world, web("ok 90000", 1));
    world.submit("batch", "ok 90000", |_| {});
    world.crash("web.1.0.1");
    world.run_tasks();
    world.reconcile();
    world.elect();
    world.run(5);
    assert_eq!(world.lives(), ["web.1.0.2"]);
}

#[test]
fn instance_that_outlived_an_update_and_crashes_during_a_failover_keeps_its_place() {
    let mut world = World::new(&[2]);
    deploy(&mut world, web("ok 90000", 1));
    deploy(&mut world, web("fail 8", 1));
    assert_eq!(world.lives(), ["web.1.0.1"]);
    world.submit("batch", "ok 90000", |it| (it.count, it.priority) = (2, 10));
    world.run(2);
    world.crash("web.1.0.1");
    world.run_without_leader(2);
    world.run(10);
    assert_eq!(world.commands("web"), ["ok 90000"]);
}

#[test]
fn instance_that_crashes_during_a_failover_keeps_its_place_while_its_predecessor_exits() {
    let mut world = World::new(&[1]);
    deploy(&mut world, web("ok 90000", 1));
    world.agents.insert("a2".to_owned(), host(1));
    world.stop_time = DurationMs::from_secs(60);
    world.agent("a1").state = AgentState::Down;
    world.run(5);
    world.submit("batch", "ok 90000", |it| it.priority = 10);
    assert_eq!(world.lives(), ["web.1.0.1", "web.1.0.2"]);
    world.crash("web.1.0.2");
    world.run_without_leader(2);
    world.run(10);
    assert_eq!(world.lives(), ["web.1.0.1", "web.1.0.3"]);
}
