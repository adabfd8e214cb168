//! The room that the next task of an instance needs in addition is a booking.

use caprock_jobs::spec::{Megabytes, Span, Spec};
use caprock_jobs::view::RolloutState;
use caprock_leader::AgentState;

use super::{after, limited, outlook};
use crate::runner::tests::rollouts::{deploy, state, web};
use crate::runner::tests::volumes::stateful;
use crate::runner::tests::world::{World, host};
use crate::runner::{Action, Obstacle};

const OLD: &str = "ok 90000";
const NEW: &str = "ok 80000";

fn changed(mut spec: Spec, change: impl FnOnce(&mut Spec)) -> Spec {
    change(&mut spec);
    spec
}

fn sized(spec: Spec, cpus: f64) -> Spec {
    Spec { cpus, ..spec }
}

fn in_lab(spec: &mut Spec) {
    spec.role = Some("lab".to_owned());
}

/// Fills the rest of the cluster with short tasks of another role, which end at different times.
fn stream(world: &mut World, change: impl Fn(&mut Spec)) {
    for seconds in 5..9 {
        let name = format!("s{seconds}");
        world.submit(&name, &format!("ok {seconds}"), |spec| {
            (spec.count, spec.max_running) = (1_000, 1);
            in_lab(spec);
            change(spec);
        });
        world.run(1);
    }
    world.submit("rest", "ok 7", |spec| {
        spec.count = 1_000;
        in_lab(spec);
        change(spec);
    });
    world.run(3);
}

fn tasks_of(world: &World, name: &str) -> usize {
    let tasks = world.processes().into_iter();
    tasks.filter(|(task, _)| task.name == name).count()
}

#[test]
fn update_goes_before_a_lower_share_with_one_additional_instance() {
    let streams: [fn(&mut Spec); 3] = [
        |_| {},
        |it| it.time_limit = Some(Span::secs(3_600)),
        |it| it.priority = 10,
    ];
    for (number, change) in streams.into_iter().enumerate() {
        for (count, cpus) in [(6, 1.0), (3, 2.0)] {
            let mut world = World::new(&[9]);
            let id = deploy(&mut world, sized(web(OLD, count), cpus));
            stream(&mut world, change);
            let update = changed(sized(web(NEW, count), cpus), |it| {
                it.service.as_mut().unwrap().parallel = 3;
            });
            world.submit_all(vec![update]).unwrap();
            for second in 0..200 {
                world.run(1);
                if second == 20 {
                    world.elect();
                    // A real leader subscribes with all roles before its first round.
                    world.jobs.roles.set_subscribed(["lab".to_owned()]);
                }
                let tasks = tasks_of(&world, "web");
                assert!(tasks <= count as usize + 1, "{number} {cpus} {second}");
            }
            assert_eq!(state(&world, id), RolloutState::Complete, "{number} {cpus}");
            assert_eq!(world.commands("web"), vec![NEW; count as usize]);
        }
    }
}

#[test]
fn new_service_of_another_role_does_not_take_the_room_of_a_successor() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, sized(web(OLD, 1), 4.0));
    stream(&mut world, |it| it.time_limit = Some(Span::secs(10)));
    let rival = changed(web(OLD, 20), |it| {
        it.name = "rival".to_owned();
        in_lab(it);
    });
    let update = sized(web(NEW, 1), 4.0);
    world.submit_all(vec![update, rival]).unwrap();
    world.run(60);
    assert_eq!(state(&world, id), RolloutState::Complete);
    assert_eq!(world.commands("web"), [NEW]);
}

#[test]
fn new_service_on_every_agent_waits_for_the_share_of_its_role() {
    let mut world = World::new(&[8]);
    deploy(&mut world, web(OLD, 5));
    stream(&mut world, |it| it.time_limit = Some(Span::secs(10)));
    let logs = changed(web(OLD, 1), |it| {
        (it.name, it.every_agent) = ("logs".to_owned(), true);
    });
    deploy(&mut world, logs);
    assert_eq!(world.starts("logs"), 0);
}

#[test]
fn canaries_and_larger_instances_wait_for_the_share_of_their_role() {
    let with_canary = changed(web(NEW, 5), |it| it.service.as_mut().unwrap().canaries = 1);
    let with_memory = changed(web(NEW, 5), |it| it.mem = Megabytes(2.0 * it.mem.0));
    for (old, new) in [
        (web(OLD, 5), with_canary),
        (web(OLD, 5), with_memory),
        (web(OLD, 5), sized(web(NEW, 5), 2.0)),
        (sized(stateful(OLD, 1), 5.0), sized(stateful(NEW, 1), 6.0)),
    ] {
        let mut world = World::new(&[8]);
        deploy(&mut world, old);
        stream(&mut world, |it| it.time_limit = Some(Span::secs(10)));
        let starts = world.starts("web");
        let id = deploy(&mut world, new);
        assert_eq!(world.starts("web"), starts);
        assert_eq!(outlook(&world, id).expected_start, None);
    }
}

#[test]
fn waiting_update_is_shown_and_short_jobs_backfill() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, stateful(OLD, 1));
    let long = limited(&mut world, "long", 100, in_lab);
    world.run(1);
    let launched_at = world.now;
    let update = sized(stateful(NEW, 1), 8.0);
    world.submit_all(vec![update]).unwrap();
    world.run(2);
    limited(&mut world, "short", 20, in_lab);
    let slow = limited(&mut world, "slow", 500, in_lab);
    world.run(2);
    assert_eq!([world.starts("short"), world.starts("slow")], [1, 0]);
    assert_eq!(
        world.reason(slow),
        "the free resources are booked for job 1"
    );
    let expected = outlook(&world, id);
    assert_eq!(expected.obstacle, Some(Obstacle::Running(long)));
    assert_eq!(expected.expected_start, Some(after(launched_at, 104)));
    world.run(110);
    assert_eq!(
        (world.commands("web"), world.starts("slow")),
        (vec![NEW], 0)
    );
}

#[test]
fn update_books_only_what_its_place_lacks_and_only_until_its_rollback() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, sized(stateful(OLD, 1), 2.0));
    limited(&mut world, "long", 9_000, |it| it.cpus = 3.0);
    world.run(1);
    deploy(&mut world, sized(stateful(NEW, 1), 6.0));
    world.submit("endless", OLD, |it| it.count = 3);
    world.run(2);
    assert_eq!(world.starts("endless"), 2);
    world.act(id, Action::Rollback(None)).unwrap();
    world.run(2);
    assert_eq!((world.starts("endless"), world.starts("web")), (3, 1));
}

#[test]
fn only_a_drain_exceeds_the_limit_and_by_one_instance_at_a_time() {
    for limit in [3.0, 2.0] {
        let mut world = World::new(&[4]);
        deploy(&mut world, web(OLD, 3));
        world.limits.insert("cpus".into(), limit.into());
        world.agents.insert("a2".to_owned(), host(8));
        world.submit("batch", OLD, |_| {});
        world.stop_time = Span::secs(5).0;
        world.agent("a1").state = AgentState::Draining;
        for second in 0..90 {
            world.run(1);
            if second % 7 == 6 && second < 30 {
                world.elect();
            }
            assert!(world.serving("web").len() >= 3 && tasks_of(&world, "web") <= 4);
        }
        assert_eq!(world.places("web"), ["a2"; 3]);
        deploy(&mut world, web(NEW, 3));
        assert_eq!((world.starts("web"), world.starts("batch")), (6, 0));
    }
}

#[test]
fn drain_at_the_limit_finishes_beside_an_update_that_waits_for_the_limit() {
    for count in [1, 2] {
        let mut world = World::new(&[4]);
        deploy(&mut world, web(OLD, count));
        world.limits.insert("cpus".into(), f64::from(count).into());
        world.agents.insert("a2".to_owned(), host(8));
        world.run(1);
        deploy(&mut world, web("sick 80000", count));
        let count = count as usize;
        assert_eq!(world.starts("web"), count);
        world.agent("a1").state = AgentState::Draining;
        for _ in 0..60 {
            world.run(1);
            assert!(world.serving("web").len() >= count && tasks_of(&world, "web") <= count + 1);
        }
        assert_eq!(world.places("web"), vec!["a2"; count]);
        assert_eq!(world.commands("web"), vec![OLD; count]);
        // The successor that was already waiting may get the drain's first turn.
        assert!(world.starts("web") <= 2 * count + 1);
    }
}

#[test]
fn drain_at_the_limit_collects_room_beside_a_lower_share() {
    for stop_first in [false, true] {
        let mut world = World::new(&[4]);
        let service = changed(sized(web(OLD, 2), 2.0), |it| {
            it.service.as_mut().unwrap().stop_first = stop_first;
        });
        deploy(&mut world, service);
        world.limits.insert("cpus".into(), 4.0.into());
        world.agents.insert("a2".to_owned(), host(5));
        stream(&mut world, |it| it.time_limit = Some(Span::secs(60)));
        world.agent("a1").state = AgentState::Draining;
        world.run(90);
        assert_eq!(world.places("web"), ["a2"; 2]);
    }
}

#[test]
fn successor_takes_an_offer_that_a_framework_keeps() {
    let mut world = World::new(&[4]);
    let id = deploy(&mut world, web(OLD, 3));
    world.withheld.insert("a1".to_owned());
    deploy(&mut world, web(NEW, 3));
    assert_eq!(state(&world, id), RolloutState::Complete);
}

#[test]
fn plan_of_a_larger_instance_that_stops_first_shows_its_start() {
    let mut world = World::new(&[4]);
    deploy(&mut world, stateful(OLD, 1));
    let update = vec![sized(stateful(NEW, 1), 3.0)];
    let plan = &world.jobs.clone().dry_run(world.now, update).unwrap()[0];
    let counts = (plan.starts.len(), plan.stops.len(), plan.unplaced);
    assert_eq!(counts, (1, 1, 0));
}
