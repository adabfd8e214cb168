//! Tests for lists: short tasks of a job that run one after another, and whose rest is returned.

use std::collections::BTreeMap;

use bytes::Bytes;
use caprock_agent_core::{ContainerProbe, Effect, Effects, Input, SaveOutcome, StoredContainer};
use caprock_core_testing::agent::*;
use caprock_model::job_task::{Transfers, list};
use caprock_model::task::is_terminal;
use caprock_model::{ContainerId, DurationMs, job_runner};
use caprock_proto::caprock::session::{
    Kill, Launch, Reconcile, StatusUpdate, TaskReference, order::Order,
};
use caprock_proto::mesos::v1::TaskState::{
    TaskDropped, TaskFailed, TaskFinished, TaskGone, TaskRunning, TaskStarting,
};
use caprock_proto::mesos::v1::framework_info::capability::Type::PartitionAware;
use caprock_proto::mesos::v1::{FrameworkInfo, TaskInfo, TaskState, TaskStatus};

use crate::drain::drain;

const LIST: [&str; 4] = ["a", "b", "c", "d"];
/// The log index of the launch of `LIST`.
const INDEX: u64 = 5;
const FAILURE: i32 = 256;

type Disk = BTreeMap<Bytes, Bytes>;

/// An agent, and everything that has happened on its machine.
struct Machine {
    rig: AgentRig,
    /// The contents that a power loss can leave: those of the last sync, and of every later write.
    images: Vec<Disk>,
    syncs: usize,
    /// The tasks in the order of their starts.
    starts: Vec<String>,
    /// The process that has not exited, and whether the agent knows that it has started.
    process: Option<(ContainerId, bool)>,
    sent: Vec<StatusUpdate>,
}

fn runner() -> FrameworkInfo {
    FrameworkInfo {
        id: Some(job_runner::id(1).into()),
        name: job_runner::NAME.to_owned(),
        ..with_capabilities(&[PartitionAware])
    }
}

fn in_list(id: &str, first: &str) -> TaskInfo {
    let mut task = task(id);
    list::add_task(&mut task, first);
    task
}

impl Machine {
    fn new() -> Self {
        let rig = AgentRig::attached();
        Self {
            images: vec![rig.disk.clone()],
            rig,
            syncs: 0,
            starts: Vec::new(),
            process: None,
            sent: Vec::new(),
        }
    }

    /// Creates a machine that has received `LIST`.
    fn with_list() -> Self {
        let mut machine = Self::new();
        for id in LIST {
            machine.launch(in_list(id, "a"), INDEX);
        }
        machine
    }

    fn act(&mut self, step: impl FnOnce(&mut AgentRig) -> Effects) {
        let effects = step(&mut self.rig);
        for effect in &effects {
            if let Effect::Checkpoint(writes) = effect {
                if writes.iter().any(|it| it.outlasts_power) {
                    self.syncs += 1;
                    self.images.clear();
                }
                self.images.push(self.rig.disk.clone());
            }
        }
        for spec in launches(&effects) {
            assert_eq!(self.process, None, "{:?} has to wait", spec.task_id);
            self.starts.extend(spec.task_id);
            self.process = Some((spec.container, false));
        }
        self.sent.extend(updates(&effects));
    }

    fn order(&mut self, order: Order) {
        self.act(|rig| rig.order(order));
    }

    fn launch(&mut self, task: TaskInfo, launch_index: u64) {
        self.order(Order::Launch(Launch {
            framework: Some(runner()),
            task: Some(task),
            launch_index,
            new_executor: true,
            confinement: None,
        }));
    }

    fn kill(&mut self, id: &str) {
        self.order(Order::Kill(Kill {
            framework_id: job_runner::id(1),
            task_id: id.to_owned(),
            kill_policy: None,
            request_index: None,
        }));
    }

    fn reconcile(&mut self, id: &str, launch_index: u64) {
        let tasks = vec![TaskReference {
            framework_id: job_runner::id(1),
            task_id: id.to_owned(),
            partition_aware: true,
            launch_index,
        }];
        self.order(Order::Reconcile(Reconcile { tasks }));
    }

    fn wait(&mut self, ms: i64) {
        for _ in 0..ms {
            self.act(|rig| rig.advance(1));
        }
    }

    /// Reports the start of the process, or else its exit.
    fn proceed(&mut self, wait_status: i32) {
        match self.process.take() {
            Some((container, false)) => {
                self.process = Some((container.clone(), true));
                self.act(|rig| rig.started(&container));
            }
            Some((container, true)) => self.act(|rig| rig.exited(&container, wait_status)),
            None => {}
        }
    }

    /// Runs the process that was launched last for this time.
    fn run(&mut self, ms: i64, wait_status: i32) {
        assert!(matches!(self.process, Some((_, false))));
        self.proceed(wait_status);
        self.wait(ms);
        self.proceed(wait_status);
    }

    fn run_all(&mut self) {
        while self.process.is_some() {
            self.proceed(0);
        }
    }

    fn restart(&mut self) {
        let alive_container = self.process.clone().map(|it| it.0);
        let probe = |stored: &StoredContainer| {
            if alive_container.as_ref() == Some(&stored.container) {
                return alive(stored);
            }
            ContainerProbe {
                wait_status: Some(0),
                ..dead(stored)
            }
        };
        self.act(|rig| rig.restart(probe));
        self.act(AgentRig::attach);
    }

    fn lose_power(&mut self, image: usize) {
        self.rig.disk = self.images[image].clone();
        self.process = None;
        self.act(|rig| rig.restart_with(Vec::new(), true));
        self.act(AgentRig::attach);
    }

    fn statuses_of(&self, id: &str) -> Vec<TaskStatus> {
        let all = self.sent.iter().filter_map(|it| it.status.clone());
        all.filter(|it| it.task_id.value == id).collect()
    }

    fn states_of(&self, id: &str) -> Vec<TaskState> {
        states(&self.statuses_of(id))
    }

    fn returned(&self) -> Vec<&str> {
        let all = self.sent.iter().filter_map(|it| it.status.as_ref());
        let returns = all.filter(|it| list::is_return(it));
        returns.map(|it| it.task_id.value.as_str()).collect()
    }

    /// Acknowledges the terminal updates that were sent.
    fn acknowledge_ends(&mut self) {
        for update in self.sent.clone() {
            if (update.status.as_ref())
                .is_some_and(|it| it.uuid.is_some() && is_terminal(it.state()))
            {
                self.act(|rig| rig.acknowledge(&update));
            }
        }
    }
}

#[test]
fn tasks_run_in_turn_and_share_one_sync_and_one_report() {
    let mut machine = Machine::with_list();
    assert_eq!(machine.starts, ["a"]);
    let syncs = machine.syncs;
    for _ in 0..3 {
        machine.run(5, 0);
    }
    assert_eq!((machine.syncs, machine.sent.len()), (syncs, 0));

    machine.run(5, 0);
    assert_eq!(machine.starts, LIST);
    assert_eq!((machine.syncs, machine.images.len()), (syncs + 1, 1));
    for id in LIST {
        let expected = [TaskStarting, TaskRunning, TaskFinished];
        assert_eq!(machine.states_of(id), expected, "{id}");
    }
}

#[test]
fn acknowledgement_of_the_end_covers_the_earlier_statuses() {
    for is_acknowledged in [false, true] {
        let mut machine = Machine::with_list();
        machine.run_all();
        if is_acknowledged {
            machine.acknowledge_ends();
        }
        let resent = updates(&machine.rig.advance(10_000)).len();
        assert_eq!(resent, if is_acknowledged { 0 } else { 3 * LIST.len() });
    }
}

#[test]
fn list_that_has_ended_waits_50_ms_for_half_of_all_lists() {
    for (others, delay_ms) in [(1, 0), (2, 50)] {
        let mut machine = Machine::new();
        for id in &LIST[1..=others] {
            machine.launch(in_list(id, id), INDEX);
            machine.process = None;
        }
        machine.launch(in_list("a", "a"), INDEX);
        machine.run(0, 0);
        for _ in 0..delay_ms {
            assert_eq!(machine.states_of("a"), []);
            machine.wait(1);
        }
        assert_eq!(machine.states_of("a").last(), Some(&TaskFinished));
    }
}

#[test]
fn result_is_synced_and_sent_although_the_next_task_is_long() {
    let mut machine = Machine::with_list();
    machine.run(0, 0);
    machine.wait(249);
    assert_eq!(machine.states_of("a"), []);
    machine.wait(1);
    assert_eq!(machine.states_of("a").last(), Some(&TaskFinished));

    machine.sent.clear();
    machine.lose_power(0);
    assert_eq!(machine.states_of("a").last(), Some(&TaskFinished));
}

#[test]
fn rest_is_returned_after_250_ms_while_the_task_keeps_running() {
    let mut machine = Machine::with_list();
    machine.run(249, 0);
    machine.proceed(0);
    assert!(machine.returned().is_empty());
    machine.wait(1);
    assert_eq!(machine.returned(), ["c", "d"]);

    machine.run_all();
    assert_eq!(machine.starts, ["a", "b"]);
    assert_eq!(machine.states_of("b").last(), Some(&TaskFinished));
}

#[test]
fn pause_of_the_agent_counts_towards_the_250_ms() {
    let mut machine = Machine::with_list();
    machine.rig.agent.set_paused(DurationMs(250));
    machine.run_all();
    assert_eq!(machine.starts, ["a"]);
    assert_eq!(machine.returned(), ["b", "c", "d"]);
}

#[test]
fn failure_returns_the_rest() {
    let mut machine = Machine::with_list();
    machine.run(1, 0);
    machine.run(1, FAILURE);
    assert_eq!(machine.starts, ["a", "b"]);
    assert_eq!(machine.states_of("b").last(), Some(&TaskFailed));
    assert_eq!(machine.returned(), ["c", "d"]);
}

#[test]
fn drain_returns_the_rest() {
    let mut machine = Machine::with_list();
    machine.proceed(0);
    machine.order(Order::Drain(drain(None, false)));
    machine.run_all();
    assert_eq!(machine.starts, ["a"]);
    assert_eq!(machine.returned(), ["b", "c", "d"]);
}

#[test]
fn any_order_about_a_waiting_task_returns_only_that_task() {
    let orders: [fn(&mut Machine); 3] = [
        |machine| machine.kill("c"),
        |machine| machine.reconcile("c", INDEX),
        |machine| machine.launch(in_list("c", "a"), INDEX),
    ];
    for order in orders {
        let mut machine = Machine::with_list();
        order(&mut machine);
        assert_eq!(machine.returned(), ["c"]);
        machine.run_all();
        assert_eq!(machine.starts, ["a", "b", "d"]);
        assert_eq!(machine.returned(), ["c"]);
    }
}

#[test]
fn kill_before_the_report_returns_a_task_once() {
    let mut machine = Machine::new();
    for id in ["x", "y"] {
        machine.launch(in_list(id, id), INDEX);
        machine.process = None;
    }
    for id in LIST {
        machine.launch(in_list(id, "a"), INDEX);
    }
    machine.run(1, FAILURE);
    machine.kill("c");
    machine.wait(50);
    assert_eq!(machine.returned(), ["c", "b", "d"]);
}

#[test]
fn task_that_arrives_after_the_end_of_its_list_is_returned() {
    let mut machine = Machine::with_list();
    machine.run_all();
    machine.launch(in_list("late", "a"), INDEX + 1);
    assert_eq!(machine.starts, LIST);
    assert_eq!(machine.returned(), ["late"]);
}

#[test]
fn returned_task_starts_once_in_a_later_launch() {
    for relaunch in [task("b"), in_list("b", "b")] {
        let mut machine = Machine::with_list();
        machine.run(1, FAILURE);
        machine.sent.clear();
        for _ in 0..2 {
            machine.launch(relaunch.clone(), INDEX + 1);
            machine.run_all();
            machine.acknowledge_ends();
        }
        assert_eq!(machine.starts, ["a", "b"]);
        assert!(machine.returned().is_empty());
        assert_eq!(machine.states_of("b").last(), Some(&TaskFinished));
    }
}

#[test]
fn earlier_return_does_not_answer_for_a_launch_that_was_lost() {
    let mut machine = Machine::with_list();
    machine.run(1, FAILURE);
    machine.sent.clear();
    machine.reconcile("b", INDEX + 1);
    assert_eq!(machine.states_of("b"), [TaskDropped]);
    assert!(machine.returned().is_empty());
}

#[test]
fn next_task_waits_until_the_results_are_stored() {
    let mut first = in_list("a", "a");
    let transfers = Transfers {
        results: vec!["out".to_owned()],
        ..Transfers::default()
    };
    let environment = &mut first.command.as_mut().unwrap().environment;
    environment.get_or_insert_default().variables = vec![transfers.encode()];
    let mut machine = Machine::new();
    machine.launch(first, INDEX);
    machine.launch(in_list("b", "a"), INDEX);
    let (container, _) = machine.process.clone().unwrap();
    machine.run_all();
    assert_eq!(machine.starts, ["a"]);

    let missing = Vec::new();
    let outcome = SaveOutcome::Stored { missing };
    machine.act(|rig| rig.step(Input::Saved { container, outcome }));
    assert_eq!(machine.starts, ["a", "b"]);
}

#[test]
fn label_means_nothing_for_another_framework() {
    let mut rig = AgentRig::attached();
    for id in LIST {
        assert_eq!(launches(&rig.launch(in_list(id, "a"))).len(), 1);
    }
}

/// The launches, a start and an exit for each task with a wait after each, and the
/// acknowledgements.
const STEPS: usize = 5 * LIST.len() + 1;

/// Returns a machine after these steps of `LIST`.
fn after_steps(steps: usize, wait_ms: i64) -> Machine {
    let mut machine = Machine::new();
    for step in 0..steps {
        match LIST.get(step) {
            Some(id) => machine.launch(in_list(id, "a"), INDEX),
            None if step + 1 == STEPS => machine.acknowledge_ends(),
            None if step % 2 == 0 => machine.proceed(0),
            None => machine.wait(wait_ms),
        }
    }
    machine
}

/// Lets a leader resend every launch, and checks that each task has a true outcome.
fn check_outcomes(mut machine: Machine, has_lost_power: bool, case: &str) {
    for id in LIST {
        machine.launch(in_list(id, "a"), INDEX);
    }
    machine.run_all();
    machine.wait(list::SPAN.0 + 50);
    for id in LIST {
        let starts = machine.starts.iter().filter(|it| *it == id).count();
        let mut ends = machine.statuses_of(id);
        ends.retain(|it| is_terminal(it.state()));
        let first = ends.first();
        let first = first.unwrap_or_else(|| panic!("{case}: {id} is not reported"));
        let is_true = match first.state() {
            TaskFinished => starts == 1 && ends.iter().all(|it| it.state() == TaskFinished),
            TaskDropped => starts == 0 && list::is_return(first),
            TaskGone => starts <= 1 && has_lost_power,
            _ => false,
        };
        assert!(is_true, "{case}: {id} has {starts} starts and {ends:?}");
    }
}

/// These waits let the list finish, and let its 250 ms pass before and during a task.
const WAITS_MS: [i64; 3] = [1, 60, 90];

#[test]
fn restart_after_any_step_neither_repeats_nor_loses_a_task() {
    for wait_ms in WAITS_MS {
        for steps in 0..=STEPS {
            let mut machine = after_steps(steps, wait_ms);
            machine.restart();
            check_outcomes(machine, false, &format!("{steps} steps of {wait_ms} ms"));
        }
    }
}

#[test]
fn power_loss_after_any_step_repeats_no_task_and_reports_all() {
    for wait_ms in WAITS_MS {
        for steps in 0..=STEPS {
            for image in 0..after_steps(steps, wait_ms).images.len() {
                let mut machine = after_steps(steps, wait_ms);
                machine.lose_power(image);
                let case = format!("{steps} steps of {wait_ms} ms, {image} unsynced writes");
                check_outcomes(machine, true, &case);
            }
        }
    }
}

#[test]
fn task_whose_start_a_power_loss_has_erased_is_gone_after_further_restarts() {
    let mut machine = Machine::with_list();
    machine.run(1, 0);
    machine.lose_power(0);
    machine.restart();
    machine.reconcile("b", INDEX);
    assert_eq!(machine.starts, ["a", "b"]);
    assert_eq!(machine.states_of("b"), [TaskGone]);
}

#[test]
fn full_history_keeps_the_tasks_that_wait() {
    let mut small = config();
    small.max_finished_launches = 1;
    let mut rig = AgentRig::with(small);
    rig.attach();
    let mut machine = Machine {
        rig,
        ..Machine::new()
    };
    for id in LIST {
        machine.launch(in_list(id, "a"), INDEX);
    }
    machine.run(1, FAILURE);
    assert_eq!(machine.returned(), ["b", "c", "d"]);
}

#[test]
fn task_that_has_run_while_the_agent_was_down_has_all_its_statuses() {
    let mut machine = Machine::with_list();
    machine.process = None;
    machine.restart();
    let expected = [TaskStarting, TaskRunning, TaskFinished];
    assert_eq!(machine.states_of("a"), expected);
}
