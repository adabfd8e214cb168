//! Sidecars, port variables, health checks on fixed ports, and resource pools.

use caprock_jobs::spec::{Pool, Spec};
use caprock_model::Resources;
use serde_json::{Value, json};

use super::world::World;

fn job(mut fields: Value) -> Spec {
    (fields["name"], fields["user"]) = ("web".into(), "me".into());
    fields["command"] = "ok 9000".into();
    caprock_jobs::read(fields).unwrap().0
}

#[test]
fn sidecars_count_towards_the_resources_of_their_task_after_a_failover() {
    let mut world = World::new(&[3]);
    let sidecar = json!({"name": "proxy", "command": "ok 9000", "cpus": 1, "secrets": {"A": "s"}});
    let spec = job(json!({"cpus": 1, "count": 2, "ports": 1, "sidecars": sidecar, "service": {}}));
    assert!(spec.secret_names().eq([("secrets", "s")]));
    let id = world.submit_all(vec![spec]).unwrap()[0];
    world.run(5);
    world.elect();
    world.run(5);
    assert_eq!(world.lives(), ["web.1.0.1", "web.1.0.1.proxy"]);
    assert_eq!(world.detail(id).runs[0].ports, [100]);
    assert!(
        world.reason(id).contains("not enough free cpus"),
        "{}",
        world.reason(id)
    );
    world.finish("web.1.0.1");
    world.run(1);
    world.reconcile();
    world.run(1);
    assert!(!world.lives().contains(&&"web.1.0.1.proxy".to_owned()));
}

#[test]
fn task_gets_its_port_variables_and_a_check_on_a_fixed_port() {
    let mut world = World::new(&[3]);
    let spec = job(
        json!({"ports": 1, "named_ports": {"admin": 105}, "image": "i",
        "force_pull": true, "port_variables": {"PORT": "PORT0", "ADMIN": "admin"},
        "service": {"health": {"tcp": true, "port": 8080}}}),
    );
    world.submit_all(vec![spec]).unwrap();
    world.run(3);
    let task = world.serving("web")[0].clone();
    let variables = task.command.unwrap().environment.unwrap().variables;
    let value = |name| variables.iter().find(|it| it.name == name).unwrap().value();
    assert_eq!([value("PORT"), value("ADMIN")], ["100", "105"]);
    assert_eq!(task.health_check.unwrap().tcp.unwrap().port, 8080);
    assert!(
        !task
            .container
            .unwrap()
            .mesos
            .unwrap()
            .image
            .unwrap()
            .cached()
    );
}

#[test]
fn resource_pool_restricts_what_a_task_takes_and_where_a_dry_run_puts_it() {
    let all = Resources::parse("cpus(jobs):1;mem(jobs):200;cpus:4;mem:200", "*").unwrap();
    for (pool, cpus, fits) in [
        (Pool::Reserved, 1.0, true),
        (Pool::Reserved, 2.0, false),
        (Pool::Unreserved, 4.0, true),
        (Pool::Unreserved, 5.0, false),
    ] {
        let spec = Spec {
            cpus,
            resource_pool: Some(pool),
            ..job(json!({}))
        };
        let freed = caprock_registry::FreedPorts::default();
        let taken = crate::task::take(
            &mut all.clone(),
            &spec,
            0,
            (&all, &freed),
            &Default::default(),
        );
        assert_eq!(taken.is_some(), fits);
        assert!(taken.is_none_or(|taken| pool.select(&taken) == taken));
        let mut world = World::new(&[5]);
        world.agent("a1").total = all.unallocated();
        world.elect();
        let dry_run = world.jobs.dry_run(world.now, vec![spec]).unwrap().remove(0);
        assert_eq!(dry_run.unplaced == 0, fits, "{dry_run:?}");
        assert_eq!(dry_run.reason.contains("resource_pool"), !fits);
    }
}

#[test]
fn mistakes_in_sidecars_and_port_variables_are_named() {
    let sidecar = json!({"name": "a", "command": "x"});
    for (fields, expected) in [
        (json!({"sidecars": [sidecar, sidecar]}), "used twice"),
        (
            json!({"sidecars": {"name": "1", "command": "x"}}),
            "start with a letter",
        ),
        (
            json!({"sidecars": {"name": "a"}}),
            "'a': command: it is empty",
        ),
        (
            json!({"sidecars": {"name": "a", "command": "x", "health": {"tcp": true}}}),
            "no port",
        ),
        (json!({"volumes": {"path": "shared"}}), "set either"),
        (
            json!({"ports": 1, "port_variables": {"PORT": "PORT1"}}),
            "no port 'PORT1'",
        ),
        (json!({"force_pull": true}), "no 'image'"),
    ] {
        let text = caprock_jobs::check(&job(fields)).unwrap_err().to_string();
        assert!(text.contains(expected), "{text}");
    }
    let typo = json!({"name": "a", "command": "x", "sidecars": [{"name": "b", "imag": "i"}]});
    let unknown = caprock_jobs::read(typo).unwrap().1;
    assert!(caprock_jobs::spec::say_unknown(&unknown[0]).contains("did you mean 'image'"));
}
