//! Batch jobs of one name that run one after another.

use caprock_jobs::spec::Spec;
use caprock_jobs::view::State;

use super::world::{World, spec};

fn segment() -> Spec {
    Spec {
        overlap: Some(false),
        ..spec("segment", "ok 20")
    }
}

#[test]
fn job_stores_one_predecessor() {
    let mut world = World::new(&[]);
    let ids = [0; 2].map(|_| world.submit_all(vec![segment(); 20]).unwrap());
    let lengths = ids.iter().flatten().map(|id| world.detail(*id).after.len());
    assert_eq!(lengths.max(), Some(1));
}

#[test]
fn jobs_that_leave_the_middle_of_the_line_let_no_later_one_start() {
    let mut world = World::new(&[8]);
    let gate = world.submit("gate", "fail 3", |_| {});
    let mut specs = vec![segment(); 5];
    specs[1].after = vec!["gate".to_owned()];
    specs[4].after = vec!["gate:any".to_owned()];
    let ids = world.submit_all(specs).unwrap();
    for id in [ids[3], ids[2]] {
        world.jobs.cancel_id(world.now, id, false);
        world.run(5);
        world.elect();
    }
    assert_eq!(world.starts("segment"), 1);
    assert_eq!(world.detail(ids[4]).after, [ids[0], gate]);
    world.run_until_over(ids[4]);
    assert_eq!(world.state(ids[4]), State::Succeeded);
}

#[test]
fn cycle_through_a_job_that_may_overlap_is_rejected() {
    let after = |name: &str, spec| Spec {
        after: vec![name.to_owned()],
        ..spec
    };
    let specs = vec![
        after("last", segment()),
        spec("segment", "ok 1"),
        segment(),
        after("segment", spec("last", "ok 1")),
    ];
    let refusal = World::new(&[]).submit_all(specs).unwrap_err();
    assert!(refusal.to_string().contains("cycle"), "{refusal}");
}
