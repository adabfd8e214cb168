//! Lists of short tasks. These tests play the agent themselves, because the world's takes seconds.

use caprock_jobs::spec::slurm::Slurm;
use caprock_model::exit::ExitReport;
use caprock_model::job_task::list;
use caprock_proto::mesos::v1::{TaskState, TaskStatus};

use super::*;

struct Array {
    world: World,
    id: JobId,
}

impl Array {
    /// Submits an array with these slots, and returns it and the first task of each.
    fn new(count: u32, slots: u32) -> (Self, Vec<String>) {
        Self::with(count, slots, None)
    }

    fn with(count: u32, slots: u32, slurm: Option<Slurm>) -> (Self, Vec<String>) {
        let mut world = World::new(&[100]);
        let id = world.submit("a", "ok 1000", |spec| {
            (spec.count, spec.max_running, spec.slurm) = (count, slots, slurm);
        });
        world.run(1);
        let first = world.lives().into_iter().cloned().collect();
        (Self { world, id }, first)
    }

    /// Lets the runner take a step, and returns the tasks that it launches, by their first one.
    fn launches(&mut self) -> Vec<Vec<String>> {
        self.world.jobs.tick(self.world.now);
        let claims = self.world.jobs.take_effects().claims;
        assert_eq!(self.world.jobs.check_invariants(), Ok(()));
        let mut lists: Vec<Vec<String>> = Vec::new();
        for task in claims.iter().flat_map(JobCall::tasks) {
            let id = task.task_id.value.clone();
            match list::named_by(task.labels.as_ref()).filter(|first| *first != id) {
                Some(first) => {
                    let list = lists.iter_mut().find(|it| it[0] == first);
                    list.unwrap().push(id);
                }
                None => lists.push(vec![id]),
            }
        }
        lists
    }

    fn status(&self, task: &str, state: TaskState) -> TaskStatus {
        TaskStatus {
            task_id: task.into(),
            state: state as i32,
            timestamp: Some(self.world.now.seconds_f64()),
            ..TaskStatus::default()
        }
    }

    /// Runs tasks one after another, and reports only their ends.
    fn finish(&mut self, tasks: &[String], ms: u32) {
        self.exit(tasks, ms, TaskState::TaskFinished);
    }

    fn exit(&mut self, tasks: &[String], ms: u32, state: TaskState) {
        for task in tasks {
            self.world.now += DurationMs(ms.into());
            let mut status = self.status(task, state);
            let code = i32::from(state != TaskState::TaskFinished);
            let mut exit = ExitReport::of_wait_status(code << 8);
            exit.used.ran_ms = Some(ms.into());
            exit.write(&mut status);
            self.world.jobs.update(self.world.now, &status);
        }
    }

    fn give_back(&mut self, tasks: &[String], first: &str) {
        for task in tasks {
            let mut status = self.status(task, TaskState::TaskDropped);
            list::restrict(&mut status, first);
            self.world.jobs.update(self.world.now, &status);
        }
    }

    /// Returns the lengths of the next lists in one slot.
    fn lengths(&mut self, mut list: Vec<String>, ms: u32, rounds: usize) -> Vec<usize> {
        let next = |_| {
            self.finish(&list, ms);
            list = self.launches().remove(0);
            list.len()
        };
        (0..rounds).map(next).collect()
    }

    fn attempts(&self, index: u32) -> usize {
        self.world.jobs.jobs[(self.id, Index(index))].attempts.len()
    }
}

/// Returns an array with one slot, and its list of the indexes 1 to 4.
fn with_list() -> (Array, Vec<String>) {
    let (mut array, first) = Array::new(100, 1);
    array.finish(&first, 10);
    let list = array.launches().remove(0);
    assert_eq!(list, ["a.1.1.1", "a.1.2.1", "a.1.3.1", "a.1.4.1"]);
    (array, list)
}

#[test]
fn lists_grow_until_they_hold_200_ms_of_work() {
    for (ms, expected) in [
        (0, [4, 16, 64, 64]),
        (10, [4, 16, 20, 20]),
        (90, [2, 2, 2, 2]),
        (150, [1, 1, 1, 1]),
    ] {
        let (mut array, first) = Array::new(1000, 1);
        assert_eq!(array.lengths(first, ms, 4), expected, "{ms} ms");
    }
}

#[test]
fn mesos_agents_get_no_lists() {
    let (mut array, first) = Array::new(100, 1);
    array.world.agent("a1").is_legacy = true;
    array.world.step();
    assert_eq!(array.lengths(first, 1, 3), [1, 1, 1]);
}

#[test]
fn script_with_no_requeue_gets_no_lists() {
    for (no_requeue, length) in [(false, 4), (true, 1)] {
        let slurm = Slurm {
            no_requeue,
            ..Slurm::default()
        };
        let (mut array, first) = Array::with(100, 1, Some(slurm));
        assert_eq!(array.lengths(first, 1, 1), [length]);
    }
}

#[test]
fn slots_share_the_last_runs() {
    let (mut array, first) = Array::new(9, 3);
    array.finish(&first, 1);
    let lengths = Vec::from_iter(array.launches().iter().map(Vec::len));
    assert_eq!(lengths, [2, 2, 2]);
}

#[test]
fn list_takes_one_slot_and_shows_one_running_task_until_it_ends() {
    let (mut array, list) = with_list();
    // After a failover, the updates arrive in any order.
    for (done, position) in [2, 0, 1, 3].into_iter().enumerate() {
        assert!(array.launches().is_empty());
        let tasks = array.world.detail(array.id).summary.tasks;
        assert_eq!((tasks.running, tasks.waiting), (1, 98 - done));
        array.finish(&list[position..=position], 10);
    }
    assert_eq!(array.launches().len(), 1);
}

#[test]
fn each_task_has_its_own_times() {
    let (mut array, list) = with_list();
    let began = array.world.now;
    array.finish(&list, 10);
    let run = &array.world.jobs.jobs[(array.id, Index(3))];
    let attempt = run.attempts.last().unwrap();
    assert_eq!(attempt.started_at, Some(began + DurationMs(20)));
    assert_eq!(attempt.ended_at, began + DurationMs(30));
}

#[test]
fn returned_task_is_no_attempt_and_a_repeated_return_spares_its_next_launch() {
    let (mut array, list) = with_list();
    array.finish(&list[..2], 10);
    array.give_back(&list[2..], &list[0]);
    assert_eq!(array.launches(), [&list[2..]]);
    assert_eq!(array.attempts(3), 0);

    array.give_back(&list[2..], &list[0]);
    assert!(array.launches().is_empty());
}

#[test]
fn cancelled_list_ends_without_attempts_of_the_tasks_that_waited() {
    let (mut array, list) = with_list();
    let (jobs, now) = (&mut array.world.jobs, array.world.now);
    jobs.cancel(now, &array.id.to_string()).unwrap();
    array.give_back(&list[1..], &list[0]);
    assert_eq!(array.world.state(array.id), State::Cancelling);
    array.finish(&list[..1], 10);
    assert!(array.launches().is_empty());
    assert_eq!(array.world.state(array.id), State::Cancelled);
    assert_eq!([1, 2].map(|index| array.attempts(index)), [1, 0]);
}

#[test]
fn reconciliation_takes_back_the_tasks_that_the_log_has_dropped() {
    let (mut array, list) = with_list();
    array.finish(&list[..3], 10);
    array.world.jobs.reconcile(array.world.now, Vec::new());
    // The history may also have forgotten a task that has run.
    assert_eq!(array.launches()[0][0], "a.1.4.2");
    assert_eq!(array.attempts(4), 0);
}

#[test]
fn job_has_started_if_its_tasks_report_only_their_failures() {
    for count in [1, 2] {
        let (mut array, first) = Array::new(count, count);
        let after = |spec: &mut Spec| spec.after = vec!["a:started".to_owned()];
        let waiting = array.world.submit("b", "ok 1", after);
        assert_eq!(array.world.state(waiting), State::Blocked);
        array.exit(&first, 1, TaskState::TaskFailed);
        assert_eq!(array.world.state(array.id), State::Failed);
        assert_eq!(array.launches(), [["b.2.0.1"]]);
    }
}

#[test]
fn eviction_of_a_task_that_the_log_has_dropped_spares_the_next_one() {
    let (mut array, first) = Array::new(100, 1);
    let eviction = crate::job::Eviction {
        number: 1,
        reason: "preempted".to_owned(),
        for_job: None,
        for_role: None,
        by_agent: false,
    };
    array.world.jobs.evict(array.id, Index(1), &eviction);
    array.finish(&first, 10);
    assert_eq!(array.launches()[0][..2], ["a.1.1.2", "a.1.2.1"]);
}
