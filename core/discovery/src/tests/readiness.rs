//! Instances that are not ready because of their sidecars or their agents.

use caprock_proto::caprock::registry::{JobRecord, WriteJobs};

use super::*;

/// Returns the state of each instance of `web`, with the reason why it is not ready.
fn states(world: &World) -> Vec<String> {
    let instances = world.catalog.service("web", None).map(|it| &it.instance);
    let states = instances.map(|it| match &it.unready_reason {
        Some(reason) => format!("{} {reason}", it.state.as_str()),
        None => it.state.as_str().to_owned(),
    });
    states.collect()
}

fn set_silent(world: &mut World, agent: &str, is_silent: bool) {
    let records = vec![JobRecord {
        key: format!("silent/{agent}"),
        value: if is_silent { "{}" } else { "" }.into(),
    }];
    world.apply(Command::WriteJobs(WriteJobs {
        records,
        ..WriteJobs::default()
    }));
}

#[test]
fn failing_sidecar_withdraws_only_its_own_instance() {
    let (mut world, sidecar) = (World::new(), (JOBS, "web.1.0.1.front"));
    world.run((JOBS, "web.1.0.1"), "a", 80, &service("web", 80));
    world.run((JOBS, "web.1.0.10"), "a", 81, &service("web", 81));
    world.run(sidecar, "a", 82, &json!({"name": "web.front"}));
    world.update(sidecar, &json!({"healthy": false}));
    assert_eq!(states(&world), ["unhealthy sidecar_failing", "healthy"]);
    world.update(sidecar, &json!({"healthy": true}));
    assert_eq!(states(&world), ["healthy"; 2]);
}

#[test]
fn instances_on_silent_agents_are_listed_only_while_no_other_is_ready() {
    let (mut world, second) = (World::new(), (JOBS, "web.1.1.1"));
    world.run((JOBS, "web.1.0.1"), "a", 80, &service("web", 80));
    world.run(second, "b", 80, &service("web", 80));
    set_silent(&mut world, "a", true);
    assert_eq!(states(&world), ["unhealthy no_contact", "healthy"]);
    set_silent(&mut world, "b", true);
    assert_eq!(states(&world), ["healthy no_contact"; 2]);
    set_silent(&mut world, "b", false);
    assert_eq!(states(&world), ["unhealthy no_contact", "healthy"]);
    world.update(second, &json!({"state": "TASK_FAILED"}));
    assert_eq!(states(&world), ["healthy no_contact"]);
    set_silent(&mut world, "a", false);
    assert_eq!(states(&world), ["healthy"]);
}

#[test]
fn instance_that_failed_its_check_is_no_last_resort() {
    let (mut world, task) = (World::new(), (JOBS, "web.1.0.1"));
    world.run(task, "a", 80, &service("web", 80));
    world.update(task, &json!({"healthy": false}));
    set_silent(&mut world, "a", true);
    assert_eq!(states(&world), ["unhealthy no_contact"]);
}
