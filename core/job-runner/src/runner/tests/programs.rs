//! What the API offers to programs: filters, pages, conditional changes and logs.

use std::num::NonZeroUsize;

use caprock_jobs::JobId;
use caprock_jobs::api::{Precondition, Unmet};
use caprock_jobs::spec::Spec;
use caprock_jobs::view::{Filter, LogFile, LogPiece, State};

use super::world::{World, spec};
use crate::runner::Action;

fn ids(world: &World, change: impl FnOnce(&mut Filter)) -> Vec<u64> {
    let mut filter = Filter::default();
    change(&mut filter);
    let jobs = world.jobs.select(&filter, |spec| spec.user != "hidden");
    jobs.iter().map(|job| job.id.0).collect()
}

fn service(name: &str) -> Spec {
    let mut service = spec(name, "ok 1000");
    service.service = serde_json::from_str("{}").unwrap();
    service
}

#[test]
fn filters_are_combined_and_pages_skip_hidden_jobs() {
    let mut world = World::new(&[]);
    for (name, user, run) in [
        ("a", "me", "1"),
        ("a", "hidden", "1"),
        ("b", "you", "x=2"),
        ("c", "me", "1"),
    ] {
        world.submit(name, "ok 1", |spec| {
            spec.user = user.to_owned();
            spec.labels.insert("run".to_owned(), run.to_owned());
        });
    }
    world.jobs.cancel(world.now, "c").unwrap();
    let labelled = |labels: &[&str]| {
        ids(&world, |it| {
            it.labels = labels.iter().map(|&it| it.into()).collect();
        })
    };
    assert_eq!(labelled(&["run"]), [1, 3]);
    assert_eq!(labelled(&["run", "run=x=2"]), [3]);
    assert!(labelled(&["run="]).is_empty());
    assert_eq!(ids(&world, |it| it.states = vec![State::Cancelled]), [4]);
    assert_eq!(ids(&world, |it| it.name = Some("a".into())), [1]);
    assert!(ids(&world, |it| it.name = Some("a@shop".into())).is_empty());
    assert_eq!(
        ids(&world, |it| (it.all, it.user) = (true, Some("me".into()))),
        [1, 4]
    );
    let page = |after| {
        ids(&world, |it| {
            (it.all, it.after, it.limit) = (true, Some(JobId(after)), NonZeroUsize::new(2));
        })
    };
    assert_eq!([0, 3, u64::MAX].map(page), [vec![1, 3], vec![4], vec![]]);
}

#[test]
fn revision_follows_the_definition_and_survives_an_election() {
    let mut world = World::new(&[4]);
    let id = world.submit_all(vec![service("web")]).unwrap()[0];
    let mut seen = vec![world.jobs.preconditions().revision(id).unwrap()];
    world.elect();
    assert_eq!(
        world.jobs.preconditions().revision(id).as_ref(),
        seen.last()
    );
    for action in [Action::Scale(2), Action::Restart, Action::Rollback(Some(1))] {
        let before = Precondition::Revision(seen.clone());
        assert_eq!(
            world.jobs.preconditions().check_change(id, &before, "key"),
            Ok(())
        );
        world
            .jobs
            .act(world.now, id, action, &format!("{action:?}"))
            .unwrap();
        assert_eq!(
            world.jobs.preconditions().check_change(id, &before, "key"),
            Err(Unmet::Changed(id))
        );
        assert_eq!(
            world
                .jobs
                .preconditions()
                .check_change(id, &before, &format!("{action:?}")),
            Ok(())
        );
        seen.extend(world.jobs.preconditions().revision(id));
    }
}

#[test]
fn revisions_of_a_plan_cover_new_and_updated_services() {
    let all = vec![spec("migrate", "ok 1"), service("old"), service("new")];
    let planned = || {
        let mut world = World::new(&[]);
        world.submit_all(vec![service("old")]).unwrap();
        let plans = world.jobs.clone().dry_run(world.now, all.clone()).unwrap();
        let revisions = plans.into_iter().filter_map(|plan| plan.revision);
        (world, Precondition::Revision(revisions.collect()))
    };
    let check = |world: &World, seen: &Precondition| {
        world.jobs.preconditions().check_submission(&all, seen)
    };
    let (mut world, seen) = planned();
    assert_eq!(check(&world, &seen), Ok(()));
    let created = world.submit_all(vec![service("new")]).unwrap()[0];
    assert_eq!(check(&world, &seen), Err(Unmet::Changed(created)));

    let (mut world, seen) = planned();
    world.jobs.cancel(world.now, "old").unwrap();
    assert_eq!(check(&world, &seen), Err(Unmet::Missing("old".into())));
}

#[test]
fn precondition_applies_to_each_service_of_a_submission() {
    let mut world = World::new(&[]);
    let ids = world.submit_all(vec![service("a"), service("b")]).unwrap();
    let revisions: Vec<String> = ids
        .iter()
        .flat_map(|id| world.jobs.preconditions().revision(*id))
        .collect();
    let of = |count: usize| Precondition::Revision(revisions[..count].to_vec());
    let all = [spec("migrate", "ok 1"), service("a"), service("b")];
    let check =
        |specs: &[Spec], wanted| world.jobs.preconditions().check_submission(specs, &wanted);
    assert_eq!(check(&all, of(2)), Ok(()));
    assert_eq!(check(&all, of(1)), Err(Unmet::Changed(ids[1])));
    assert_eq!(
        check(&all[..1], of(2)),
        Err(Unmet::Missing("migrate".into()))
    );
    assert_eq!(
        check(&all, Precondition::Absent),
        Err(Unmet::Exists(ids[0]))
    );
    assert_eq!(check(&[service("c")], Precondition::Absent), Ok(()));
    // A new service with the same name and definition is another job.
    world.jobs.cancel(world.now, "a").unwrap();
    let again = world.submit_all(vec![service("a")]).unwrap()[0];
    assert_eq!(
        world.jobs.preconditions().check_submission(&all, &of(2)),
        Err(Unmet::Changed(again))
    );
}

#[test]
fn piece_of_a_log_does_not_end_inside_a_character() {
    let piece = |bytes: &[u8], has_ended| {
        let (task, agent_id, path) = Default::default();
        let file = LogFile {
            task,
            agent_id,
            path,
            has_started: true,
            has_ended,
        };
        let piece = LogPiece::new(&file, 10, bytes, false);
        (piece.text, piece.next_offset)
    };
    assert_eq!(piece(b"a\xe2\x82", false), ("a".into(), 11));
    assert_eq!(piece(b"a\xe2\x82", true), ("a\u{fffd}".into(), 13));
    assert_eq!(
        piece(b"\xe2\x82\xac\xff", false),
        ("\u{20ac}\u{fffd}".into(), 14)
    );
}
