//! An instance keeps its place while batch tasks wait for it.

use caprock_jobs::JobId;
use caprock_jobs::spec::{Span, Spec};
use caprock_leader::AgentState;
use caprock_model::DurationMs;
use caprock_proto::mesos::v1::{TaskState, TaskStatus};

use super::rollouts::{deploy, web};
use super::volumes::stateful;
use super::world::{World, host};
use crate::runner::Action;
use crate::runner::view::excerpt::Selection;
use crate::runner::view::reason::Reader;

pub(super) const LONG: &str = "ok 90000";

/// Deploys a service, and fills the rest of the cluster with batch tasks.
pub(super) fn fill(
    mut world: World,
    service: Spec,
    batch: impl FnOnce(&mut Spec),
) -> (World, JobId) {
    let id = deploy(&mut world, service);
    world.submit("batch", LONG, |spec| {
        spec.count = 20;
        batch(spec);
    });
    world.run(3);
    (world, id)
}

fn full(service: Spec) -> (World, JobId) {
    fill(World::new(&[4]), service, |_| {})
}

pub(super) fn sized(command: &str, cpus: f64) -> Spec {
    Spec {
        cpus,
        ..stateful(command, 1)
    }
}

fn crash(world: &mut World) {
    let task = world.serving("web")[0].task_id.value.clone();
    world.crash(&task);
}

fn has_record(world: &World) -> bool {
    world.records.keys().any(|key| key.starts_with("place/"))
}

#[test]
fn crashed_instance_keeps_its_place_through_its_backoff_and_a_failover() {
    let proxy = Spec {
        every_agent: true,
        ..web(LONG, 1)
    };
    let backoff = Some(Span::secs(20));
    for spec in [web(LONG, 1), stateful(LONG, 1), proxy] {
        for seconds_to_failover in [0, 5, 30] {
            let (mut world, _) = full(Spec {
                backoff,
                ..spec.clone()
            });
            crash(&mut world);
            world.run(seconds_to_failover);
            world.run_without_leader(2);
            world.run(25);
            assert_eq!((world.starts("web"), world.starts("batch")), (2, 3));
            assert!(!has_record(&world));
        }
    }
}

/// Fills two agents, so that the role of the services has the higher share.
fn beside_another_role(service: Spec) -> World {
    let mut world = World::new(&[4, 4]);
    world.submit("own", LONG, |spec| {
        (spec.count, spec.constraints) = (4, vec!["hostname == a2".to_owned()]);
    });
    let service = Spec {
        constraints: vec!["hostname == a1".to_owned()],
        ..service
    };
    fill(world, service, |it| it.role = Some("other".to_owned())).0
}

#[test]
fn instance_that_has_lost_its_place_goes_before_a_role_with_a_lower_share() {
    let (mut writer, mut proxy) = (web(LONG, 1), web(LONG, 1));
    (
        writer.service.as_mut().unwrap().stop_first,
        proxy.every_agent,
    ) = (true, true);
    for spec in [web(LONG, 1), writer, proxy, stateful(LONG, 1)] {
        let mut world = beside_another_role(spec);
        let agent = world.remove("a1");
        world.run(5);
        world.elect();
        world.run(5);
        assert!(world.serving("web").is_empty());
        world.agents.insert("a1".to_owned(), agent);
        world.run(5);
        assert_eq!((world.serving("web").len(), world.starts("batch")), (1, 6));
    }
}

#[test]
fn instance_on_every_agent_returns_after_a_crash_on_a_deactivated_agent() {
    let mut world = beside_another_role(Spec {
        every_agent: true,
        ..web(LONG, 1)
    });
    world.agent("a1").state = AgentState::Inactive;
    world.run(1);
    crash(&mut world);
    world.run(5);
    world.agent("a1").state = AgentState::Active;
    world.run(5);
    assert_eq!((world.serving("web").len(), world.starts("batch")), (1, 3));
}

#[test]
fn additional_instance_waits_for_the_share_of_its_role() {
    let mut world = beside_another_role(web(LONG, 1));
    world.act(JobId(2), Action::Scale(2)).unwrap();
    world.run(2);
    world.finish("batch.3.0.1");
    world.run(5);
    assert_eq!((world.serving("web").len(), world.starts("batch")), (1, 4));
}

#[test]
fn instance_keeps_its_part_of_a_quota_even_if_the_limit_is_lowered() {
    let mut world = World::new(&[4, 4]);
    world.limits.insert("cpus".into(), 3.0.into());
    let (mut world, _) = fill(world, web(LONG, 1), |it| it.priority = 5);
    for limit in [3.0, 2.0] {
        world.limits.insert("cpus".into(), limit.into());
        crash(&mut world);
        world.run(10);
        assert_eq!((world.serving("web").len(), world.starts("batch")), (1, 2));
    }
}

#[test]
fn smaller_version_frees_resources_only_when_it_cannot_be_rolled_back() {
    for (command, running, batch) in [("fail 1", LONG, 1), ("ok 80000", "ok 80000", 3)] {
        let (mut world, _) = full(sized(LONG, 3.0));
        world.submit_all(vec![sized(command, 1.0)]).unwrap();
        world.run(3);
        world.elect();
        world.run(60);
        assert_eq!(
            (world.commands("web"), world.starts("batch")),
            (vec![running], batch)
        );
    }
}

#[test]
fn update_to_more_and_smaller_instances_uses_what_it_frees() {
    let (mut world, _) = full(sized(LONG, 2.0));
    let mut smaller = stateful("ok 80000", 2);
    smaller.service.as_mut().unwrap().parallel = 2;
    world.submit_all(vec![smaller]).unwrap();
    world.run(60);
    assert_eq!(world.commands("web"), ["ok 80000"; 2]);
}

#[test]
fn larger_version_collects_its_room_while_the_old_one_runs() {
    let (mut world, _) = full(sized(LONG, 1.0));
    world.submit_all(vec![sized("ok 80000", 3.0)]).unwrap();
    for task in ["batch.2.0.1", "batch.2.1.1"] {
        world.run(10);
        assert_eq!(world.commands("web"), [LONG]);
        // A success would give the batch job an estimate, by which it could backfill.
        world.crash(task);
    }
    world.run(15);
    assert_eq!(
        (world.commands("web"), world.starts("batch")),
        (vec!["ok 80000"], 3)
    );
}

#[test]
fn larger_version_evicts_only_for_what_its_own_place_lacks() {
    let evictable = |it: &mut Spec| (it.preemptible, it.priority) = (true, -1);
    let (mut world, _) = fill(World::new(&[4]), sized(LONG, 1.0), evictable);
    world.stop_time = Span::secs(5).0;
    world.submit_all(vec![sized("ok 80000", 2.0)]).unwrap();
    world.run(30);
    assert_eq!(world.commands("web"), ["ok 80000"]);
    assert_eq!(
        (world.serving("batch").len(), world.starts("batch")),
        (2, 3)
    );
}

#[test]
fn instance_with_a_volume_keeps_its_place_through_a_drain() {
    let (mut world, _) = fill(World::new(&[4]), sized(LONG, 1.0), |it| {
        (it.priority, it.preemptible) = (5, true);
    });
    for (state, serving) in [(AgentState::Draining, 0), (AgentState::Active, 1)] {
        world.agent("a1").state = state;
        world.run(10);
        assert_eq!(world.serving("web").len(), serving);
    }
}

#[test]
fn instance_that_has_never_worked_loses_its_place_after_eight_failures() {
    let mut world = World::new(&[1]);
    world.submit_all(vec![web("fail 1", 1)]).unwrap();
    world.submit("batch", LONG, |_| {});
    world.run(400);
    assert_eq!((world.starts("web"), world.starts("batch")), (8, 1));
    assert!(!has_record(&world));
}

#[test]
fn instance_that_has_worked_keeps_its_place_through_an_hour_of_crashes() {
    // The second service is never deployed completely, because only one instance fits.
    for (count, backoff) in [(1, None), (2, Some(Span(DurationMs(50))))] {
        let service = Spec {
            cpus: 3.0,
            backoff,
            ..web(LONG, count)
        };
        let (mut world, _) = fill(World::new(&[4]), service, |it| it.priority = 5);
        let mut seconds = 0;
        while world.starts("batch") == 1 && seconds < 4_200 {
            if !world.serving("web").is_empty() {
                crash(&mut world);
            }
            if seconds % 500 == 250 {
                world.elect();
            }
            world.run(1);
            seconds += 1;
        }
        assert!((3_600..4_200).contains(&seconds), "{count}: {seconds} s");
    }
}

#[test]
fn instance_with_a_volume_keeps_its_place_and_its_quota_through_maintenance() {
    let mut world = World::new(&[4]);
    world.limits.insert("cpus".into(), 4.0.into());
    let (mut world, _) = fill(world, sized(LONG, 3.0), |it| it.priority = 5);
    world.agents.insert("a2".to_owned(), host(4));
    world.agent("a1").state = AgentState::Down;
    world.run(5);
    let mut agent = world.remove("a1");
    world.run(5);
    world.elect();
    world.run(5);
    assert_eq!(world.places("batch"), ["a2"]);

    world.limits.clear();
    agent.state = AgentState::Active;
    agent.attributes.insert("hostname".into(), "a1".into());
    world.agents.insert("a3".to_owned(), agent);
    world.run(5);
    assert_eq!(world.places("web"), ["a3"]);
    assert!(!has_record(&world));
}

#[test]
fn job_that_waits_for_kept_resources_is_told_their_holder() {
    for (limit, shortage) in [(None, "not enough free cpus"), (Some(3.0), "3 in use")] {
        let mut world = World::new(&[4]);
        world
            .limits
            .extend(limit.map(|it: f64| ("cpus".into(), it.into())));
        let service = Spec {
            cpus: 3.0,
            backoff: Some(Span::secs(100)),
            ..web(LONG, 1)
        };
        let id = deploy(&mut world, service);
        crash(&mut world);
        let waiting = world.submit("report", LONG, |it| it.cpus = 2.0);
        world.run(3);
        let reason = world.reason(waiting);
        assert!(reason.contains(shortage), "{reason}");
        assert!(reason.ends_with(" for job 1 (web)"), "{reason}");
        let notes = world.detail(id).notes.concat();
        assert!(notes.starts_with("the service keeps cpus"), "{notes}");

        let stranger = Reader::Team(Some("blog"));
        let detail = world
            .jobs
            .detail_for(stranger, "report", Selection::All)
            .unwrap();
        let reason = detail.summary.reason;
        assert!(reason.ends_with(" for a job of another owner"), "{reason}");
    }
}

#[test]
fn cancelling_or_scaling_down_frees_the_place_at_once() {
    for cancels in [false, true] {
        let backoff = Some(Span::secs(200));
        let (mut world, id) = full(Spec {
            backoff,
            ..web(LONG, 1)
        });
        crash(&mut world);
        world.run(3);
        assert!(has_record(&world));
        match cancels {
            true => drop(world.jobs.cancel(world.now, "web").unwrap()),
            false => drop(world.act(id, Action::Scale(0)).unwrap()),
        }
        world.run(1);
        assert_eq!((world.starts("batch"), has_record(&world)), (4, false));
    }
}

#[test]
fn place_outlasts_a_leader_that_dies_before_the_launch() {
    let backoff = Some(Span::secs(5));
    let service = Spec {
        backoff,
        ..web(LONG, 1)
    };
    let (mut world, _) = fill(World::new(&[4]), service, |it| it.priority = 5);
    crash(&mut world);
    world.run(2);
    world.dies_after = Some(0);
    world.run(10);
    assert_eq!(world.dies_after, None);
    assert_eq!((world.starts("web"), world.starts("batch")), (2, 3));
}

#[test]
fn instance_on_every_agent_waits_for_its_silent_agent_until_that_is_lost() {
    for (silence, is_kept) in [(10, true), (70, false)] {
        let proxy = Spec {
            every_agent: true,
            ..web(LONG, 1)
        };
        let (mut world, _) = fill(World::new(&[4]), proxy, |it| it.priority = 5);
        crash(&mut world);
        world.run(1);
        world.agent("a1").silent_since = Some(world.now);
        world.run(silence);
        assert_eq!(has_record(&world), is_kept);
        world.agent("a1").silent_since = None;
        world.run(5);
        assert_eq!(world.serving("web").len(), 1);
    }
}

#[test]
fn successor_does_not_blame_other_tasks_for_its_own_place() {
    let (mut world, id) = full(sized(LONG, 1.0));
    world.submit_all(vec![sized("ok 80000", 1.0)]).unwrap();
    world.step();
    let exit = TaskStatus {
        task_id: "web.1.0.1".into(),
        state: TaskState::TaskKilled as i32,
        ..TaskStatus::default()
    };
    // The supply has yet to show this exit.
    world.jobs.update(world.now, &exit);
    world.step();
    let reason = world.reason(id);
    assert!(reason.ends_with("is about to start on a1"), "{reason}");
}
