//! An instance that was cut off proves itself again before an update continues.

use caprock_jobs::JobId;
use caprock_jobs::spec::{Span, Spec};

use super::rollouts::{deploy, web};
use super::volumes::stateful;
use super::world::World;
use crate::runner::Action;

fn replicas(mut spec: Spec, is_checked: bool) -> (World, JobId) {
    let service = spec.service.as_mut().unwrap();
    (service.min_healthy_time, service.stop_first) = (Some(Span::secs(20)), true);
    service.health.take_if(|_| !is_checked);
    let mut world = World::new(&[1, 1, 1]);
    let id = deploy(&mut world, spec);
    (world, id)
}

#[test]
fn update_waits_for_an_instance_that_has_returned() {
    for is_checked in [true, false] {
        for has_election in [false, true] {
            for spec in [stateful("ok 90000", 3), web("ok 90000", 3)] {
                let case = format!("{is_checked} {has_election} {}", spec.is_stateful());
                let (mut world, id) = replicas(spec, is_checked);
                world.lose("a2");
                world.run(1);
                world.act(id, Action::Restart).unwrap();
                world.run(10);
                world.lost.clear();
                world.reconcile();
                world.run(2);
                if has_election {
                    world.elect();
                }
                world.run(15);
                let counts = (world.serving("web").len(), world.starts("web"));
                assert_eq!(counts, (3, 3), "{case}");
                world.run(120);
                assert_eq!(world.starts("web"), 6, "{case}");
            }
        }
    }
}

#[test]
fn election_alone_does_not_delay_an_update() {
    let (mut world, id) = replicas(stateful("ok 90000", 3), true);
    let now = world.now;
    world.agent("a2").silent_since = Some(now);
    world.elect();
    world.run(1);
    world.agent("a2").silent_since = None;
    world.act(id, Action::Restart).unwrap();
    world.run(5);
    assert_eq!(world.starts("web"), 4);
}
