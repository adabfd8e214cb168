//! Whose job a name means.

use caprock_jobs::JobId;
use caprock_jobs::spec::Spec;
use caprock_jobs::view::Filter;

use super::access::{by, by_job, detail, in_team, submit};
use super::rollouts::web;
use super::world::{World, spec};
use crate::runner::access::{Edit, Guarded};

fn batch(name: &str) -> Spec {
    in_team("shop", spec(name, "ok 9000"))
}

fn after(name: &str) -> Spec {
    Spec {
        after: vec![name.to_owned()],
        ..batch("fit")
    }
}

/// Returns the job that a name means, which must be the same for reading and for changing it.
fn meaning(jobs: &Guarded<'_>, name: &str) -> Result<JobId, String> {
    let read = jobs.find(name).map(|it| it.detail().unwrap().summary.id);
    let [read, changed] = [read, jobs.find_to_change(name)].map(|it| it.map_err(|e| e.to_string()));
    assert_eq!(read, changed);
    read
}

#[test]
fn name_of_a_batch_job_means_the_callers_own_newest() {
    let mut world = World::new(&[8]);
    let ids = ["ann", "ann", "cat"].map(|who| submit(&mut world, who, batch("train")).unwrap());
    for (who, expected) in [("ann", ids[1]), ("cat", ids[2])] {
        let found = by(&mut world, who, |jobs, _| meaning(jobs, "train@shop"));
        assert_eq!(found, Ok(expected));
        let waiting = submit(&mut world, who, after("train")).unwrap();
        assert_eq!(detail(&mut world, who, waiting).after, [expected]);
    }
    let filter = Filter {
        own: true,
        name: Some("train@shop".to_owned()),
        ..Filter::default()
    };
    let own = by(&mut world, "ann", |jobs, _| jobs.select(&filter, |_| true));
    assert_eq!(Vec::from_iter(own.iter().map(|it| it.id)), ids[..2]);
}

#[test]
fn list_of_the_callers_jobs_has_no_job_of_any_kind_from_another_submitter() {
    let mut world = World::new(&[8]);
    for who in ["ann", "cat"] {
        let service = Spec {
            name: format!("web-{who}"),
            ..in_team("shop", web("ok 9000", 1))
        };
        let schedule = Spec {
            schedule: Some("* * * * *".to_owned()),
            ..batch(&format!("nightly-{who}"))
        };
        for spec in [batch(&format!("fit-{who}")), service, schedule] {
            submit(&mut world, who, spec).unwrap();
        }
    }
    world.submit_all(vec![batch("anonymous")]).unwrap();
    world.run(61);
    let filter = Filter {
        mine: true,
        ..Filter::default()
    };
    let mut names = |who: &str| {
        let jobs = by(&mut world, who, |jobs, _| jobs.select(&filter, |_| true));
        Vec::from_iter(jobs.into_iter().map(|it| it.name))
    };
    // The last job is the run of the schedule.
    let expected = ["fit-ann", "web-ann", "nightly-ann", "nightly-ann"];
    assert_eq!(names("ann"), expected);
    assert_eq!(names("ops"), [""; 0]);
    let anonymous = crate::runner::OwnJobs::default();
    let jobs = world.jobs.jobs.values();
    let submitted = jobs.filter(|job| anonymous.is_submitter_of(job));
    let submitted = Vec::from_iter(submitted.map(|job| job.spec.name.as_str()));
    assert_eq!(submitted, ["anonymous"]);
}

#[test]
fn batch_job_of_a_colleague_needs_its_id() {
    let mut world = World::new(&[8]);
    let id = submit(&mut world, "ann", batch("train")).unwrap();
    for who in ["cat", "ops"] {
        let found = by(&mut world, who, |jobs, _| meaning(jobs, "train@shop"));
        let awaited = submit(&mut world, who, after("train")).unwrap_err();
        for text in [found.unwrap_err(), awaited.to_string()] {
            assert!(text.ends_with("from 'ann' needs its ID: write 1"), "{text}");
        }
        let found = by(&mut world, who, |jobs, _| meaning(jobs, "1"));
        assert_eq!(found, Ok(id));
        submit(&mut world, who, after("1")).unwrap();
    }
}

#[test]
fn services_runs_of_schedules_and_anonymous_jobs_have_one_name_for_all() {
    let mut world = World::new(&[8]);
    let service = submit(&mut world, "ann", in_team("shop", web("ok 9000", 1))).unwrap();
    let nightly = Spec {
        schedule: Some("* * * * *".to_owned()),
        ..batch("nightly")
    };
    let schedule = submit(&mut world, "ann", nightly).unwrap();
    let anonymous = world.submit_all(vec![batch("old")]).unwrap()[0];
    world.run(61);
    by(&mut world, "cat", |jobs, _| {
        assert_eq!(meaning(jobs, "web@shop"), Ok(service));
        assert_eq!(meaning(jobs, "old@shop"), Ok(anonymous));
        assert_eq!(jobs.find_to_change("nightly@shop").ok(), Some(schedule));
        let run = jobs.find("nightly@shop").unwrap().detail().unwrap();
        assert_eq!(run.summary.started_by, Some(schedule));
    });
}

#[test]
fn token_of_a_batch_job_means_the_jobs_of_its_submitter() {
    let mut world = World::new(&[8]);
    // The tokens of both drivers prove the same principal.
    let submitted = ["ann", "cat"].map(|who| {
        let driver = submit(&mut world, who, batch("driver")).unwrap();
        let part = by_job(&mut world, "robot", Some(driver), |jobs, now| {
            jobs.submit(now, vec![batch("part")], &Edit::default())
        });
        (who, driver, part.unwrap().ids[0])
    });
    for (who, driver, part) in submitted {
        let found = by(&mut world, who, |jobs, _| meaning(jobs, "part@shop"));
        assert_eq!(found, Ok(part));
        let waiting = by_job(&mut world, "robot", Some(driver), |jobs, now| {
            assert_eq!(meaning(jobs, "part@shop"), Ok(part));
            assert_eq!(meaning(jobs, "driver@shop"), Ok(driver));
            jobs.submit(now, vec![after("part")], &Edit::default())
        });
        let waiting = detail(&mut world, who, waiting.unwrap().ids[0]);
        assert_eq!(waiting.after, [part]);
        assert_eq!(waiting.summary.on_behalf_of.as_deref(), Some(who));
    }
}

#[test]
fn service_of_a_colleague_hides_a_batch_job_only_once_that_has_finished() {
    let mut world = World::new(&[8]);
    let own = submit(&mut world, "ann", batch("web")).unwrap();
    let service = submit(&mut world, "cat", in_team("shop", web("ok 9000", 1))).unwrap();
    let of_ann = |world: &mut World| by(world, "ann", |jobs, _| meaning(jobs, "web@shop"));
    assert_eq!(of_ann(&mut world), Ok(own));
    let of_cat = by(&mut world, "cat", |jobs, _| meaning(jobs, "web@shop"));
    assert_eq!(of_cat, Ok(service));
    world.jobs.cancel_id(world.now, own, false);
    world.run(10);
    assert_eq!(of_ann(&mut world), Ok(service));
    world.jobs.cancel_id(world.now, service, false);
    assert_eq!(of_ann(&mut world), Ok(own));
}

#[test]
fn read_that_needs_no_principal_still_means_the_callers_job() {
    let mut world = World::new(&[8]);
    let ids = ["ann", "cat"].map(|who| submit(&mut world, who, batch("train")).unwrap());
    let (rights, jobs) = (caprock_access::Rights::default(), &world.jobs.jobs);
    for (known_as, expected) in [(Some("ann"), ids[0]), (None, ids[1])] {
        let own = crate::runner::OwnJobs::of(&rights.clone().known_as(known_as), jobs);
        let found = jobs.find_where("train@shop", &own, |_| true);
        assert_eq!(found.map(|job| job.id), Some(expected));
    }
}
