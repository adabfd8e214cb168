//! Preemptible tasks are evicted for jobs of higher priority.

use caprock_jobs::changes::Change;
use caprock_jobs::spec::{Port, Spec};
use caprock_jobs::view::State;
use caprock_jobs::view::dry_run::JobTasks;
use caprock_jobs::{JobId, Order, Rules};
use caprock_model::{DurationMs, Scalar};
use proptest::prelude::*;

use super::service;
use super::world::{World, spec};

/// Submits preemptible tasks, and lets them start.
fn spot(world: &mut World, name: &str, count: u32, change: impl FnOnce(&mut Spec)) -> JobId {
    let id = world.submit(name, "ok 100", |spec| {
        (spec.preemptible, spec.count) = (true, count);
        change(spec);
    });
    world.run(2);
    id
}

fn urgent(world: &mut World, cpus: f64, change: impl FnOnce(&mut Spec)) -> JobId {
    world.submit("urgent", "ok 20", |spec| {
        (spec.priority, spec.cpus) = (10, cpus);
        change(spec);
    })
}

/// Returns the job and the number of tasks of each eviction.
fn evictions(world: &World) -> Vec<(JobId, usize)> {
    let evicted = world.changes.iter().filter_map(|change| match change {
        Change::Evicted { tasks, for_job, .. } => Some(((*for_job)?, *tasks)),
        _ => None,
    });
    evicted.collect()
}

fn killed(world: &World) -> Vec<String> {
    let killed = world.processes().into_iter().filter(|(_, killed)| *killed);
    killed.map(|(info, _)| info.task_id.value.clone()).collect()
}

fn slow(agents: &[u32]) -> World {
    let mut world = World::new(agents);
    world.stop_time = DurationMs::from_secs(30);
    world
}

/// An evicted batch task was never replaced (hashicorp/nomad#9890).
#[test]
fn victim_gets_its_grace_period_and_runs_again_without_a_retry() {
    let mut world = slow(&[2]);
    let victim = spot(&mut world, "spot", 2, |_| {});
    let id = urgent(&mut world, 1.0, |_| {});
    world.run(25);
    assert_eq!(
        world.reason(id),
        "waiting for evicted tasks to exit: 1 of job 1"
    );
    assert_eq!(world.reason(victim), "tasks were evicted for job 2");
    assert_eq!(world.booked, ["a1"]);
    // Many programs exit with an error when they are stopped.
    world.crash("spot.1.0.1");
    world.run(2);
    assert_eq!((world.state(id), world.booked.len()), (State::Running, 0));
    world.run_until_over(victim);
    assert_eq!(world.state(victim), State::Succeeded);
    assert_eq!(evictions(&world), [(id, 1)]);
    let run = &world.detail(victim).runs[0];
    assert!(run.failures == 0 && run.attempts[0].message.starts_with("evicted for job 2"));
}

#[test]
fn eviction_needs_consent_and_a_lower_priority() {
    let mut world = World::new(&[3]);
    spot(&mut world, "firm", 1, |spec| spec.preemptible = false);
    spot(&mut world, "equal", 1, |spec| spec.priority = 10);
    spot(&mut world, "spot", 1, |_| {});
    urgent(&mut world, 2.0, |_| {});
    world.run(20);
    assert_eq!(evictions(&world), []);
}

/// More was evicted than the task needed (YUNIKORN-3460).
#[test]
fn victims_are_the_cheapest_ones_that_are_needed() {
    let mut world = slow(&[3, 1]);
    spot(&mut world, "large", 1, |spec| spec.cpus = 2.0);
    spot(&mut world, "small", 2, |_| {});
    urgent(&mut world, 2.0, |_| {});
    world.run(1);
    assert_eq!(killed(&world), ["large.1.0.1"]);

    let mut world = slow(&[4]);
    spot(&mut world, "lowest", 1, |spec| spec.priority = -1);
    for name in ["old", "young"] {
        spot(&mut world, name, 1, |_| {});
    }
    spot(&mut world, "higher", 1, |spec| spec.priority = 1);
    urgent(&mut world, 2.0, |_| {});
    world.run(1);
    assert_eq!(killed(&world), ["lowest.1.0.1", "young.3.0.1"]);
}

#[test]
fn one_young_task_loses_less_than_four_older_ones() {
    let mut world = slow(&[4, 4]);
    spot(&mut world, "old", 4, |_| {});
    world.run(14);
    spot(&mut world, "young", 1, |spec| spec.cpus = 4.0);
    world.run(6);
    urgent(&mut world, 4.0, |_| {});
    world.run(1);
    assert_eq!(killed(&world), ["young.2.0.1"]);
}

#[test]
fn fair_policy_spares_the_younger_task_of_a_user_with_less_usage() {
    for (order, victim) in [(Order::Fcfs, "light"), (Order::Fair, "heavy")] {
        let mut world = slow(&[8]);
        world.jobs.set_rules(Rules {
            order,
            backfill: true,
        });
        spot(&mut world, "heavy", 7, |spec| spec.user = "ann".to_owned());
        spot(&mut world, "light", 1, |spec| spec.user = "ben".to_owned());
        world.run(10);
        urgent(&mut world, 1.0, |_| {});
        world.run(1);
        let killed = killed(&world);
        assert!(
            killed.len() == 1 && killed[0].starts_with(victim),
            "{killed:?}"
        );
    }
}

#[test]
fn task_is_evicted_for_its_fixed_port() {
    let mut world = slow(&[4]);
    let port = |spec: &mut Spec| spec.named_ports = [("http".into(), Port::Fixed(105))].into();
    spot(&mut world, "server", 1, port);
    spot(&mut world, "younger", 1, |_| {});
    urgent(&mut world, 1.0, port);
    world.run(1);
    assert_eq!(killed(&world), ["server.1.0.1"]);
}

#[test]
fn nothing_is_evicted_while_a_framework_may_still_decline_the_room() {
    let mut world = slow(&[1, 1]);
    spot(&mut world, "spot", 1, |_| {});
    world.withheld.insert("a2".to_owned());
    urgent(&mut world, 1.0, |_| {});
    world.run(4);
    assert_eq!(evictions(&world), []);
    world.run(3);
    assert_eq!(killed(&world), ["spot.1.0.1"]);
}

/// The cause of a placement failure was lost with preemption (hashicorp/nomad#15975).
#[test]
fn nothing_is_evicted_for_a_job_that_would_not_fit() {
    let mut world = World::new(&[2, 2]);
    spot(&mut world, "spot", 4, |_| {});
    let large = urgent(&mut world, 3.0, |_| {});
    let picky = urgent(&mut world, 1.0, |spec| {
        spec.constraints = vec!["rack == r9".to_owned()];
    });
    urgent(&mut world, 1.0, |spec| (spec.gang, spec.count) = (true, 5));
    world.run(20);
    assert_eq!(evictions(&world), []);
    assert!(world.reason(large).starts_with("no agent is large enough"));
    assert!(world.reason(picky).starts_with("no agent matches"));
}

/// Evictions repeated for a job that one ahead of it blocked (kubernetes-sigs/kueue#6947).
#[test]
fn nothing_is_evicted_for_a_job_that_the_queue_holds_back() {
    let mut world = World::new(&[2]);
    spot(&mut world, "firm", 1, |spec| spec.preemptible = false);
    spot(&mut world, "spot", 1, |_| {});
    urgent(&mut world, 2.0, |_| {});
    urgent(&mut world, 1.0, |_| {});
    world.run(50);
    assert_eq!(evictions(&world), []);
}

/// The freed resources went back to the victim, again and again (kubernetes-sigs/kueue#3779).
#[test]
fn resources_that_are_freed_in_pieces_go_to_no_lower_priority() {
    let mut world = slow(&[2]);
    let (order, backfill) = (Order::Sjf, true);
    world.jobs.set_rules(Rules { order, backfill });
    spot(&mut world, "spot", 2, |_| {});
    let id = urgent(&mut world, 2.0, |_| {});
    world.submit("web", "ok 900", service);
    world.run(1);
    world.crash("spot.1.0.1");
    world.run(31);
    assert_eq!(world.lives(), ["urgent.2.0.1"]);
    assert_eq!(evictions(&world), [(id, 2)]);
}

#[test]
fn failover_before_the_kill_continues_the_same_eviction() {
    let mut world = slow(&[1, 1]);
    spot(&mut world, "spot", 2, |_| {});
    let id = urgent(&mut world, 1.0, |_| {});
    world.dies_after = Some(0);
    world.run(2);
    assert_eq!(
        (killed(&world), &world.booked[..]),
        (vec!["spot.1.0.1".to_owned()], &["a1".to_owned()][..])
    );
    // The victim's agent is the last to attach to the next leader.
    world.agent("a1").silent_since = Some(world.now);
    world.elect();
    world.run(5);
    world.agent("a1").silent_since = None;
    world.run(30);
    assert_eq!(
        (world.state(id), evictions(&world)),
        (State::Running, vec![(id, 1)])
    );
}

#[test]
fn eviction_frees_quota_and_serves_a_service() {
    let mut world = World::new(&[8]);
    world.limits.insert("cpus".into(), Scalar::from_f64(2.0));
    spot(&mut world, "spot", 2, |_| {});
    let id = urgent(&mut world, 1.0, service);
    world.run(4);
    assert_eq!(
        (world.state(id), evictions(&world)),
        (State::Running, vec![(id, 1)])
    );
}

#[test]
fn gangs_evict_and_are_evicted_as_a_whole() {
    let mut world = World::new(&[2, 2]);
    let victim = spot(&mut world, "spot", 4, |spec| spec.gang = true);
    let id = urgent(&mut world, 1.0, |spec| (spec.gang, spec.count) = (true, 3));
    world.run(4);
    assert_eq!(
        world.lives(),
        ["urgent.2.0.1", "urgent.2.1.1", "urgent.2.2.1"]
    );
    world.run_until_over(victim);
    assert_eq!(
        (world.state(victim), evictions(&world)),
        (State::Succeeded, vec![(id, 4)])
    );
}

#[test]
fn cancelling_the_waiting_job_frees_its_agent() {
    let mut world = slow(&[1]);
    let victim = spot(&mut world, "spot", 1, |_| {});
    let id = urgent(&mut world, 1.0, |_| {});
    world.run(2);
    world.jobs.cancel(world.now, &id.to_string()).unwrap();
    world.run(1);
    assert!(world.booked.is_empty());
    world.run_until_over(victim);
    assert_eq!(world.state(victim), State::Succeeded);
}

#[test]
fn dry_run_names_the_victims_and_evicts_none() {
    let mut world = World::new(&[3]);
    let job = spot(&mut world, "spot", 3, |_| {});
    let specs = vec![Spec {
        priority: 1,
        cpus: 2.0,
        ..spec("urgent", "ok 1")
    }];
    let dry_run = world
        .jobs
        .clone()
        .dry_run(world.now, specs)
        .unwrap()
        .remove(0);
    assert_eq!(
        (dry_run.evicts, dry_run.unplaced),
        (vec![JobTasks { job, tasks: 2 }], 0)
    );
}

#[test]
fn service_cannot_be_preemptible() {
    let mut job = Spec {
        preemptible: true,
        ..spec("web", "ok 1")
    };
    service(&mut job);
    assert_eq!(caprock_jobs::check(&job).unwrap_err().field, "preemptible");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Every job finishes without a retry, so no jobs evict each other in turn. Only preemptible
    /// tasks are stopped, and only for a higher priority that is waiting.
    #[test]
    fn evictions_have_consent_and_a_cause_and_come_to_an_end(
        jobs in prop::collection::vec(
            ((1u32..4, 1u32..3, 0i32..4), any::<(bool, bool)>(), 0usize..6, 0usize..12),
            2..8,
        ),
        order in prop::sample::select(vec![Order::Fcfs, Order::Sjf, Order::Fair]),
        backfill: bool,
    ) {
        let mut world = World::new(&[2, 4, 2]);
        world.stop_time = DurationMs::from_secs(3);
        world.jobs.set_rules(Rules { order, backfill });
        let mut ids = Vec::new();
        for ((count, cpus, priority), (preemptible, gang), seconds, calls) in jobs {
            ids.push(world.submit(&format!("j{}", ids.len()), "ok 15", |spec| {
                (spec.count, spec.cpus, spec.priority) = (count, cpus.into(), priority);
                (spec.preemptible, spec.gang) = (preemptible, gang);
            }));
            world.dies_after = Some(calls).filter(|calls| *calls < 4);
            world.run(seconds);
        }
        world.dies_after = None;
        world.run(400);
        for id in ids {
            let job = world.detail(id);
            prop_assert_eq!(job.summary.state, State::Succeeded, "{:?}", job);
            for run in &world.jobs.jobs[&id].runs {
                let Some(eviction) = &run.eviction else { continue };
                let winner = eviction.for_job.map(|id| world.detail(id).spec.priority);
                let is_justified = |it| job.spec.preemptible && it > job.spec.priority;
                prop_assert!(winner.map_or(job.spec.gang, is_justified), "{:?}", job);
            }
        }
        prop_assert!(world.booked.is_empty());
    }
}
