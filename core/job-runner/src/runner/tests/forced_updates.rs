//! A forced update stops an instance before its successor has room, and keeps its place.

use caprock_jobs::JobId;
use caprock_jobs::spec::Spec;
use caprock_jobs::view::RolloutState;

use super::access::by;
use super::places::{LONG, fill, sized};
use super::rollouts::{state, web};
use super::world::World;
use crate::runner::Action;
use crate::runner::access::{Edit, Rejection};

const NEW: &str = "ok 80000";

pub(super) fn force(world: &mut World, spec: Spec) -> Result<(), Rejection> {
    let edit = Edit {
        is_forced: true,
        ..Edit::default()
    };
    let submitted = by(world, "ops", |jobs, now| {
        jobs.submit(now, vec![spec], &edit)
    });
    submitted.map(drop)
}

fn full(service: Spec) -> (World, JobId) {
    fill(World::new(&[4]), service, |it| it.priority = 5)
}

#[test]
fn forced_update_replaces_one_instance_at_a_time_without_spare_capacity() {
    let (mut world, id) = full(web(LONG, 2));
    force(&mut world, web(NEW, 2)).unwrap();
    for second in 0..40 {
        world.run(1);
        assert!(!world.serving("web").is_empty());
        if second == 5 {
            world.elect();
        }
    }
    assert_eq!(world.commands("web"), [NEW; 2]);
    assert_eq!(state(&world, id), RolloutState::Complete);
    assert_eq!(world.starts("batch"), 2);

    // The next update is an ordinary one.
    world.act(id, Action::Restart).unwrap();
    world.run(10);
    assert_eq!(world.starts("web"), 4);
}

#[test]
fn forced_update_that_finds_no_room_returns_to_its_place() {
    for ends_by_deadline in [false, true] {
        let (mut world, _) = full(sized(LONG, 2.0));
        world.submit_all(vec![sized(NEW, 3.0)]).unwrap();
        world.run(5);
        assert_eq!(world.commands("web"), [LONG]);
        force(&mut world, sized(NEW, 3.0)).unwrap();
        world.run(5);
        world.elect();
        world.run(5);
        assert!(world.serving("web").is_empty());
        if ends_by_deadline {
            world.run(600);
        } else {
            world.submit_all(vec![sized(LONG, 2.0)]).unwrap();
        }
        world.run(5);
        assert_eq!(world.commands("web"), [LONG]);
        assert_eq!(world.starts("batch"), 2);
    }
}

#[test]
fn forced_update_is_withdrawn_without_spare_capacity() {
    for is_submitted in [false, true] {
        let (mut world, id) = full(web(LONG, 2));
        let mut update = web(NEW, 2);
        update.service.as_mut().unwrap().canaries = 1;
        force(&mut world, update).unwrap();
        world.run(20);
        assert!(world.commands("web").contains(&NEW));
        match is_submitted {
            true => force(&mut world, web(LONG, 2)).unwrap(),
            false => world.act(id, Action::Rollback(None)).map(drop).unwrap(),
        }
        world.run(20);
        assert_eq!(world.commands("web"), [LONG; 2]);
        assert_eq!(world.starts("batch"), 2);
    }
}
