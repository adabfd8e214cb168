//! Batch tasks that are interrupted: crashes of machines, `--no-requeue`, and retries of tasks on
//! agents without contact.

use caprock_jobs::JobId;
use caprock_jobs::spec::slurm::Slurm;
use caprock_jobs::spec::{IndexSet, Span, Spec};
use caprock_jobs::view::State;
use caprock_leader::AgentState;
use caprock_model::exit::ExitReport;
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{TaskState, TaskStatus};

use super::rollouts::{deploy, web};
use super::world::{World, host, spec};
use crate::runner::Refusal;

fn batch() -> Spec {
    spec("job", "ok 90000")
}

fn no_requeue() -> Spec {
    let slurm = Slurm {
        no_requeue: true,
        ..Slurm::default()
    };
    Spec {
        slurm: Some(slurm),
        ..batch()
    }
}

fn gang(spec: Spec) -> Spec {
    Spec {
        gang: true,
        count: 2,
        ..spec
    }
}

/// Reboots the machine of a task, which reports the task twice, as after a lost acknowledgement.
fn reboot(world: &mut World, task: &str, machine_crashed: bool) {
    let mut status = TaskStatus {
        task_id: task.into(),
        state: TaskState::TaskGone.into(),
        reason: Some(Reason::AgentRestarted.into()),
        ..TaskStatus::default()
    };
    let exit = ExitReport {
        machine_crashed,
        ..ExitReport::default()
    };
    exit.write(&mut status);
    world.jobs.update(world.now, &status);
    world.jobs.update(world.now, &status);
    world.finish(task);
    // The reboot has ended the task, so its own report is dropped.
    world.run_tasks();
    world.apply_effects();
    world.run(5);
}

fn reboot_first(world: &mut World, machine_crashed: bool) {
    let task = world.lives()[0].clone();
    reboot(world, &task, machine_crashed);
}

fn silence(world: &mut World, task: usize) -> String {
    let agent = world.processes()[task].0.agent_id.value.clone();
    world.agent(&agent).silent_since = Some(world.now);
    world.run(2);
    agent
}

fn retry(world: &mut World, id: JobId, indexes: &str) -> Result<(), Refusal> {
    let indexes = IndexSet::parse(indexes).unwrap();
    let result = world.jobs.retry(id, Some(&indexes), "");
    world.apply_effects();
    result.map(drop)
}

#[test]
fn batch_task_fails_at_the_fifth_crash_of_its_machine() {
    for spec in [batch(), gang(batch())] {
        let mut world = World::new(&[2]);
        let id = deploy(&mut world, spec);
        for _ in 0..4 {
            reboot_first(&mut world, true);
            reboot_first(&mut world, false);
        }
        assert_eq!(world.state(id), State::Running);
        world.elect();
        world.run(5);
        reboot_first(&mut world, true);
        assert_eq!(world.state(id), State::Failed);
        let reason = world.reason(id);
        assert!(reason.contains("crashed under it 5 times"), "{reason}");

        world.jobs.retry(id, None, "").unwrap();
        world.run(5);
        reboot_first(&mut world, true);
        assert_eq!(world.state(id), State::Running);
    }
}

#[test]
fn crash_counts_if_it_is_reported_after_the_task_was_replaced() {
    let mut world = World::new(&[1, 1]);
    let lost_after = Some(Span::secs(10));
    let id = deploy(
        &mut world,
        Spec {
            lost_after,
            ..batch()
        },
    );
    for _ in 0..4 {
        let task = world.lives()[0].clone();
        let agent = silence(&mut world, 0);
        world.run(15);
        world.agent(&agent).silent_since = None;
        reboot(&mut world, &task, true);
    }
    assert_eq!(world.state(id), State::Running);
    reboot_first(&mut world, true);
    assert_eq!(world.state(id), State::Failed);
}

#[test]
fn service_starts_again_after_any_number_of_crashes() {
    let mut world = World::new(&[1]);
    deploy(&mut world, web("ok 90000", 1));
    for _ in 0..6 {
        reboot_first(&mut world, true);
    }
    assert_eq!(world.lives(), ["web.1.0.7"]);
}

#[test]
fn script_with_no_requeue_fails_at_any_interruption() {
    let interruptions: [fn(&mut World); 4] = [
        |world| reboot_first(world, false),
        |world| drop(silence(world, 0)),
        |world| world.agent("a1").state = AgentState::Down,
        |world| drop(world.remove("a1")),
    ];
    for spec in [no_requeue(), gang(no_requeue())] {
        for interrupt in interruptions {
            let mut world = World::new(&[2]);
            let id = deploy(&mut world, spec.clone());
            world.agents.insert("a2".into(), host(2));
            world.elect();
            interrupt(&mut world);
            world.run(700);
            let reason = world.reason(id);
            assert_eq!(world.state(id), State::Failed, "{reason}");
            assert!(reason.contains("--no-requeue"), "{reason}");
            assert_eq!(world.starts("job"), spec.count as usize);
        }
    }
}

#[test]
fn no_requeue_hides_neither_a_cancellation_nor_the_failure_of_a_gang() {
    let mut world = World::new(&[4]);
    let id = deploy(&mut world, gang(no_requeue()));
    world.crash("job.1.1.1");
    world.run_until_over(id);
    assert_eq!(world.reason(id), "task 1: ended with TASK_FAILED");
    let id = deploy(&mut world, no_requeue());
    world.jobs.cancel_id(world.now, id, false);
    world.run_until_over(id);
    assert_eq!(world.state(id), State::Cancelled);
}

#[test]
fn owner_restarts_only_the_task_on_a_silent_agent() {
    for (spec, is_cancelled) in [(batch(), false), (batch(), true), (no_requeue(), false)] {
        let mut world = World::new(&[1, 1]);
        let id = deploy(&mut world, spec.with_count(2));
        world.agents.insert("a3".into(), host(1));
        let agent = silence(&mut world, 1);
        let reason = world.reason(id);
        assert!(reason.contains("job retry 1 --index 1'"), "{reason}");
        if is_cancelled {
            let one = IndexSet::parse("1").unwrap();
            world.jobs.cancel_tasks(world.now, id, &one, "").unwrap();
        }
        assert!(retry(&mut world, id, "0-1").is_err());
        retry(&mut world, id, "1").unwrap();
        world.elect();
        world.run(5);
        world.agent(&agent).silent_since = None;
        world.run(5);
        assert_eq!(world.lives(), ["job.1.0.1", "job.1.1.2"]);
    }
}

#[test]
fn retry_of_a_stuck_task_restarts_its_whole_gang() {
    let mut world = World::new(&[1, 1]);
    let id = deploy(&mut world, gang(batch()));
    world.agents.insert("a3".into(), host(1));
    assert!(retry(&mut world, id, "1").is_err());
    let agent = silence(&mut world, 1);
    retry(&mut world, id, "1").unwrap();
    world.run(5);
    world.agent(&agent).silent_since = None;
    world.run(5);
    assert_eq!(world.lives(), ["job.1.0.2", "job.1.1.2"]);
}

#[test]
fn owner_cannot_restart_a_single_writer_that_may_still_run() {
    let mut world = World::new(&[1, 1]);
    let overlap = Some(false);
    let id = deploy(&mut world, Spec { overlap, ..batch() });
    silence(&mut world, 0);
    let refusal = retry(&mut world, id, "0").unwrap_err().to_string();
    assert!(refusal.contains("caprock agent gone"), "{refusal}");
}
