//! Where tasks are placed, which jobs block others, and what the status says about waiting.

use caprock_jobs::spec::{Port, Span, Spec};
use caprock_jobs::view::{RolloutState, State};
use caprock_leader::AgentState;
use caprock_model::{Quantities, Resources, Scalar};
use caprock_proto::caprock::session::missing_feature::Kind;
use caprock_proto::caprock::session::{LaunchProblem, MissingFeature};

use super::rollouts::{deploy, web};
use super::service;
use super::world::{World, host, spec};

fn racks(world: &mut World, racks: &[&str]) {
    for (host, rack) in world.agents.values_mut().zip(racks) {
        host.attributes.insert("rack".into(), (*rack).into());
    }
}

#[test]
fn services_spread_whatever_the_load_and_wait_briefly_for_an_offered_agent() {
    for (seconds, places) in [
        (0, ["a1", "a2", "a3"]),
        (3, ["a1", "a2", "a3"]),
        (8, ["a1", "a1", "a2"]),
    ] {
        let mut world = World::new(&[64, 2, 2]);
        world.withheld.insert("a3".to_owned());
        world.submit("web", "ok 900", |spec| {
            service(spec);
            spec.count = 3;
        });
        world.run(seconds);
        world.withheld.clear();
        world.run(3);
        assert_eq!(world.places("web"), places, "{seconds}");
    }
}

#[test]
fn jobs_without_gpus_prefer_other_agents_and_are_not_blocked_there() {
    let mut world = World::new(&[4, 4]);
    world.agent("a1").total += Resources::parse("gpus:1", "*").unwrap();
    world.submit("train", "ok 900", |spec| (spec.gpus, spec.count) = (1, 2));
    world.submit("plain", "ok 900", |spec| spec.count = 3);
    world.run(2);
    assert_eq!(world.places("plain"), ["a2"; 3]);
}

#[test]
fn retries_avoid_agents_on_which_they_failed() {
    let mut world = World::new(&[4, 4, 4]);
    let id = world.submit("bad", "fail 1", |spec| {
        (spec.retries, spec.backoff) = (2, Some(Span::secs(3)));
    });
    world.run(4);
    world.elect();
    world.run_until_over(id);
    let run = world.detail(id).runs.remove(0);
    let earlier = run.attempts.into_iter().map(|attempt| attempt.agent.id);
    let mut agents: Vec<String> = earlier.chain(run.agent.map(|agent| agent.id)).collect();
    agents.sort();
    assert_eq!(agents, ["a1", "a2", "a3"]);
}

#[test]
fn agent_on_which_a_job_cannot_start_fails_none_of_its_tasks() {
    let mut world = World::new(&[8, 2]);
    world.agent("a1").fails_launches = true;
    let id = world.submit("sweep", "ok 10", |spec| spec.count = 20);
    world.run(8);
    assert_eq!(world.starts("sweep"), 10);
    let reason = world.reason(id);
    assert!(reason.contains("could not start on a1"), "{reason}");
    world.elect();
    world.run_until_over(id);
    assert_eq!(world.state(id), State::Succeeded);
}

#[test]
fn instance_tries_no_agent_twice_on_which_it_could_not_start() {
    let mut world = World::new(&[8, 8, 2]);
    world.agent("a1").fails_launches = true;
    world.agent("a2").fails_launches = true;
    for command in ["ok 9000", "ok 9001"] {
        deploy(&mut world, web(command, 1));
        assert_eq!(world.commands("web"), [command]);
        assert_eq!(world.places("web"), ["a3"]);
    }
    assert_eq!(world.starts("web"), 6);
}

#[test]
fn agent_with_a_failed_launch_serves_other_jobs_and_is_tried_again() {
    let mut world = World::new(&[1, 1]);
    world.agent("a1").fails_launches = true;
    world.submit("sweep", "ok 9000", |spec| spec.count = 3);
    world.run(5);
    world.agent("a1").fails_launches = false;
    let other = world.submit("other", "ok 5", |_| {});
    world.run(60);
    assert_eq!(world.state(other), State::Succeeded);
    assert_eq!(world.places("sweep"), ["a2"]);
    world.run(300);
    assert_eq!(world.places("sweep").len(), 2);
}

#[test]
fn job_that_can_start_nowhere_fails_after_at_most_three_agents() {
    for agents in 1..6 {
        let mut world = World::new(&vec![1; agents + 1]);
        world.submit("db", "ok 9000", service);
        world.run(5);
        (world.agents.values_mut()).for_each(|it| it.fails_launches = true);
        let id = world.submit("typo", "ok 1", |_| {});
        world.run(20);
        assert_eq!(world.state(id), State::Failed);
        assert_eq!(world.starts("typo"), agents.min(3));
    }
}

#[test]
fn job_that_can_start_nowhere_fails_although_its_launches_are_far_apart() {
    let fail_launches = |world: &mut World, fails: bool| {
        (world.agents.values_mut()).for_each(|it| it.fails_launches = fails);
    };
    let mut world = World::new(&[1, 1]);
    world.submit("first", "ok 400", |_| {});
    world.run(5);
    fail_launches(&mut world, true);
    let id = world.submit("typo", "ok 1", |_| {});
    world.run(5);
    fail_launches(&mut world, false);
    world.submit("second", "ok 9000", |_| {});
    world.run(5);
    fail_launches(&mut world, true);
    world.run(420);
    assert_eq!(world.starts("typo"), 2);
    assert_eq!(world.state(id), State::Failed);
}

#[test]
fn job_that_cannot_start_does_not_wait_for_an_agent_without_its_port() {
    let mut world = World::new(&[1, 1]);
    world.agent("a1").fails_launches = true;
    let total = "cpus:1;mem:1000000;disk:1000;ports:[200-209]";
    world.agent("a2").total = Resources::parse(total, "*").unwrap();
    world.run(1);
    let id = world.submit("typo", "ok 1", |spec| {
        spec.named_ports = [("http".into(), Port::Fixed(105))].into();
    });
    world.run(20);
    assert_eq!(world.state(id), State::Failed);
}

#[test]
fn job_that_cannot_fit_names_the_cause_and_blocks_nothing() {
    type Case = (fn(&mut World), fn(&mut Spec), &'static str);
    let cases: [Case; 8] = [
        (|_| {}, |spec| spec.cpus = 9.0, "no agent is large enough"),
        (|_| {}, |spec| spec.ports = 11, "no agent is large enough"),
        (
            |world| {
                assert_eq!(
                    world.submit("db", "ok 900", service),
                    caprock_jobs::JobId(1)
                );
            },
            |spec| spec.cpus = 8.0,
            "not enough free cpus",
        ),
        (
            |world| world.agent("a1").foreign = Quantities::parse("cpus:4").unwrap(),
            |spec| spec.cpus = 5.0,
            "not enough free cpus",
        ),
        (
            |world| world.limits = [("cpus".into(), Scalar::from_units(2))].into(),
            |spec| spec.cpus = 3.0,
            "limits cpus to 2",
        ),
        (
            |_| {},
            |spec| spec.constraints = vec!["rack == r9".into()],
            "no agent matches the constraints 'rack == r9'",
        ),
        (
            |_| {},
            |spec| spec.named_ports = [("http".into(), Port::Fixed(80))].into(),
            "no agent has the ports",
        ),
        (
            |world| {
                world.agents.insert("a2".into(), host(16));
                world.agent("a2").state = AgentState::Inactive;
            },
            |spec| spec.cpus = 9.0,
            "deactivated",
        ),
    ];
    for (prepare, change, cause) in cases {
        let mut world = World::new(&[8]);
        prepare(&mut world);
        world.run(2);
        let stuck = world.submit("stuck", "ok 1", change);
        let small = world.submit("small", "ok 1", |_| {});
        world.run(5);
        assert_eq!(world.state(small), State::Succeeded, "{cause}");
        let reason = world.reason(stuck);
        assert!(reason.contains(cause), "{cause}: {reason}");
    }
}

#[test]
fn large_job_is_not_starved_but_does_not_block_services() {
    let mut world = World::new(&[4]);
    world.submit("first", "ok 20", |spec| spec.cpus = 2.0);
    let large = world.submit("large", "ok 1", |spec| {
        (spec.cpus, spec.priority) = (3.0, 0);
    });
    world.submit("small", "ok 1", |_| {});
    world.run(3);
    world.submit("web", "ok 900", |spec| {
        service(spec);
        spec.priority = -1;
    });
    world.run(3);
    assert_eq!((world.starts("small"), world.starts("web")), (0, 1));
    world.run_until_over(large);
}

#[test]
fn constraints_and_spread_follow_attributes() {
    let mut world = World::new(&[8, 8, 8, 8, 8]);
    racks(&mut world, &["r1", "r1", "r1", "r2", "r3"]);
    world.run(1);
    world.submit("web", "ok 900", |spec| {
        service(spec);
        (spec.count, spec.spread) = (4, Some("rack".into()));
        spec.constraints = vec!["rack != r3".into()];
    });
    world.run(3);
    assert_eq!(world.places("web"), ["a1", "a2", "a4", "a4"]);
}

#[test]
fn exclusive_services_update_in_place_when_no_agent_is_spare() {
    let changes: [fn(&mut Spec); 2] = [
        |spec| spec.one_per_agent = true,
        |spec| spec.named_ports = [("http".into(), Port::Fixed(105))].into(),
    ];
    for (change, agents) in changes.into_iter().flat_map(|one| [(one, 2), (one, 3)]) {
        let mut world = World::new(&vec![8; agents]);
        let change = |spec: &mut Spec| {
            service(spec);
            change(spec);
            spec.count = 2;
        };
        world.submit("web", "ok 900", change);
        world.run(15);
        world.submit("web", "ok 901", change);
        for _ in 0..40 {
            world.run(1);
            let places = world.places("web");
            assert!(places.windows(2).all(|two| two[0] != two[1]), "{places:?}");
            assert!(places.len() >= agents - 1, "{places:?}");
        }
        assert_eq!(world.commands("web"), ["ok 901"; 2]);
    }
}

#[test]
fn every_agent_service_follows_the_agents() {
    let mut world = World::new(&[2, 2, 2]);
    racks(&mut world, &["r1", "r1", "r2"]);
    let change = |spec: &mut Spec| {
        service(spec);
        (spec.every_agent, spec.constraints) = (true, vec!["rack != r2".into()]);
    };
    let id = world.submit("logs", "ok 900", change);
    let rollout = world.detail(id).rollout.unwrap();
    assert_eq!(rollout.state, RolloutState::Progressing);
    world.run(3);
    assert_eq!(world.places("logs"), ["a1", "a2"]);
    world.agents.insert("a4".into(), host(2));
    world.elect();
    world.run(3);
    assert_eq!(world.places("logs"), ["a1", "a2", "a4"]);
    assert_eq!(world.starts("logs"), 3);
    world.agent("a1").state = AgentState::Draining;
    world.run(3);
    world.elect();
    assert_eq!(world.detail(id).runs.len(), 2);
    world.agent("a1").state = AgentState::Active;
    world.submit("logs", "ok 901", change);
    world.run(60);
    assert_eq!(world.places("logs"), ["a1", "a2", "a4"]);
    assert_eq!(world.commands("logs"), ["ok 901"; 3]);
    world.jobs.cancel(world.now, "logs").unwrap();
    world.run_until_over(id);
}

#[test]
fn named_ports_keep_their_order_after_a_failover() {
    let mut world = World::new(&[2]);
    let id = world.submit("web", "ok 900", |spec| {
        spec.ports = 1;
        let ports = [("admin", Port::Auto), ("web-ui", Port::Fixed(100))];
        spec.named_ports = ports.map(|(name, port)| (name.into(), port)).into();
    });
    world.run(3);
    world.elect();
    let run = world.detail(id).runs.remove(0);
    assert_eq!(
        (run.ports, run.named_ports["admin"]),
        (vec![101, 102, 100], 102)
    );
    let command = world.serving("web")[0].command.clone().unwrap();
    let variables = command.environment.unwrap().variables;
    for (name, value) in [("PORT0", "101"), ("PORT_WEB_UI", "100"), ("LOGNAME", "me")] {
        let found = variables.iter().find(|variable| variable.name == name);
        assert_eq!(found.unwrap().value(), value);
    }
}

#[test]
fn max_running_limits_an_array_and_blocks_nothing() {
    let mut world = World::new(&[8]);
    let id = world.submit("array", "ok 4", |spec| {
        (spec.count, spec.max_running) = (7, 2);
    });
    world.submit("other", "ok 1", |_| {});
    world.run(2);
    assert_eq!(world.starts("other"), 1);
    assert_eq!(world.reason(id), "max_running allows 2 at a time");
    for _ in 0..30 {
        world.elect();
        world.run(1);
        assert!(world.serving("array").len() <= 2);
    }
    assert_eq!(world.state(id), State::Succeeded);
}

#[test]
fn launch_problem_keeps_away_only_the_jobs_that_it_affects() {
    for (only_images, network, expected) in [
        (false, None, [0, 0, 1]),
        (true, None, [0, 0, 1]),
        (false, Some("bridge"), [0, 1, 1]),
        (false, Some("lab"), [1, 1, 1]),
    ] {
        let mut world = World::new(&[8]);
        world.agent("a1").launch_problems.push(LaunchProblem {
            only_images,
            only_network: network.map(str::to_owned),
            message: "it is broken".into(),
        });
        world.run(1);
        let id = world.submit("bridged", "ok 900", |spec| {
            (spec.image, spec.network) = (Some("app".into()), Some("bridge".into()));
        });
        world.submit("image", "ok 900", |spec| spec.image = Some("app".into()));
        world.submit("plain", "ok 900", |_| {});
        world.run(5);
        let names = ["bridged", "image", "plain"];
        assert_eq!(names.map(|it| world.starts(it)), expected);
        assert!(expected[0] == 1 || world.reason(id).contains("a1: it is broken"));
        world.agent("a1").launch_problems.clear();
        world.run(5);
        assert_eq!(names.map(|it| world.starts(it)), [1; 3]);
    }
}

#[test]
fn broken_bridge_keeps_away_a_job_in_the_default_network() {
    let mut world = World::new(&[8]);
    world.agent("a1").launch_problems.push(LaunchProblem {
        only_images: false,
        only_network: Some("bridge".into()),
        message: "it is broken".into(),
    });
    world.run(1);
    let id = world.submit("web", "ok 900", |spec| {
        (spec.image, spec.network) = (Some("app".into()), Some("default".into()));
    });
    world.run(5);
    assert_eq!(world.starts("web"), 0);
    assert!(world.reason(id).contains("a1: it is broken"));
}

fn without(world: &mut World, agent: &str, kind: Kind) {
    world.agent(agent).missing_features.push(MissingFeature {
        kind: kind.into(),
        reason: "it is not set up".into(),
        except: vec!["bridge".into()],
    });
    world.run(1);
}

#[test]
fn job_that_waits_for_gpus_names_the_agent_that_does_not_offer_them() {
    let mut world = World::new(&[4, 4]);
    without(&mut world, "a2", Kind::Gpus);
    let plain = world.submit("plain", "ok 900", |spec| spec.gpus = 1);
    let of_model = world.submit("model", "ok 900", |spec| {
        spec.gpus = 1;
        spec.constraints = vec!["gpu_model == h200".into()];
    });
    let large = world.submit("large", "ok 900", |spec| spec.cpus = 9.0);
    world.run(2);
    for (id, is_named) in [(plain, true), (of_model, true), (large, false)] {
        let reason = world.reason(id);
        assert_eq!(
            reason.contains("; a2: it is not set up"),
            is_named,
            "{reason}"
        );
    }
}

fn with_image(spec: &mut Spec) {
    spec.image = Some("app".into());
}

#[test]
fn job_waits_for_the_agent_that_has_its_features() {
    let with_bridge: fn(&mut Spec) = |spec| spec.network = Some("bridge".into());
    let with_overlay: fn(&mut Spec) = |spec| spec.network = Some("overlay".into());
    let with_image_user: fn(&mut Spec) = |spec| {
        with_image(spec);
        spec.image_user = true;
    };
    for (kind, change, is_avoided) in [
        (Kind::Runtime, with_image as fn(&mut Spec), true),
        (Kind::Runtime, with_bridge, true),
        (Kind::Runtime, with_image_user, false),
        (Kind::Runtime, |_| {}, false),
        (Kind::Docker, with_image_user, true),
        (Kind::Docker, with_image, false),
        (Kind::Bridge, with_bridge, true),
        (Kind::Bridge, with_image, false),
        (Kind::Networks, with_overlay, true),
        (Kind::Networks, with_bridge, false),
        (Kind::Networks, with_image, false),
        (Kind::Unknown, with_image, false),
    ] {
        let mut world = World::new(&[1, 1]);
        without(&mut world, "a1", kind);
        let id = world.submit("app", "ok 900", |spec| {
            (spec.count, spec.cpus) = (2, 1.0);
            change(spec);
        });
        world.run(5);
        if is_avoided {
            assert_eq!(world.places("app"), ["a2"], "{kind:?}");
            let reason = world.reason(id);
            assert!(reason.contains("not enough free cpus"), "{reason}");
        } else {
            assert_eq!(world.starts("app"), 2, "{kind:?}");
        }
    }
}

#[test]
fn job_that_no_agent_can_run_is_launched_to_fail_and_its_plan_says_so() {
    // The second agent has the feature, but can never take the task.
    for (cpus, constraints) in [(2.0, vec![]), (1.0, vec!["rack == r1".to_owned()])] {
        let mut world = World::new(&[2, 1]);
        racks(&mut world, &["r1", "r2"]);
        without(&mut world, "a1", Kind::Runtime);
        let mut job = spec("app", "ok 900");
        with_image(&mut job);
        (job.cpus, job.constraints) = (cpus, constraints);
        let plans = world.jobs.clone().dry_run(world.now, vec![job.clone()]);
        let plan = plans.unwrap().remove(0);
        assert_eq!((plan.starts.len(), plan.unplaced), (0, 1));
        assert_eq!(plan.reason, "the launch would fail on a1: it is not set up");
        world.submit_all(vec![job]).unwrap();
        world.run(5);
        assert_eq!(world.places("app"), ["a1"]);
    }
}

#[test]
fn failed_launch_does_not_wait_for_an_agent_that_lacks_a_feature() {
    let mut world = World::new(&[1, 1]);
    without(&mut world, "a1", Kind::Runtime);
    world.agent("a2").fails_launches = true;
    let id = world.submit("typo", "ok 1", with_image);
    world.run(20);
    assert_eq!(world.state(id), State::Failed);
    assert_eq!(world.starts("typo"), 1);
}
