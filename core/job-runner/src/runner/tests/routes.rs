//! Routes: validation, ownership, and what Traefik receives.

use caprock_jobs::record::Stored;
use caprock_jobs::routes::Published;
use caprock_jobs::routes::traefik::{Backend, Configuration};
use caprock_jobs::spec::Spec;
use caprock_model::job_task::JobTask;
use caprock_proto::mesos::v1::TaskInfo;
use serde_json::{Value, json};

use super::rollouts::{deploy, web};
use super::world::World;
use crate::runner::Action;

fn routed(name: &str, user: &str, routes: Value) -> Spec {
    let mut spec = web("ok 9000", 1);
    (spec.name, spec.user, spec.ports) = (name.to_owned(), user.to_owned(), 1);
    spec.service.as_mut().unwrap().routes = serde_json::from_value(routes).unwrap();
    spec
}

struct Instance<'a>(&'a TaskInfo);

fn backends(world: &World) -> Vec<Instance<'_>> {
    world.serving("web").into_iter().map(Instance).collect()
}

impl Backend for Instance<'_> {
    fn task_id(&self) -> &str {
        &self.0.task_id.value
    }

    fn version(&self) -> Option<u32> {
        JobTask::decode(self.0.labels.as_ref()).version
    }

    fn endpoint(&self, _: Option<&str>) -> Option<String> {
        Some(self.0.task_id.value.clone())
    }
}

fn configuration(world: &World) -> Value {
    let mut configuration = Configuration::default();
    if let Some(record) = world.records.get("routes/1") {
        configuration.add(
            caprock_jobs::JobId(1),
            &Published::decode(record).unwrap(),
            &backends(world),
        );
    }
    configuration.into_json()
}

#[test]
fn text_with_a_meaning_in_a_rule_is_rejected() {
    for route in [
        json!("a`) || Host(`b"),
        json!("a/b`) || PathPrefix(`/"),
        json!("*.example.com"),
        json!("http://example.com"),
        json!("example.com:80"),
        json!("/a/../b"),
        json!("/a%2Fb"),
        json!("/{{x}}"),
        json!("a\nb"),
        json!(""),
        json!({"path": "api"}),
        json!({"host": "a", "tcp": 80}),
        json!({"tcp": 0}),
        json!({"host": "a", "port": "missing"}),
        json!({"host": "a", "strip_path": true}),
    ] {
        let problem = caprock_jobs::check(&routed("web", "me", json!([route]))).unwrap_err();
        assert_eq!(problem.field, "service.routes", "{route}");
    }
}

#[test]
fn routes_of_different_users_cannot_overlap() {
    let mut world = World::new(&[]);
    let held = json!(["Shop.Example.com./api/", "blog.example.com", {"tcp": 5432}]);
    world.submit_all(vec![routed("shop", "ann", held)]).unwrap();
    world.elect();
    for (user, route, is_free) in [
        ("ben", json!("shop.example.com/api"), false),
        ("ben", json!("SHOP.example.com/api/login"), false),
        ("ben", json!("shop.example.com"), false),
        ("ben", json!("blog.example.com/"), false),
        ("ben", json!({"tcp": 5432}), false),
        ("ben", json!("shop.example.com/apiary"), true),
        ("ben", json!("/api"), true),
        ("ann", json!("shop.example.com/api"), false),
        ("ann", json!("shop.example.com/api/v2"), true),
    ] {
        let dry_run = world
            .jobs
            .clone()
            .dry_run(world.now, vec![routed("new", user, json!([route]))]);
        assert_eq!(dry_run.is_ok(), is_free, "{user} {route}");
    }
    let pair = ["a", "b"].map(|name| routed(name, "ben", json!(["same"])));
    assert!(world.submit_all(pair.to_vec()).is_err());
}

fn in_team(team: &str, name: &str, user: &str, route: &str) -> Spec {
    let mut spec = routed(name, user, json!([route]));
    spec.team = caprock_model::team::stored(team).map(str::to_owned);
    spec
}

#[test]
fn routes_belong_to_a_team_whichever_user_runs_the_service() {
    let mut world = World::new(&[]);
    world
        .submit_all(vec![in_team("shop", "web", "www", "a/api")])
        .unwrap();
    for (team, name, user, route, is_free) in [
        ("blog", "web", "www", "a/api", false),
        ("blog", "web", "www", "a/api/login", false),
        ("default", "web", "www", "a", false),
        ("blog", "web", "www", "a/blog", true),
        ("shop", "web", "www", "a/api", true),
        ("shop", "new", "ann", "a/api", false),
        ("shop", "new", "ann", "a/api/login", true),
    ] {
        let specs = vec![in_team(team, name, user, route)];
        let dry_run = world.jobs.clone().dry_run(world.now, specs);
        assert_eq!(dry_run.is_ok(), is_free, "{name}@{team} {route}");
    }
}

#[test]
fn services_of_two_teams_with_one_name_have_their_own_routers() {
    let mut world = World::new(&[]);
    let mut configuration = Configuration::default();
    for (id, team) in [(1, "default"), (2, "shop")] {
        world
            .submit_all(vec![in_team(team, "web", "www", team)])
            .unwrap();
        let published = Published::decode(&world.records[&format!("routes/{id}")]).unwrap();
        assert_eq!(published.team.as_deref(), caprock_model::team::stored(team));
        configuration.add(caprock_jobs::JobId(id), &published, &backends(&world));
    }
    let configuration = configuration.into_json();
    let routers = configuration["http"]["routers"].as_object().unwrap();
    assert_eq!(Vec::from_iter(routers.keys()), ["web-1-0", "web-2-0"]);
}

#[test]
fn route_is_held_during_an_update_and_cannot_be_taken_back_by_a_rollback() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, routed("web", "ann", json!(["old"])));
    let update = Spec {
        command: "ok 9001".to_owned(),
        ..routed("web", "ann", json!(["new"]))
    };
    world.submit_all(vec![update]).unwrap();
    world.run(3);
    let http = &configuration(&world)["http"];
    for (router, host, task) in [
        ("web-1-0", "new", "web.1.0.2"),
        ("web-1-1", "old", "web.1.0.1"),
    ] {
        assert_eq!(
            http["routers"][router]["rule"],
            format!("Host(`{host}`) && PathPrefix(`/`)")
        );
        let servers = &http["services"][router]["loadBalancer"]["servers"];
        assert_eq!(*servers, json!([{"url": format!("http://{task}")}]));
    }
    let rival = vec![routed("rival", "ben", json!(["old"]))];
    assert!(world.submit_all(rival.clone()).is_err());
    world.run(20);
    world.submit_all(rival).unwrap();
    assert!(world.act(id, Action::Rollback(None)).is_err());
}

#[test]
fn changing_routes_replaces_no_instance_and_cancelling_removes_them() {
    let mut world = World::new(&[8]);
    deploy(&mut world, routed("web", "ann", json!(["a"])));
    deploy(&mut world, routed("web", "ann", json!([{"tcp": 5432}])));
    let router = &configuration(&world)["tcp"]["routers"]["web-1-0"];
    assert_eq!(
        (&router["entryPoints"], world.starts("web")),
        (&json!(["tcp-5432"]), 1)
    );
    world.elect();
    world.jobs.cancel(world.now, "web").unwrap();
    world.apply_effects();
    assert_eq!(configuration(&world), Configuration::default().into_json());
}

#[test]
fn rollback_after_a_change_of_the_routes_needs_a_version() {
    let mut world = World::new(&[8]);
    let version = |command: &str, host: &str| Spec {
        command: command.to_owned(),
        ..routed("web", "me", json!([host]))
    };
    let id = deploy(&mut world, version("ok 9000", "old"));
    deploy(&mut world, version("ok 9001", "old"));
    deploy(&mut world, version("ok 9001", "new"));
    world.elect();
    let refusal = world.act(id, Action::Rollback(None)).unwrap_err();
    assert!(refusal.to_string().contains("its routes but"), "{refusal}");
    world.run(60);
    assert_eq!(world.detail(id).spec, version("ok 9001", "new"));
    assert_eq!(world.starts("web"), 2);

    // A later version returns to the routes that its predecessor had last.
    deploy(&mut world, version("ok 9002", "old"));
    world.act(id, Action::Rollback(None)).unwrap();
    assert_eq!(world.detail(id).spec, version("ok 9001", "new"));
}

#[test]
fn port_number_in_place_of_a_host_names_the_tcp_form() {
    for route in ["5432", ":5432", "tcp:5432", "5432/tcp"] {
        let problem = caprock_jobs::check(&routed("web", "me", json!([route]))).unwrap_err();
        assert!(problem.text.contains("{tcp: PORT}"), "{problem}");
    }
}

const CA: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";

#[test]
fn tls_settings_that_would_not_verify_what_they_name_are_rejected() {
    let https = |field: &str, value: &str| json!({"host": "a", "protocol": "https", field: value});
    let key = CA.replace("CERTIFICATE", "PRIVATE KEY");
    for (route, expected) in [
        (json!({"tcp": 1, "protocol": "h2c"}), "remove 'protocol'"),
        (json!({"host": "a", "ca": CA}), "only with"),
        (
            json!({"path": "/a", "protocol": "https"}),
            "no host to verify",
        ),
        (https("server_name", "*.a"), "invalid 'server_name'"),
        (https("ca", "/etc/ssl/ca.pem"), "invalid 'ca'"),
        (https("ca", ""), "invalid 'ca'"),
        (https("ca", &format!("{CA}{key}")), "invalid 'ca'"),
        (https("ca", &CA.replace("AAAA", "A\u{7f}")), "invalid 'ca'"),
        (https("ca", &CA.repeat(1000)), "more than 32768"),
        (
            json!({"host": "a", "protocol": "https", "ca": CA, "insecure_skip_verify": true}),
            "no effect",
        ),
    ] {
        let problem = caprock_jobs::check(&routed("web", "me", json!([route]))).unwrap_err();
        assert!(problem.text.contains(expected), "{route}: {problem}");
    }
    caprock_jobs::check(&routed("web", "me", json!([https("ca", &CA.repeat(2))]))).unwrap();
}

#[test]
fn protocols_are_stored_and_reach_the_proxy() {
    for (route, scheme, tls) in [
        (
            json!({"host": "a", "protocol": "grpc"}),
            "h2c",
            json!([null, null, null]),
        ),
        (
            json!({"host": "a", "protocol": "https"}),
            "https",
            json!(["a", null, false]),
        ),
        (
            json!({"host": "a", "protocol": "https", "server_name": "B", "ca": CA}),
            "https",
            json!(["b", [CA], false]),
        ),
        (
            json!({"path": "/a", "protocol": "https", "insecure_skip_verify": true}),
            "https",
            json!([null, null, true]),
        ),
    ] {
        let (mut world, spec) = (World::new(&[8]), routed("web", "me", json!([route])));
        let id = deploy(&mut world, spec.clone());
        world.elect();
        assert_eq!(world.detail(id).spec, spec);
        let http = &configuration(&world)["http"];
        let balancer = &http["services"]["web-1-0"]["loadBalancer"];
        assert_eq!(
            balancer["servers"][0]["url"],
            format!("{scheme}://web.1.0.1")
        );
        let transport = &http["serversTransports"][balancer["serversTransport"].as_str().unwrap()];
        let found = ["serverName", "rootCAs", "insecureSkipVerify"].map(|it| &transport[it]);
        assert_eq!(json!(found), tls);
        assert_eq!(transport["forwardingTimeouts"]["dialTimeout"], "1500ms");
    }
}

#[test]
fn old_and_new_instances_keep_their_own_protocol_during_an_update() {
    let mut world = World::new(&[8]);
    deploy(&mut world, routed("web", "me", json!(["a"])));
    let update = Spec {
        command: "ok 9001".to_owned(),
        ..routed("web", "me", json!([{"host": "a", "protocol": "https"}]))
    };
    world.submit_all(vec![update]).unwrap();
    world.run(3);
    let services = &configuration(&world)["http"]["services"];
    let parts = services["web-1-0"]["weighted"]["services"].as_array();
    let found = parts.unwrap().iter().map(|part| {
        let balancer = &services[part["name"].as_str().unwrap()]["loadBalancer"];
        json!([balancer["servers"][0]["url"], balancer["serversTransport"]])
    });
    let expected = json!([
        ["http://web.1.0.1", "caprock"],
        ["https://web.1.0.2", "web-1-0-part1"]
    ]);
    assert_eq!(found.collect::<Value>(), expected);
}
