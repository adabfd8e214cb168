//! Tests each documented limit at its maximum and one above it.

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_jobs::spec::Spec;
use caprock_jobs::view::State;
use caprock_jobs::{QueueLimits, check};
use caprock_model::team::{Team, Teams};

use super::service;
use super::world::{World, spec};
use crate::runner::{Action, Refusal};

fn chain(length: usize, dependency: impl Fn(usize) -> Option<usize>) -> Vec<Spec> {
    let step = |n: usize| Spec {
        after: Vec::from_iter(dependency(n).map(|other| format!("step{other}"))),
        ..spec(&format!("step{n}"), "fail 1")
    };
    (0..length).map(step).collect()
}

#[test]
fn longest_chain_fails_without_recursion_in_either_order() {
    let forward = chain(10_000, |n| n.checked_sub(1));
    let backward = chain(10_000, |n| Some(n + 1).filter(|next| *next < 10_000));
    for specs in [forward, backward] {
        let mut world = World::new(&[1]);
        world.submit_all(specs).unwrap();
        let refusal = world.submit_all(vec![spec("more", "ok 1")]);
        assert!(matches!(refusal, Err(Refusal::Full { jobs: 10_000, .. })));
        world.elect();
        world.run(4);
        assert_eq!((world.started.len(), world.jobs.list(false).len()), (1, 0));
        assert_eq!(world.jobs.list(true).len(), 5_000);
        // Besides the jobs and their runs, there are the common record and one row of totals.
        assert_eq!(world.records.len(), 2 + 2 * 10_000);
    }
}

#[test]
fn longest_cycle_is_rejected() {
    let specs = chain(10_000, |n| Some((n + 1) % 10_000));
    let error = World::new(&[1]).submit_all(specs).unwrap_err();
    assert!(error.to_string().contains("cycle"), "{error}");
}

#[test]
fn full_queue_still_accepts_updates_and_skips_scheduled_runs() {
    let mut world = World::new(&[]);
    let web = world.submit("web", "ok 1", |spec| {
        service(spec);
        spec.count = 10_000;
    });
    for count in [100_000, 100_000, 40_000] {
        world.submit("array", "ok 1", |spec| spec.count = count);
    }
    let refusal = world.submit_all(vec![spec("more", "ok 1")]);
    assert!(matches!(refusal, Err(Refusal::Full { runs: 250_000, .. })));
    let cron = world.submit("cron", "ok 1", |spec| {
        spec.schedule = Some("* * * * *".into());
    });
    assert!(world.act(cron, Action::Run).is_err());
    world.act(web, Action::Scale(9_999)).unwrap();
    world.act(cron, Action::Run).unwrap();
    assert!(world.act(web, Action::Scale(10_000)).is_err());
    world.submit("web", "ok 2", |spec| {
        service(spec);
        spec.count = 9_999;
    });
}

#[test]
fn history_keeps_as_many_tasks_as_the_default_queue() {
    let mut world = World::new(&[]);
    for (count, kept) in [(100_000, 1), (100_000, 2), (50_000, 3), (1, 3)] {
        let id = world.submit("array", "ok 1", |spec| spec.count = count);
        world.jobs.cancel(world.now, "array").unwrap();
        world.step();
        assert_eq!(
            (world.state(id), world.jobs.list(true).len()),
            (State::Cancelled, kept)
        );
    }
}

#[test]
fn fields_are_accepted_at_their_maximum_and_rejected_above_it() {
    type Set = fn(&mut Spec, usize);
    let limits: [(Set, usize, &str); 8] = [
        (|spec, n| spec.count = n as u32, 100_000, "count"),
        (
            |spec, n| {
                service(spec);
                spec.count = n as u32;
            },
            10_000,
            "count",
        ),
        (|spec, n| spec.ports = n as u32, 100, "ports"),
        (|spec, n| spec.name = "n".repeat(n), 64, "name"),
        (|spec, n| spec.command = "x".repeat(n), 131_071, "command"),
        (
            |spec, n| {
                (spec.command, spec.image) = (String::new(), Some("busybox".to_owned()));
                spec.args = vec!["x".repeat(n).into()];
            },
            131_071,
            "args",
        ),
        (
            |spec, n| spec.env = BTreeMap::from([("A".to_owned(), "x".repeat(n - 2).into())]),
            131_071,
            "env",
        ),
        (
            |spec, n| {
                let variables = [("A", 0), ("B", 100_000), ("C", 100_000)];
                let variable = |(name, size): (&str, _)| (name.to_owned(), "x".repeat(size));
                spec.env = variables
                    .map(variable)
                    .map(|(name, it)| (name, it.into()))
                    .into();
                let size = serde_json::to_string(spec).unwrap().len();
                spec.env.insert("A".to_owned(), "x".repeat(n - size).into());
            },
            256 * 1024,
            "env",
        ),
    ];
    for (set, maximum, field) in limits {
        let mut spec = spec("a", "ok 1");
        set(&mut spec, maximum);
        assert_eq!(check(&spec), Ok(()));
        set(&mut spec, maximum + 1);
        assert_eq!(check(&spec).unwrap_err().field, field);
    }
}

#[test]
fn small_job_starts_after_offers_were_too_small_for_the_whole_queue() {
    let mut world = World::new(&[2]);
    world.submit("wide", "ok 1", |spec| spec.cpus = 3.0);
    world.submit("tall", "ok 1", |spec| (spec.cpus, spec.mem.0) = (4.0, 1.0));
    world.run(3);
    assert_eq!(world.started.len(), 0);
    let small = world.submit("small", "ok 1", |spec| spec.cpus = 1.0);
    world.run_until_over(small);
    assert_eq!(world.state(small), State::Succeeded);
}

#[test]
fn full_queue_keeps_a_bounded_reserve_for_other_owners() {
    let mut world = World::new(&[]);
    let (jobs, tasks) = (20, 100);
    world.jobs.set_queue_limits(QueueLimits { jobs, tasks });
    let mut submit = |user: &str, count| {
        let mut spec = spec("a", "ok 1");
        (spec.user, spec.count) = (user.to_owned(), count);
        world.submit_all(vec![spec]).map_err(|it| it.to_string())
    };
    submit("greedy", 100).unwrap();
    let refusal = submit("greedy", 1).unwrap_err();
    assert!(
        refusal.contains("You have 1 jobs with 100 tasks"),
        "{refusal}"
    );
    submit("modest", 34).unwrap_err();
    submit("modest", 33).unwrap();
    submit("modest", 1).unwrap_err();
    let newcomers = (0..20).filter(|n| submit(&format!("user{n}"), 2).is_ok());
    assert_eq!(newcomers.count(), 8);
}

fn in_team(team: &str, user: &str) -> Spec {
    Spec {
        team: Some(team.to_owned()),
        user: user.to_owned(),
        ..spec("a", "ok 1")
    }
}

#[test]
fn users_of_a_team_have_one_share_of_the_queue() {
    let mut world = World::new(&[]);
    let (jobs, tasks) = (6, 100);
    world.jobs.set_queue_limits(QueueLimits { jobs, tasks });
    world.submit_all(vec![in_team("shop", "ann"); 6]).unwrap();
    assert!(world.submit_all(vec![in_team("shop", "ben")]).is_err());
    world.submit_all(vec![in_team("blog", "ann")]).unwrap();
}

#[test]
fn thousand_teams_have_jobs_in_their_own_roles_and_leave_the_shared_ones_free() {
    let (mut world, mut teams, mut specs) = (World::new(&[]), Teams::default(), Vec::new());
    let in_role = |team: &str, role| Spec {
        role: Some(role),
        ..in_team(team, "www")
    };
    for name in (0..1_000).map(|n| format!("lab{n}")) {
        specs.push(in_role(&name, name.clone()));
        let roles = vec![name.clone()];
        teams.insert(
            &Team {
                name,
                roles,
                ..Team::default()
            }
            .to_record(),
        );
    }
    world.jobs.set_teams(&Arc::new(teams));
    world.submit_all(specs).unwrap();
    let subroles = |count| {
        (0..count)
            .map(|n| in_role("lab0", format!("lab0/{n}")))
            .collect()
    };
    assert!(world.submit_all(subroles(101)).is_err());
    world.submit_all(subroles(100)).unwrap();
}

#[test]
fn owner_with_a_hundred_roles_leaves_some_for_others() {
    let mut world = World::new(&[]);
    let mut submit = |team: &str, role: usize| {
        let mut spec = in_team(team, "www");
        spec.role = Some(format!("{team}/{role}"));
        world.submit_all(vec![spec]).is_ok()
    };
    assert_eq!((0..200).filter(|role| submit("shop", *role)).count(), 100);
    assert_eq!((0..200).filter(|role| submit("blog", *role)).count(), 33);
    assert!(submit("shop", 0));
}

#[test]
fn stored_service_with_an_oversized_variable_is_restored_and_can_be_scaled() {
    let mut world = World::new(&[]);
    let id = world.submit("web", "ok 1", |spec| {
        service(spec);
        spec.env.insert("A".to_owned(), "VALUE".to_owned().into());
    });
    for record in world.records.values_mut() {
        let text = String::from_utf8_lossy(record).replace("VALUE", &"x".repeat(200_000));
        *record = text.into_bytes();
    }
    world.elect();
    assert_eq!(world.detail(id).spec.env["A"].text().len(), 200_000);
    world.act(id, Action::Scale(0)).unwrap();
}

#[test]
fn updated_job_counts_against_its_new_owner() {
    let of = |user: &str, count| {
        let mut web = spec("web", "ok 1");
        service(&mut web);
        (web.user, web.count) = (user.to_owned(), count);
        web
    };
    let own = |world: &mut World, user: &str| {
        let mut wide = spec("wide", "ok 1");
        (wide.user, wide.count) = (user.to_owned(), 101);
        match world.submit_all(vec![wide]) {
            Err(Refusal::Full { own, .. }) => own,
            other => panic!("{other:?}"),
        }
    };
    let mut world = World::new(&[]);
    let (jobs, tasks) = (100, 100);
    world.jobs.set_queue_limits(QueueLimits { jobs, tasks });
    world.submit_all(vec![of("one", 3)]).unwrap();
    assert_eq!(own(&mut world, "one"), (1, 3));
    world.submit_all(vec![of("two", 5)]).unwrap();
    assert_eq!(own(&mut world, "one"), (0, 0));
    assert_eq!(own(&mut world, "two"), (1, 5));
}
