//! A request is judged, and rolled back, by what it has changed.

use caprock_jobs::JobId;
use caprock_jobs::deployment::DeploymentState::*;
use caprock_jobs::spec::{Megabytes, Span, Spec};

use super::access::{act, in_team, submit};
use super::deployments::states;
use super::rollouts::{deploy, web};
use super::volumes::stateful;
use super::world::{World, spec};
use crate::runner::{Action, Submission};

const OLD: &str = "ok 90001";
const NEW: &str = "ok 90002";

fn two_releases() -> (World, JobId) {
    let mut world = World::new(&[4]);
    let id = deploy(&mut world, web(OLD, 2));
    deploy(&mut world, web(NEW, 2));
    (world, id)
}

fn roll_back(world: &mut World, id: JobId) -> Result<(String, u32), String> {
    world.elect();
    world
        .act(id, Action::Rollback(None))
        .map_err(|refusal| refusal.to_string())?;
    let spec = world.detail(id).spec;
    Ok((spec.command, spec.count))
}

#[test]
fn rollback_after_a_submitted_count_needs_a_version() {
    for (counts, seconds) in [
        (&[9][..], 0),
        (&[9], 600),
        (&[9, 9], 600),
        (&[3], 0),
        (&[1], 0),
    ] {
        let (mut world, id) = two_releases();
        for count in counts {
            deploy(&mut world, web(NEW, *count));
            world.run(seconds);
            assert_eq!(states(&world, id).pop() == Some(Ready), *count < 9);
        }
        let before = world.detail(id).spec;
        let refusal = roll_back(&mut world, id).unwrap_err();
        let expected = "its count but no task, so undoing it would leave version 2 running";
        assert!(refusal.contains(expected), "{counts:?}: {refusal}");
        assert_eq!(world.detail(id).spec, before);
        world.act(id, Action::Rollback(Some(1))).unwrap();
        let spec = world.detail(id).spec;
        assert_eq!((spec.command, spec.count), (OLD.into(), before.count));
    }
}

/// Scaling is independent of releases (kubernetes/kubernetes#25236).
#[test]
fn rollback_after_scaling_needs_a_version_only_if_that_has_not_succeeded() {
    for count in [9, 3] {
        let (mut world, id) = two_releases();
        world.act(id, Action::Scale(count)).unwrap();
        world.run(30);
        let result = roll_back(&mut world, id);
        match count {
            3 => assert_eq!(result, Ok((OLD.into(), 3))),
            _ => assert!(result.unwrap_err().contains("its count but no")),
        }
    }
}

#[test]
fn rollback_of_an_unfinished_update_with_the_same_tasks_needs_a_version() {
    for is_restart in [true, false] {
        let (mut world, id) = two_releases();
        if is_restart {
            world.act(id, Action::Restart).unwrap();
        } else {
            let mut update = web(NEW, 3);
            update.after = vec!["migrate".to_owned()];
            let specs = vec![spec("migrate", "ok 900"), update];
            world.submit_all(specs).unwrap();
        }
        let refusal = world.act(id, Action::Rollback(None)).unwrap_err();
        let refusal = refusal.to_string();
        assert!(
            refusal.ends_with("version 2 to stop that update"),
            "{refusal}"
        );
        world.act(id, Action::Rollback(Some(2))).unwrap();
        let job = &world.jobs.jobs[&id];
        assert!(job.pending.is_none() && job.fallback.is_none());
        assert_eq!((job.version, job.spec.count), (2, 2));
    }
}

#[test]
fn failed_submission_leaves_nothing_to_undo_in_a_service_that_it_has_not_changed() {
    for command in ["fail 1", "ok 1"] {
        let (mut world, id) = two_releases();
        let submission = Submission {
            specs: vec![web(NEW, 2), spec("check", command)],
            key: "pipeline".to_owned(),
            ..Submission::default()
        };
        world.jobs.submit(world.now, submission).unwrap();
        world.run(10);
        let result = roll_back(&mut world, id);
        match command {
            "ok 1" => assert_eq!(result, Ok((OLD.into(), 2))),
            _ => assert!(result.unwrap_err().contains("nothing to undo")),
        }
    }
}

#[test]
fn dropped_update_is_neither_retried_nor_rolled_back_nor_restarted_silently() {
    let (mut world, id) = two_releases();
    let mut update = web("ok 90003", 2);
    update.after = vec!["migrate".to_owned()];
    world
        .submit_all(vec![spec("migrate", "fail 1"), update])
        .unwrap();
    world.run(10);
    world.act(id, Action::Scale(1)).unwrap();
    assert!(
        roll_back(&mut world, id)
            .unwrap_err()
            .contains("never started")
    );
    let advice = world.jobs.retry(id, None, "").unwrap_err().to_string();
    assert!(advice.ends_with("submit it again"), "{advice}");
    world.act(id, Action::Restart).unwrap();
    assert!(world.jobs.jobs[&id].note_on_dropped_update().is_some());
    deploy(&mut world, web("ok 90003", 2));
    assert_eq!(world.jobs.jobs[&id].note_on_dropped_update(), None);
}

#[test]
fn rejected_update_does_not_hide_the_one_in_progress() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, stateful(OLD, 1));
    world.submit_all(vec![stateful(NEW, 1)]).unwrap();
    let too_large = Spec {
        cpus: 64.0,
        ..stateful(NEW, 1)
    };
    world.submit_all(vec![too_large]).unwrap_err();
    world.run(100);
    assert_eq!(states(&world, id), [Ready, Ready]);
}

#[test]
fn update_that_could_never_start_fails_the_deployments_of_its_submission() {
    let too_large: [fn(&mut Spec); 2] = [
        |spec| spec.cpus = 64.0,
        |spec| spec.volumes[0].size = Some(Megabytes(500.0)),
    ];
    for enlarge in too_large {
        let mut world = World::new(&[8]);
        let front = |command| Spec {
            name: "front".to_owned(),
            ..web(command, 1)
        };
        let database = deploy(&mut world, stateful(OLD, 1));
        let other = deploy(&mut world, front(OLD));
        for spec in [stateful(NEW, 1), front(NEW)] {
            deploy(&mut world, spec);
            world.run(40);
        }
        let mut update = stateful("ok 90003", 1);
        enlarge(&mut update);
        let submission = Submission {
            specs: vec![front("ok 90003"), update],
            key: "pipeline".to_owned(),
            ..Submission::default()
        };
        for _retry in 0..2 {
            let result = world.jobs.submit(world.now, submission.clone());
            assert!(result.is_err(), "{result:?}");
            world.run(1);
        }
        for id in [database, other] {
            let refusal = roll_back(&mut world, id).unwrap_err();
            assert!(refusal.contains("still runs version 2"), "{refusal}");
            assert_eq!(states(&world, id), [Ready, Ready, Failed]);
            world.act(id, Action::Rollback(Some(1))).unwrap();
        }
    }
}

#[test]
fn invalid_file_does_not_block_a_rollback() {
    let (mut world, id) = two_releases();
    let mut update = web("ok 90003", 2);
    update.after = vec!["misspelled".to_owned()];
    world.submit_all(vec![update]).unwrap_err();
    assert_eq!(roll_back(&mut world, id), Ok((OLD.into(), 2)));
}

#[test]
fn unchanged_service_blocks_its_dependents_only_if_all_instances_are_down() {
    for (lost, is_resubmitted) in [(1, true), (1, false), (3, true), (3, false)] {
        let mut world = World::new(&[1, 1, 1]);
        deploy(&mut world, stateful(OLD, 3));
        world.agents.insert("a4".into(), super::world::host(1));
        for agent in &["a1", "a2", "a3"][..lost] {
            world.lose(agent);
        }
        world.run(700);
        let mut specs = vec![spec("hotfix", "ok 1")];
        specs[0].after = vec!["web".to_owned()];
        specs.extend(is_resubmitted.then(|| stateful(OLD, 3)));
        world.submit_all(specs).unwrap();
        world.run(20);
        assert_eq!(
            world.starts("hotfix"),
            usize::from(lost == 1),
            "{lost} {is_resubmitted}"
        );
    }
}

#[test]
fn return_to_the_previous_definition_waits_for_the_instance_that_the_update_has_stopped() {
    let mut world = World::new(&[8, 8, 8]);
    let id = deploy(&mut world, stateful(OLD, 3));
    deploy(&mut world, stateful("sick 90002", 3));
    world.submit_all(vec![stateful(OLD, 3)]).unwrap();
    world.run(5);
    assert_eq!(states(&world, id), [Ready, Replaced, Progressing]);
    world.run(30);
    assert_eq!(states(&world, id), [Ready, Replaced, Ready]);
}

#[test]
fn later_service_does_not_prolong_the_downtime_of_a_broken_update() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, stateful(OLD, 1));
    let mut workers = Spec {
        name: "workers".to_owned(),
        ..web(NEW, 2)
    };
    workers.service.as_mut().unwrap().min_healthy_time = Some(Span::secs(200));
    world
        .submit_all(vec![stateful("fail 1", 1), workers])
        .unwrap();
    world.run(30);
    assert_eq!(states(&world, id), [Ready, Failed]);
    assert_eq!(world.commands("web"), [OLD]);
}

#[test]
fn authors_and_predecessors_are_stored() {
    let mut world = World::new(&[8]);
    let id = submit(&mut world, "ann", in_team("shop", web(OLD, 1))).unwrap();
    for (author, action) in [("ops", Action::Restart), ("ann", Action::Scale(2))] {
        world.run(40);
        act(&mut world, author, id, action).unwrap();
    }
    world.run(1);
    world.elect();
    let detail = world.detail(id);
    let stored = |name: &str| Some(name.to_owned());
    let versions = detail.history.iter().map(|it| it.author.clone());
    assert_eq!(Vec::from_iter(versions), ["ann", "ops"].map(stored));
    let deployments = detail.deployments.iter().map(|it| it.author.clone());
    assert_eq!(
        Vec::from_iter(deployments),
        ["ann", "ops", "ann"].map(stored)
    );
    let previous = detail.deployments[2]
        .previous
        .map(|it| (it.version, it.count));
    assert_eq!(previous, Some((2, 1)));
}
