//! Host names and ports that belong to a team, and services that move to another team.

use std::sync::Arc;

use caprock_jobs::JobId;
use caprock_jobs::spec::Spec;
use caprock_jobs::view::RolloutState;
use caprock_model::team::Teams;
use caprock_proto::caprock::registry::{TeamPolicy, TeamRecord};
use serde_json::json;

use super::rollouts::{deploy, state, web};
use super::volumes::stateful;
use super::world::World;
use crate::runner::{Action, Refusal};

/// Creates the teams `shop`, which has these host names and ports, and `blog`.
fn teams(hosts: &[&str], ports: &[&str]) -> Arc<Teams> {
    let texts = |all: &[&str]| all.iter().map(|it| (*it).to_owned()).collect();
    let policy = TeamPolicy {
        hosts: texts(hosts),
        ports: texts(ports),
        ..TeamPolicy::default()
    };
    let mut teams = Teams::default();
    for (name, policy) in [("shop", Some(policy)), ("blog", None)] {
        teams.insert(&TeamRecord {
            name: name.to_owned(),
            roles: texts(&[name]),
            users: texts(&["me"]),
            members: Vec::new(),
            policy,
        });
    }
    Arc::new(teams)
}

fn of_team(team: &str, spec: Spec) -> Spec {
    let (team, role) = (Some(team.to_owned()), Some(team.to_owned()));
    Spec { team, role, ..spec }
}

fn routed(name: &str, route: &serde_json::Value) -> Spec {
    let mut spec = web("ok 90000", 1);
    (spec.name, spec.ports) = (name.to_owned(), 1);
    spec.service.as_mut().unwrap().routes = serde_json::from_value(json!([route])).unwrap();
    spec
}

fn with_port(name: &str, port: u16) -> Spec {
    Spec {
        name: name.to_owned(),
        ports: 0,
        named_ports: serde_json::from_value(json!({ "http": port })).unwrap(),
        ..web("ok 90000", 1)
    }
}

fn move_to(world: &mut World, id: JobId, team: &str) -> Result<(), Refusal> {
    world.jobs.set_teams(&teams(&[], &[]));
    let spec = world.jobs.moved_spec(id, team)?;
    world.jobs.move_job(world.now, id, spec)?;
    world.apply_effects();
    Ok(())
}

#[test]
fn only_its_team_uses_an_assigned_host_name_or_port() {
    let mut world = World::new(&[8]);
    world
        .jobs
        .set_teams(&teams(&["*.example.com"], &["100-108"]));
    let owned = [
        routed("a", &json!("www.example.com/preview")),
        routed("b", &json!({"tcp": 101})),
        with_port("c", 100),
    ];
    for spec in owned {
        for other in [spec.clone(), of_team("blog", spec.clone())] {
            let refusal = world.submit_all(vec![other]).unwrap_err().to_string();
            assert!(refusal.contains("assigned to another team"), "{refusal}");
            assert!(!refusal.contains("shop"), "{refusal}");
        }
        world.submit_all(vec![of_team("shop", spec)]).unwrap();
    }
    let free = routed("d", &json!("example.org"));
    let id = deploy(&mut world, of_team("blog", free));
    assert_eq!(world.detail(id).runs[0].ports, [109]);
    let displaced = world.jobs.displaced_by(&teams(&["example.org"], &[]));
    assert_eq!(displaced.map(|it| it.0), Some(id));
}

#[test]
fn service_on_every_agent_keeps_its_port_through_a_restart() {
    let mut world = World::new(&[8]);
    let proxy = |name| Spec {
        every_agent: true,
        ..with_port(name, 100)
    };
    let shared = deploy(&mut world, proxy("shared"));
    let rival = Spec {
        priority: 1,
        ..of_team("blog", proxy("rival"))
    };
    let rival = world.submit_all(vec![rival]).unwrap()[0];
    world.run(5);
    world.act(shared, Action::Restart).unwrap();
    for _ in 0..30 {
        world.run(1);
        let reason = world.reason(rival);
        assert!(
            reason.contains(&format!("is kept for job {shared}")),
            "{reason}"
        );
    }
    assert_eq!((world.starts("shared"), world.starts("rival")), (2, 0));
}

#[test]
fn service_with_volumes_on_a_mesos_agent_does_not_move() {
    let mut world = World::new(&[2]);
    let id = deploy(&mut world, stateful("ok 90000", 3));
    world.agent("a1").is_legacy = true;
    world.run(20);
    let refusal = move_to(&mut world, id, "shop").unwrap_err().to_string();
    assert!(refusal.contains("cannot move volumes"), "{refusal}");
}

#[test]
fn service_moves_with_its_volumes_and_keeps_serving_across_elections() {
    for election in [0, 1, 2, 3, 12, 14] {
        let mut world = World::new(&[2, 2]);
        let id = deploy(&mut world, stateful("ok 90000", 3));
        world.act(id, Action::Scale(2)).unwrap();
        world.run(20);
        move_to(&mut world, id, "shop").unwrap();
        for second in 0..70 {
            if second == election {
                world.elect();
            }
            world.run(1);
            assert!(!world.serving("web").is_empty(), "{election} {second}");
        }
        let volumes = world.agents.values().flat_map(|host| host.volumes.iter());
        let mut volumes: Vec<String> = volumes
            .map(|it| {
                format!(
                    "{} {}",
                    it.reservation_role().unwrap(),
                    it.persistence_id().unwrap()
                )
            })
            .collect();
        volumes.sort();
        let expected = [0, 1, 2].map(|index| format!("shop jobs.web@shop.{index}.data"));
        assert_eq!(volumes, expected, "{election}");
        assert_eq!(state(&world, id), RolloutState::Complete);
        assert_eq!(world.jobs.find("web@shop"), Ok(id));
        assert!(world.jobs.find("web").is_err());
        for version in [None, Some(1)] {
            let refusal = world.act(id, Action::Rollback(version)).unwrap_err();
            let text = refusal.to_string();
            assert!(text.contains("left the team 'default'"), "{text}");
        }
    }
}

#[test]
fn services_that_share_a_host_move_one_at_a_time() {
    let mut world = World::new(&[8]);
    let site = routed("site", &json!("example.com"));
    let id = deploy(&mut world, site.clone());
    deploy(&mut world, routed("api", &json!("example.com/api")));
    move_to(&mut world, id, "shop").unwrap();
    world.run(30);
    assert_eq!(world.submit_all(vec![of_team("shop", site)]), Ok(vec![id]));
    let twin = deploy(&mut world, routed("site", &json!("example.org")));
    let refusal = move_to(&mut world, twin, "shop").unwrap_err().to_string();
    assert!(refusal.contains("has a job of this name"), "{refusal}");
}

#[test]
fn move_into_a_full_quota_is_refused() {
    let mut world = World::new(&[8]);
    world.jobs.set_teams(&teams(&[], &[]));
    let id = deploy(&mut world, of_team("shop", stateful("ok 90000", 2)));
    world.limits.insert("cpus".into(), 2.0.into());
    let other = world.submit("other", "ok 30", |_| {});
    world.run(5);
    let refusal = move_to(&mut world, id, "default").unwrap_err().to_string();
    assert!(refusal.contains("to 2: 1 in use, 2 needed"), "{refusal}");
    world.run_until_over(other);
    move_to(&mut world, id, "default").unwrap();
    world.run(60);
    assert_eq!((world.serving("web").len(), world.starts("web")), (2, 4));
}

#[test]
fn service_moves_with_a_host_name_or_a_port_of_its_former_team() {
    for spec in [routed("web", &json!("example.com")), with_port("web", 100)] {
        let mut world = World::new(&[8]);
        world.jobs.set_teams(&teams(&["example.com"], &["100"]));
        let id = deploy(&mut world, of_team("shop", spec));
        let moved = world.jobs.moved_spec(id, "blog").unwrap();
        (world.jobs.move_job(world.now, id, moved)).unwrap();
        assert!(world.jobs.warning_after_move(id).is_some());
        world.run(60);
        assert_eq!((world.serving("web").len(), world.starts("web")), (1, 2));
    }
}
