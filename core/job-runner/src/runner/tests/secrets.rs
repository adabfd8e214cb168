//! Instances that still have an earlier value of a secret.

use caprock_jobs::spec::Spec;
use caprock_proto::caprock::registry::SecretRecord;
use caprock_registry::Secrets;
use serde_json::json;

use super::world::World;
use crate::runner::Action;

fn set(world: &mut World, version: u64, updated_ms: i64) {
    let record = SecretRecord {
        version,
        updated_ms,
        ..SecretRecord::default()
    };
    let secrets = Secrets::default().insert("key".into(), record.clone());
    world
        .jobs
        .secrets
        .set(&secrets.insert("login".into(), record));
}

fn service() -> Spec {
    let job = json!({"name": "web", "user": "me", "command": "ok 9000", "count": 2,
        "service": {}, "env": {"A": {"template": "{{ secret.key | url }}"}},
        "image": "i", "image_secret": "login"});
    serde_json::from_value(job).unwrap()
}

#[test]
fn changed_secret_is_noted_until_all_instances_are_replaced() {
    let mut world = World::new(&[4]);
    set(&mut world, 1, 5);
    let id = world.submit_all(vec![service()]).unwrap()[0];
    world.run(20);
    assert_eq!(world.detail(id).notes, [""; 0]);

    // The secret was deleted and set again, under a clock that is behind.
    world.elect();
    set(&mut world, 1, 4);
    let note = "the secret 'key' has changed, and 2 instances still have an earlier value: run \
                'caprock job restart web'";
    assert_eq!(world.detail(id).notes, [note]);
    let notes = |spec| {
        world
            .jobs
            .clone()
            .dry_run(world.now, vec![spec])
            .unwrap()
            .remove(0)
            .notes
    };
    assert_eq!(notes(service()), [note]);
    let command = "ok 8000".to_owned();
    assert_eq!(
        notes(Spec {
            command,
            ..service()
        }),
        [""; 0]
    );

    let task = world.serving("web")[0].task_id.value.clone();
    world.crash(&task);
    world.run(20);
    assert!(world.detail(id).notes[0].contains("1 instance still has"));
    world.act(id, Action::Restart).unwrap();
    world.run(60);
    assert_eq!(world.serving("web").len(), 2);
    assert_eq!(world.detail(id).notes, [""; 0]);
}

#[test]
fn instance_of_an_earlier_release_is_judged_by_its_launch_time() {
    let mut world = World::new(&[4]);
    let (id, before) = (world.submit_all(vec![service()]).unwrap()[0], world.now);
    world.run(20);
    for (updated, notes) in [(before.0 - 1, 0), (world.now.0, 1)] {
        set(&mut world, 2, updated);
        assert_eq!(world.detail(id).notes.len(), notes);
    }
}
