//! Jobs in roles other than the default one.

use caprock_jobs::spec::Spec;

use super::world::{World, spec};

fn in_role(name: &str, role: &str) -> Spec {
    Spec {
        role: Some(role.to_owned()),
        count: 100,
        ..spec(name, "ok 900")
    }
}

#[test]
fn framework_gets_an_allowed_role_before_a_job_is_launched_in_it() {
    let mut world = World::new(&[2]);
    let allowed = ["jobs", "ml"].map(str::to_owned);
    world.jobs.configure("root", Some(allowed.into()));
    assert!(world.submit_all(vec![in_role("other", "web")]).is_err());
    world.submit_all(vec![in_role("train", "ml")]).unwrap();
    world.jobs.tick(world.now);
    let effects = world.jobs.take_effects();
    let update = effects.calls[0].update_framework.as_ref().unwrap();
    assert_eq!(update.framework_info.roles, ["jobs", "ml"]);
    assert_eq!(update.suppressed_roles, ["jobs", "ml"]);
    assert_eq!(effects.claims.iter().flat_map(|it| it.tasks()).count(), 0);
    world.run(1);
    assert_eq!(world.starts("train"), 2);
}

#[test]
fn roles_share_the_agents_within_one_round() {
    let mut world = World::new(&[4, 4]);
    let jobs = [("a", "dev/a"), ("b", "dev/b"), ("c", "prod")];
    world
        .submit_all(jobs.map(|(name, role)| in_role(name, role)).into())
        .unwrap();
    world.run(1);
    assert_eq!(["a", "b", "c"].map(|name| world.starts(name)), [2, 2, 4]);
}
