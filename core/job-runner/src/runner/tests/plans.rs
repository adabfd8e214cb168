//! The plan of a long queue: its depth, its end, the order of the roles, and its cost.

use caprock_allocator::RoleUsage;
use caprock_jobs::spec::{Megabytes, Span, Spec};
use caprock_jobs::{JobId, job_of_task};
use caprock_leader::Stock;
use caprock_model::{DurationMs, Millis, Resources};
use caprock_proto::mesos::v1::AgentInfo;

use super::world::World;
use crate::bare::BareQueue;
use crate::runner::queue::round::{self, PLAN_DEPTH};
use crate::runner::{Jobs, Submission};

const HOUR: i64 = 3_600;
const FOUR: &str = "cpus:4;mem:65536";

struct Site {
    queue: BareQueue,
    now: Millis,
}

impl Site {
    /// Creates agents with the host names `h0`, `h1`, and so on.
    fn new(agents: &[&str]) -> Self {
        let stocks = agents.iter().enumerate().map(|(at, total)| {
            let hostname = format!("h{at}");
            let info = AgentInfo {
                hostname,
                ..AgentInfo::default()
            };
            Stock::idle(info, "agent:5051", Resources::parse(total, "*").unwrap())
        });
        let now = Millis(0);
        let mut queue = BareQueue::with_agents(Jobs::default(), now, stocks);
        queue.subscribe(&["a", "b", "c"]);
        Self { queue, now }
    }

    /// Submits jobs, and returns the tasks that start.
    fn submit(&mut self, specs: impl IntoIterator<Item = Spec>) -> Vec<String> {
        let specs = specs.into_iter().collect();
        let submission = Submission {
            specs,
            ..Submission::default()
        };
        self.queue.jobs.submit(self.now, submission).unwrap();
        self.place()
    }

    /// Ends a task a second later, and returns the tasks that start.
    fn finish(&mut self, task: &str) -> Vec<String> {
        self.now += DurationMs::from_secs(1);
        self.queue.finish(self.now, task);
        self.place()
    }

    fn place(&mut self) -> Vec<String> {
        [(); 2]
            .map(|()| self.queue.place(self.now).unwrap())
            .concat()
    }

    fn hours_until(&self, id: u64) -> Option<i64> {
        let start = self.queue.jobs.outlooks()[&JobId(id)].expected_start?;
        Some((start - self.now).0 / 1000 / HOUR)
    }
}

/// Describes a job without a time limit if `hours` is 0.
fn job(role: &str, (count, cpus): (usize, f64), hours: i64) -> Spec {
    Spec {
        role: Some(role.to_owned()),
        user: "ann".to_owned(),
        count: count as u32,
        cpus,
        time_limit: (hours > 0).then_some(Span::secs(hours * HOUR)),
        ..Spec::new("work", "work")
    }
}

fn on(host: &str, spec: Spec) -> Spec {
    let constraints = vec![format!("hostname == {host}")];
    Spec {
        constraints,
        ..spec
    }
}

/// Returns GPU jobs that all differ.
fn training(count: usize) -> impl Iterator<Item = Spec> {
    (0..count).map(|at| Spec {
        gpus: 1,
        mem: Megabytes(100.0 + at as f64),
        ..job("a", (1, 1.0), 24)
    })
}

fn ids(tasks: &[String]) -> Vec<u64> {
    let each = tasks.iter().map(|it| job_of_task(it).unwrap().1.0);
    each.collect()
}

#[test]
fn job_that_waited_alone_stays_first_when_another_role_arrives() {
    let mut site = Site::new(&[FOUR]);
    site.submit([job("a", (1, 2.0), 1)]);
    site.submit([job("a", (1, 4.0), 1)]);
    assert_eq!(site.hours_until(2), Some(1));
    assert_eq!(site.submit([job("b", (1, 1.0), 48)]).len(), 0);
    assert_eq!(site.hours_until(2), Some(1));
}

#[test]
fn later_job_delays_no_task_of_an_earlier_one_within_or_beyond_the_plan() {
    for agents in [2, PLAN_DEPTH + 9] {
        let mut site = Site::new(&vec![FOUR; agents]);
        site.submit([job("a", (agents, 3.0), 2)]);
        site.submit(vec![job("a", (1, 4.0), 48); agents]);
        assert_eq!(site.submit([job("a", (1, 1.0), 168)]).len(), 0);
        assert_eq!(site.hours_until(3), Some(2));
        assert_eq!(site.submit([job("a", (agents, 1.0), 1)]).len(), agents);
    }
}

#[test]
fn large_job_keeps_its_room_behind_any_number_of_gpu_jobs() {
    for (waiting, hours) in [(8, 1), (3 * PLAN_DEPTH, 1), (3 * PLAN_DEPTH, 0)] {
        for (gang, size) in [(false, (1, 4.0)), (true, (2, 2.0))] {
            let mut site = Site::new(&["cpus:1;mem:4096;gpus:1", FOUR]);
            site.submit(training(1 + waiting));
            let earlier = site.submit([job("a", (2, 2.0), hours)]);
            site.submit([
                Spec {
                    gang,
                    ..job("a", size, hours)
                },
                job("a", (9, 1.0), 24 * hours),
            ]);
            assert_eq!(site.finish(&earlier[0]).len(), 0);
            assert_eq!(
                ids(&site.finish(&earlier[1])),
                vec![waiting as u64 + 3; size.0]
            );
        }
    }
}

#[test]
fn gpu_jobs_beyond_the_plan_leave_the_cpus_that_they_cannot_use() {
    let mut site = Site::new(&["cpus:8;mem:65536;gpus:2"]);
    site.submit(training(3 * PLAN_DEPTH));
    assert_eq!(site.submit([job("a", (9, 1.0), 0)]).len(), 6);
}

#[test]
fn queue_for_gpus_does_not_cost_a_role_its_share_of_the_cpus() {
    let mut site = Site::new(&["cpus:1;mem:4096;gpus:1", FOUR]);
    site.submit([Spec {
        gpus: 1,
        ..job("c", (1, 1.0), 24)
    }]);
    let running = site.submit([job("b", (99, 1.0), 1)]);
    site.submit([
        Spec {
            gpus: 1,
            ..job("a", (99, 1.0), 24)
        },
        job("a", (99, 1.0), 1),
    ]);
    assert_eq!(ids(&site.finish(&running[0])), [4]);
}

#[test]
fn roles_with_full_queues_start_tasks_in_the_ratio_of_their_weights() {
    for (agents, hours) in [(1, 0), (1, 1), (2, 0), (3, 1)] {
        let mut site = Site::new(&vec![FOUR; agents]);
        let usage = RoleUsage {
            weight: 3.0,
            ..RoleUsage::default()
        };
        site.queue.supply.roles.insert_mut("b".into(), usage);
        let mut tasks = site.submit([job("a", (200, 1.0), hours)]);
        site.submit([job("b", (200, 1.0), hours)]);
        for at in 0..96 {
            let started = site.finish(&tasks[at]);
            tasks.extend(started);
        }
        let heavy = ids(&tasks[48..96]).into_iter().filter(|id| *id == 2);
        assert_eq!(heavy.count(), 36, "{agents} agents");
    }
}

#[test]
fn other_roles_pass_an_unknown_start_until_it_waits_only_for_them() {
    let mut site = Site::new(&[FOUR, FOUR, "cpus:1;mem:4096"]);
    site.submit([on("h2", job("a", (1, 1.0), 0))]);
    let notebook = site.submit([job("a", (1, 0.1), 0)]);
    site.submit([Spec {
        gang: true,
        ..job("a", (2, 4.0), 0)
    }]);
    site.now += DurationMs::from_secs(5);
    let passed = site.submit(["a", "b", "c"].map(|role| job(role, (9, 2.0), 0)));
    assert_eq!(ids(&passed), [5, 6, 5]);
    assert_eq!(site.finish(&notebook[0]).len(), 0);
    assert_eq!(site.finish(&passed[0]).len(), 0);
    assert_eq!(site.finish(&passed[1]).len(), 0);
    assert_eq!(ids(&site.finish(&passed[2])), [3, 3]);
}

#[test]
fn large_job_keeps_its_room_although_another_role_has_booked_every_agent() {
    let mut site = Site::new(&[FOUR; 3]);
    let running = site.submit([job("b", (6, 2.0), 0)]);
    site.submit([
        job("a", (9, 4.0), 0),
        job("b", (1, 4.0), 0),
        job("b", (9, 2.0), 0),
    ]);
    assert_eq!(site.finish(&running[2]).len(), 0);
}

/// Pods that fitted nowhere blocked all others (kubernetes/kubernetes#71486).
#[test]
fn impossible_jobs_beyond_the_plan_keep_nothing() {
    let mut site = Site::new(&["cpus:1;mem:4096;gpus:1", FOUR]);
    site.submit(training(3 * PLAN_DEPTH).chain([job("a", (1, 1.0), 1)]));
    let gang = Spec {
        gang: true,
        ..job("a", (9, 1.0), 1)
    };
    site.submit([
        gang,
        job("a", (1, 5.0), 1),
        on("none", job("a", (1, 4.0), 1)),
    ]);
    assert_eq!(site.submit([job("a", (3, 1.0), 0)]).len(), 3);
}

#[test]
fn exclusive_task_books_the_agent_that_is_free_first_whatever_its_size() {
    let mut site = Site::new(&["cpus:2;mem:4096", FOUR]);
    site.submit([on("h0", job("a", (1, 2.0), 168))]);
    let hour = site.submit([job("a", (1, 1.0), 1)]);
    let mut whole = job("a", (1, 1.0), 1);
    whole.slurm.get_or_insert_default().all_cpus = true;
    assert_eq!(site.submit([whole, job("a", (1, 1.0), 72)]).len(), 0);
    assert_eq!(site.hours_until(3), Some(1));
    assert_eq!(ids(&site.finish(&hour[0])), [3]);
}

#[test]
fn exclusive_task_gets_what_services_on_every_agent_leave() {
    let mut world = World::new(&[4, 8]);
    world.submit("logs", "ok 9000", |spec| {
        spec.service.get_or_insert_default();
        (spec.every_agent, spec.cpus) = (true, 0.5);
    });
    world.run(3);
    let id = world.submit("whole", "ok 900", |spec| {
        let slurm = spec.slurm.get_or_insert_default();
        (slurm.all_cpus, slurm.all_memory, spec.count) = (true, true, 2);
    });
    world.run(3);
    let tasks = world.jobs.jobs[&id].live();
    let cpus = Vec::from_iter(tasks.map(|it| it.resources.cpus().to_f64()));
    assert_eq!(cpus, [3.5, 7.5]);
}

/// Returns a cluster whose first agent has one CPU left, and a queue of many sizes and lengths.
fn busy_partition(agents: usize, least: f64) -> (Site, Vec<String>) {
    let mut site = Site::new(&vec![FOUR; agents]);
    let running = site.submit([on("h0", job("a", (1, 3.0), 1))]);
    let waiting = (0..600).map(|at| {
        let cpus = [4.0, 3.0, least][at % 3];
        on("h0", job("a", (1, cpus), 2 + at as i64))
    });
    assert_eq!(site.submit(waiting).len(), 0);
    (site, running)
}

#[test]
fn round_plans_nothing_for_a_full_partition_although_other_agents_have_room() {
    let (site, _) = busy_partition(100, 2.0);
    let decisions = round::run(&site.queue.jobs, site.now);
    assert_eq!(
        (decisions.examined, decisions.backfill_update.memos.len()),
        (1, 1)
    );
}

/// The queue for one node pool slowed down the pods of another (kubernetes/kubernetes#117951).
#[test]
fn pause_after_a_costly_round_delays_only_jobs_that_compete_with_the_queue() {
    let (mut site, running) = busy_partition(2, 1.0);
    site.queue.jobs.pace_rounds();
    site.queue.finish(site.now, &running[0]);
    let started = site.submit([job("b", (2, 4.0), 1)]);
    assert_eq!(started.len(), 1);
    assert_eq!(
        site.queue.agent_of(&started[0]).unwrap().as_str(),
        "a000001"
    );
    site.now = site.queue.jobs.next_tick(site.now).unwrap();
    assert_eq!(ids(&site.place()), [2]);
}

#[test]
fn small_job_gets_only_the_remainder_that_no_waiting_job_can_use() {
    for is_paused in [false, true] {
        let mut site = Site::new(&["cpus:4.5;mem:4500"]);
        let sized = |count, cpus: f64, hours| Spec {
            mem: Megabytes(1000.0 * cpus),
            ..job("a", (count, cpus), hours)
        };
        site.submit([sized(1, 3.0, 1), sized(300, 4.0, 2), sized(300, 1.0, 2)]);
        if is_paused {
            site.queue.jobs.pace_rounds();
        }
        assert_eq!(site.submit([sized(9, 0.2, 0)]).len(), 2);
    }
}
