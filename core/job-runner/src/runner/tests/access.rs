//! What the members of two teams can see and do through [`Guarded`].

mod sequences;

use std::sync::Arc;

use caprock_access::{Common, Rights};
use caprock_jobs::JobId;
use caprock_jobs::api::Precondition;
use caprock_jobs::spec::Spec;
use caprock_jobs::view::{Detail, Filter};
use caprock_model::team::{Permissions, Team, Teams};
use caprock_model::{DurationMs, Millis};
use caprock_registry::{Limits, Registry};

use super::rollouts::web;
use super::world::{World, spec};
use crate::runner::access::{Edit, Forbidden, Guarded, Judge, Rejection};
use crate::{Action, Submission};

/// `ann` is a submitter in `shop`, `ben` in `blog`, and `cat` in both.
fn teams() -> Arc<Teams> {
    let mut teams = Teams::default();
    for (name, member) in [("shop", "ann"), ("blog", "ben")] {
        let team = Team {
            name: name.to_owned(),
            roles: vec![name.to_owned()],
            users: vec!["me".to_owned()],
            members: [member, "cat"]
                .map(|it| (it.to_owned(), Permissions::Submitter))
                .into(),
            ..Team::default()
        };
        teams.insert(&team.to_record());
    }
    Arc::new(teams)
}

/// Sends a request as a principal. `ops` and `robot` are administrators.
pub(super) fn by<T>(
    world: &mut World,
    principal: &str,
    request: impl FnOnce(&mut Guarded<'_>, Millis) -> T,
) -> T {
    by_job(world, principal, None, request)
}

/// Works like [`by`], with the token of a job if there is one.
pub(super) fn by_job<T>(
    world: &mut World,
    principal: &str,
    job: Option<JobId>,
    request: impl FnOnce(&mut Guarded<'_>, Millis) -> T,
) -> T {
    let file = r#"{"role_bindings": [{"role": "admin", "principals": ["ops", "robot"]}]}"#;
    let file: Common = serde_json::from_str(file).unwrap();
    let judge = Judge {
        rights: &Rights::new(file.with_teams(teams()), Some(principal))
            .with_job(job.map(|it| it.0)),
        registry: &Registry::new(Limits::default()),
        root_submissions: true,
    };
    world.jobs.set_teams(&teams());
    let answer = request(&mut Guarded::new(&mut world.jobs, judge), world.now);
    world.apply_effects();
    answer
}

pub(super) fn in_team(team: &str, spec: Spec) -> Spec {
    Spec {
        team: Some(team.to_owned()),
        role: Some(team.to_owned()),
        ..spec
    }
}

fn urgent(spec: Spec) -> Spec {
    Spec {
        priority: 10,
        ..in_team("shop", spec)
    }
}

pub(super) fn submit(world: &mut World, principal: &str, spec: Spec) -> Result<JobId, Rejection> {
    let submitted = by(world, principal, |jobs, now| {
        jobs.submit(now, vec![spec], &Edit::default())
    });
    Ok(submitted?.ids[0])
}

pub(super) fn act(
    world: &mut World,
    principal: &str,
    id: JobId,
    action: Action,
) -> Result<(), Rejection> {
    by(world, principal, |jobs, now| {
        jobs.act(now, id, action, &Edit::default())
    })
    .map(drop)
}

pub(super) fn detail(world: &mut World, principal: &str, id: JobId) -> Detail {
    by(world, principal, |jobs, _| {
        jobs.find(&id.to_string()).unwrap().detail().unwrap()
    })
}

#[track_caller]
fn forbidden<T: std::fmt::Debug>(result: Result<T, Rejection>) -> Forbidden {
    match result {
        Err(Rejection::Forbidden(forbidden)) => forbidden,
        other => panic!("the request was not forbidden: {other:?}"),
    }
}

#[test]
fn repeated_move_says_that_the_job_has_moved() {
    let mut world = World::new(&[8]);
    let id = submit(&mut world, "ops", in_team("blog", web("ok 9000", 1))).unwrap();
    by(&mut world, "ops", |jobs, now| {
        assert_eq!(jobs.find_to_move("web@blog", "shop").ok(), Some(id));
        let moved = jobs.move_to(now, (id, "shop"), &Precondition::None);
        assert_eq!(moved.unwrap().deployment, Some(2));
    });
    for (principal, expected) in [
        ("ops", "'web' is already in the team 'shop'"),
        ("ben", "there is no job"),
    ] {
        let found = by(&mut world, principal, |jobs, _| {
            jobs.find_to_move("web@blog", "shop")
        });
        let text = found.unwrap_err().to_string();
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn only_those_who_may_change_a_service_inherit_its_user() {
    let mut world = World::new(&[8]);
    submit(&mut world, "ann", in_team("shop", web("ok 9000", 1))).unwrap();
    for (principal, expected) in [("ann", Some("me")), ("ben", None)] {
        let user = by(&mut world, principal, |jobs, _| {
            jobs.user_to_keep("web@shop")
        });
        assert_eq!(user.as_deref(), expected);
    }
}

#[test]
fn jobs_that_jobs_submit_stay_those_of_the_person_until_another_replaces_them() {
    let mut world = World::new(&[8]);
    let named = |name: &str| Spec {
        name: name.to_owned(),
        ..in_team("shop", web("ok 9000", 1))
    };
    let mut sender = submit(&mut world, "ann", named("notebook")).ok();
    for name in ["driver", "workers"] {
        let submitted = by_job(&mut world, "ops", sender, |jobs, now| {
            jobs.submit(now, vec![named(name)], &Edit::default())
        });
        sender = submitted.unwrap().ids.pop();
        world.elect();
    }
    submit(&mut world, "ops", named("driver")).unwrap();
    let filter = Filter {
        submitter: Some("ann".to_owned()),
        ..Filter::default()
    };
    let found = world.jobs.select(&filter, |_| true);
    assert_eq!(
        Vec::from_iter(found.iter().map(|it| &it.name)),
        ["notebook", "workers"]
    );
}

/// A client finds its own deployment even if the receipt of its request has expired.
#[test]
fn late_retry_gets_its_first_deployment_and_undoes_nothing() {
    let mut world = World::new(&[8]);
    let mut send = |command: &str, key: &str| {
        let edit = Edit {
            key: key.to_owned(),
            ..Edit::default()
        };
        let specs = vec![in_team("shop", web(command, 1))];
        let submitted = by(&mut world, "ann", |jobs, now| {
            jobs.submit(now, specs, &edit)
        });
        world.elect();
        submitted.unwrap().deployments[0].number
    };
    let numbers = [
        ("ok 9001", "a"),
        ("ok 9001", "a"),
        ("ok 9002", "b"),
        ("ok 9001", "a"),
    ];
    assert_eq!(
        numbers.map(|(command, key)| send(command, key)),
        [1, 1, 2, 1]
    );
    assert_eq!(world.detail(JobId(1)).spec.command, "ok 9002");
}

#[test]
fn service_in_the_role_of_another_team_can_change_but_not_grow() {
    let mut world = World::new(&[8]);
    let of = |command, count| Spec {
        role: Some("blog".to_owned()),
        ..in_team("shop", web(command, count))
    };
    let earlier = Submission {
        specs: vec![of("ok 9000", 2)],
        ..Submission::default()
    };
    let id = world.jobs.submit(world.now, earlier).unwrap()[0];
    let larger = Spec {
        cpus: 2.5,
        ..of("ok 9000", 2)
    };
    let mut kept_count = Spec {
        cpus: of("", 1).cpus * 2.0,
        ..of("ok 9000", 1)
    };
    kept_count.service.as_mut().unwrap().keep_count = true;
    for spec in [of("ok 9000", 3), larger, kept_count] {
        let refused = forbidden(submit(&mut world, "ann", spec));
        assert!(matches!(refused, Forbidden::GrowthInFormerRole(_)));
    }
    let refused = forbidden(act(&mut world, "ann", id, Action::Scale(3)));
    assert!(matches!(refused, Forbidden::GrowthInFormerRole(_)));

    submit(&mut world, "ann", of("ok 9001", 2)).unwrap();
    act(&mut world, "ann", id, Action::Scale(1)).unwrap();
    submit(&mut world, "ann", in_team("shop", web("ok 9001", 3))).unwrap();
}

/// Scaling skipped the checks of a registration (hashicorp/nomad#9758).
#[test]
fn member_may_restart_and_shrink_an_urgent_service_but_not_grow_it() {
    let mut world = World::new(&[8]);
    let id = submit(&mut world, "ops", urgent(web("ok 9000", 2))).unwrap();
    world.run(60);
    let text = forbidden(act(&mut world, "ann", id, Action::Scale(3))).to_string();
    assert!(
        text.contains("priority 10") && text.contains("Adding instances"),
        "{text}"
    );
    for action in [Action::Scale(2), Action::Restart, Action::Scale(1)] {
        act(&mut world, "ann", id, action).unwrap();
    }
    forbidden(act(&mut world, "ann", id, Action::Scale(2)));
    act(&mut world, "ops", id, Action::Scale(3)).unwrap();
    world.run(60);
    // Without the priority, the service is one that the member could have submitted.
    submit(&mut world, "ann", in_team("shop", web("ok 9000", 4))).unwrap();
    act(&mut world, "ann", id, Action::Scale(5)).unwrap();
}

#[test]
fn update_does_not_grow_the_version_that_it_replaces() {
    let mut world = World::new(&[8]);
    let id = submit(&mut world, "ops", urgent(web("ok 9000", 1))).unwrap();
    world.run(60);
    let mut own = in_team("shop", web("sick 9000", 4));
    own.service.as_mut().unwrap().canaries = 1;
    let denied = forbidden(submit(&mut world, "ann", own.clone()));
    assert!(matches!(denied, Forbidden::GrowthOfPrevious(_)), "{denied}");
    submit(&mut world, "ann", own.with_count(1)).unwrap();
    // The update will fail, and the service would return to the priority with four instances.
    forbidden(act(&mut world, "ann", id, Action::Scale(4)));
    forbidden(submit(&mut world, "ann", own));
}

#[test]
fn member_may_pause_an_urgent_schedule_but_not_start_a_run() {
    let mut world = World::new(&[8]);
    let mut yearly = urgent(spec("report", "ok 1"));
    yearly.schedule = Some("0 0 1 1 *".to_owned());
    let id = submit(&mut world, "ops", yearly).unwrap();
    for action in [Action::Pause, Action::Resume] {
        act(&mut world, "ann", id, action).unwrap();
    }
    forbidden(act(&mut world, "ann", id, Action::Run));
    act(&mut world, "ops", id, Action::Run).unwrap();
}

#[test]
fn job_of_another_team_is_neither_listed_nor_found_nor_changed() {
    let mut world = World::new(&[8]);
    let id = submit(&mut world, "ann", in_team("shop", web("ok 9000", 1))).unwrap();
    for (principal, listed) in [("ann", 1), ("ops", 1), ("ben", 0)] {
        assert_eq!(
            by(&mut world, principal, |jobs, _| jobs.list(|_| true)).len(),
            listed
        );
    }
    by(&mut world, "ben", |jobs, now| {
        // A name that does not exist gets the same answer.
        for name in [&id.to_string(), "web@shop", "other@shop"] {
            forbidden(jobs.find(name).map(drop));
            forbidden(jobs.find_to_change(name));
        }
        let by_id = id.to_string();
        for refusal in [
            forbidden(jobs.find(&by_id)),
            forbidden(jobs.find_to_change(&by_id)),
        ] {
            assert!(!refusal.to_string().contains("shop"), "{refusal}");
        }
        forbidden(jobs.cancel(now, id, false, &Precondition::None));
        forbidden(jobs.act(now, id, Action::Scale(0), &Edit::default()));
        forbidden(jobs.set_rules(caprock_jobs::Rules::default()));
    });
}

#[test]
fn reasons_name_the_job_of_another_team_only_for_readers_who_see_it() {
    let mut world = World::new(&[1]);
    world.stop_time = DurationMs::from_secs(30);
    let mut spot = in_team("blog", spec("spot", "ok 9000"));
    spot.preemptible = true;
    let victim = submit(&mut world, "ben", spot).unwrap();
    world.run(3);
    let id = submit(&mut world, "ops", urgent(spec("urgent", "ok 9000"))).unwrap();
    world.run(25);
    for (principal, job, expected) in [
        ("ops", id, "waiting for evicted tasks to exit: 1 of job 1"),
        (
            "ann",
            id,
            "waiting for evicted tasks to exit: 1 of a job of another owner",
        ),
        ("ops", victim, "tasks were evicted for job 2"),
        (
            "ben",
            victim,
            "tasks were evicted for a job of another owner",
        ),
    ] {
        assert_eq!(detail(&mut world, principal, job).summary.reason, expected);
    }
    world.run(30);
    let stored = serde_json::json!(detail(&mut world, "ben", victim).runs).to_string();
    assert!(
        stored.contains("evicted for a job of another owner"),
        "{stored}"
    );
}

#[test]
fn reasons_name_a_role_only_for_readers_who_see_it() {
    use crate::runner::view::reason::{Reader, Reason};

    let mut jobs = crate::Jobs::default();
    jobs.set_teams(&teams());
    let file: Common = serde_json::from_str(r#"{"permissive": false}"#).unwrap();
    let [ann, ben] = ["ann", "ben"].map(|it| Rights::new(file.with_teams(teams()), Some(it)));
    for reason in [
        Reason::Guarantee {
            role: "shop",
            resource: "cpus",
        },
        Reason::OfferedTo("shop/prod"),
        Reason::EvictedForRole("shop"),
        Reason::EvictedForGuaranteeOf(JobId(1), "shop"),
    ] {
        for (reader, is_named) in [
            (Reader::Caller(&ann), true),
            (Reader::Caller(&ben), false),
            (Reader::Team(Some("shop")), true),
            (Reader::Team(Some("blog")), false),
            (Reader::Team(None), false),
        ] {
            let text = reason.render(&jobs, reader);
            assert_eq!(text.contains("shop"), is_named, "{text}");
        }
    }
}

#[test]
fn member_mounts_a_directory_only_on_the_agents_that_list_it() {
    let mut world = World::new(&[8, 8, 8]);
    let (listing, host) = world.agents.iter_mut().nth(1).unwrap();
    let listing = listing.clone();
    (host.attributes).insert("host_path/srv/data".to_owned(), "listed".to_owned());
    world.run(1);
    let mounting = |path: &str, constraint: &str| Spec {
        volumes: vec![
            serde_json::from_value(serde_json::json!({"path": "a", "host_path": path})).unwrap(),
        ],
        constraints: vec![constraint.to_owned()],
        ..in_team("shop", web("ok 9000", 3))
    };
    let listed = "host_path/srv/data == listed";
    for (path, constraint, advice) in [
        ("/srv/data", "rack != a", "an administrator"),
        ("/srv", "host_path/srv == listed", "an administrator"),
        ("/srv/database", listed, "an administrator"),
        ("/srv/data/link", listed, "mount '/srv/data' itself"),
        ("/srv/data/..", listed, "mount '/srv/data' itself"),
    ] {
        let refusal = forbidden(submit(&mut world, "ann", mounting(path, constraint)));
        assert!(refusal.to_string().contains(advice), "{path}: {refusal}");
    }
    submit(&mut world, "ann", mounting("/srv/data/", listed)).unwrap();
    world.run(5);
    assert_eq!(world.places("web"), [listing.as_str(); 3]);
}
