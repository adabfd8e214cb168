//! Tests for tasks with results, whose terminal status waits until those are stored.

use caprock_agent_core::job_check::Style;
use caprock_agent_core::{Effect, Effects, Input, SaveOutcome, SaveSpec, Signal};
use caprock_core_testing::agent::*;
use caprock_model::exit::ExitReport;
use caprock_model::job_task::{Saving, StartOrder, Transfers};
use caprock_model::{ContainerId, DurationMs, job_runner};
use caprock_proto::caprock::session::{Kill, LaunchGroup, Reconcile, TaskReference, order::Order};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{
    FrameworkInfo, TaskGroupInfo, TaskInfo, TaskState, TaskStatus, executor_info,
};

use crate::drain::drain;

const FULL: &str = "the store is full";

fn runner() -> FrameworkInfo {
    FrameworkInfo {
        id: Some(job_runner::id(1).into()),
        name: job_runner::NAME.to_owned(),
        ..framework()
    }
}

/// Returns the task `t`, which has the result `out` and a time limit of a minute.
fn with_results() -> TaskInfo {
    with_transfers(&Transfers {
        results: vec!["out".to_owned()],
        ..Transfers::default()
    })
}

fn with_transfers(transfers: &Transfers) -> TaskInfo {
    let mut task = task("t");
    task.max_completion_time = Some(DurationMs(60_000).to_proto());
    let environment = &mut task.command.as_mut().unwrap().environment;
    environment.get_or_insert_default().variables = vec![transfers.encode()];
    task
}

fn saves(effects: &Effects) -> Vec<SaveSpec> {
    let specs = effects.iter().filter_map(|effect| match effect {
        Effect::SaveResults(spec) => Some(SaveSpec::clone(spec)),
        _ => None,
    });
    specs.collect()
}

fn collects(effects: &Effects, container: &ContainerId) -> bool {
    let mut effects = effects.iter();
    effects.any(|it| matches!(it, Effect::CollectSandbox(found) if found == container))
}

fn stored(missing: &[&str]) -> SaveOutcome {
    let missing = missing.iter().map(ToString::to_string).collect();
    SaveOutcome::Stored { missing }
}

/// An agent with one task that has results.
struct Job {
    rig: AgentRig,
    container: ContainerId,
}

impl Job {
    fn running() -> Self {
        Self::of(with_results())
    }

    fn of(task: TaskInfo) -> Self {
        let mut rig = AgentRig::attached();
        let spec = launches(&rig.launch_of(runner(), task, true)).remove(0);
        assert_eq!(spec.transfers.unwrap().results, ["out"]);
        assert!(spec.command.environment.unwrap().variables.is_empty());
        let container = spec.container;
        let effects = rig.started(&container);
        rig.acknowledge_all(&effects);
        Self { rig, container }
    }

    fn exited(wait_status: i32) -> Self {
        let mut job = Self::running();
        job.exit(wait_status);
        job
    }

    fn exit(&mut self, wait_status: i32) {
        let effects = self.rig.exited(&self.container, wait_status);
        assert_eq!(saves(&effects)[0].paths, ["out"]);
        assert_eq!(saves(&effects)[0].has_succeeded, wait_status == 0);
        assert!(statuses(&effects).is_empty() && !collects(&effects, &self.container));
    }

    fn kill(&mut self) -> Effects {
        self.rig.order(Order::Kill(Kill {
            framework_id: job_runner::id(1),
            task_id: "t".to_owned(),
            kill_policy: None,
            request_index: None,
        }))
    }

    /// Lets the shell report this every five seconds, and returns the statuses.
    fn wait(&mut self, seconds: i64, obstacle: Option<&str>) -> Vec<TaskStatus> {
        let mut seen = Vec::new();
        for _ in 0..seconds / 5 {
            let effects = self.rig.step(Input::SavingDelayed {
                container: self.container.clone(),
                obstacle: obstacle.map(str::to_owned),
            });
            seen.extend(self.rig.acknowledge_all(&effects));
            assert_eq!(signals(&self.rig.advance(5_000)), []);
            self.rig.ping(true);
        }
        seen
    }

    fn save(&mut self, outcome: SaveOutcome) -> TaskStatus {
        let container = self.container.clone();
        let effects = self.rig.step(Input::Saved { container, outcome });
        assert!(collects(&effects, &self.container));
        let mut seen = self.rig.acknowledge_all(&effects);
        assert_eq!(seen.len(), 1, "{seen:?}");
        seen.remove(0)
    }
}

#[test]
fn task_succeeds_only_with_all_results_stored() {
    let status = Job::exited(0).save(stored(&[]));
    assert_eq!(status.state(), TaskState::TaskFinished);
    assert_eq!(ExitReport::read(&status).code, Some(0));
    let refused = SaveOutcome::Failed("superseded".to_owned());
    for (outcome, words) in [(stored(&["out"]), "'out'"), (refused, "superseded")] {
        let status = Job::exited(0).save(outcome);
        assert_eq!(status.state(), TaskState::TaskFailed);
        assert!(status.message().contains(words), "{status:?}");
    }
    let status = Job::exited(3 << 8).save(stored(&["out"]));
    assert_eq!(status.message(), "Command exited with status 3");
}

#[test]
fn task_with_optional_results_succeeds_without_them() {
    let transfers = Transfers {
        results: vec!["out".to_owned()],
        are_results_optional: true,
        ..Transfers::default()
    };
    let mut job = Job::of(with_transfers(&transfers));
    job.exit(0);
    assert_eq!(job.save(stored(&["out"])).state(), TaskState::TaskFinished);
}

#[test]
fn full_store_is_reported_once_and_outlasts_the_time_limit() {
    let mut job = Job::exited(0);
    let seen = job.wait(600, Some(FULL));
    assert_eq!(states(&seen), [TaskState::TaskRunning]);
    assert_eq!(
        Saving::parse(seen[0].message()).unwrap().obstacle,
        Some(FULL)
    );
    let seen = job.wait(10, None);
    assert_eq!(Saving::parse(seen[0].message()).unwrap().obstacle, None);
    assert_eq!(job.save(stored(&[])).state(), TaskState::TaskFinished);
}

#[test]
fn kill_ends_a_wait_but_not_an_upload() {
    let mut job = Job::exited(0);
    assert_eq!(signals(&job.kill()), []);
    assert_eq!(states(&job.wait(600, None)), [TaskState::TaskRunning]);
    assert_eq!(job.save(stored(&[])).state(), TaskState::TaskFinished);

    let mut job = Job::exited(0);
    job.wait(60, Some(FULL));
    job.kill();
    let seen = job.wait(5, Some(FULL));
    assert_eq!(states(&seen), [TaskState::TaskKilled]);
    assert!(seen[0].message().contains(FULL));
}

#[test]
fn kill_ends_a_saving_that_keeps_beginning_again() {
    let mut job = Job::exited(0);
    job.kill();
    let mut round = || states(&[job.wait(25, Some(FULL)), job.wait(5, None)].concat());
    let rounds = (0..200).position(|_| round().contains(&TaskState::TaskKilled));
    assert_eq!(rounds, Some(120));
}

#[test]
fn drain_saves_results_and_waits_only_so_long_for_a_full_store() {
    for is_running in [true, false] {
        let mut job = Job::running();
        if !is_running {
            job.exit(0);
        }
        job.rig.order(Order::Drain(drain(None, false)));
        if is_running {
            job.exit(15);
        }
        assert_eq!(states(&job.wait(30, Some(FULL))), [TaskState::TaskRunning]);
        let seen = job.wait(5, Some(FULL));
        assert_eq!(states(&seen), [TaskState::TaskKilled]);
        assert_eq!(seen[0].reason(), Reason::AgentDraining);
    }
}

#[test]
fn stopped_task_keeps_its_results_while_there_is_no_leader() {
    let mut job = Job::running();
    job.kill();
    job.exit(15);
    job.rig.step(Input::LinkDown(LINK));
    assert_eq!(job.wait(600, Some("no master accepts them")), []);
    job.rig.attach();
    assert_eq!(states(&job.wait(5, Some(FULL))), [TaskState::TaskRunning]);
    assert_eq!(job.save(stored(&[])).state(), TaskState::TaskKilled);
}

#[test]
fn saving_resumes_after_a_restart_or_a_reboot_with_the_same_outcome() {
    for rebooted in [false, true] {
        let mut job = Job::exited(0);
        let effects = job.rig.restart_with(Vec::new(), rebooted);
        assert_eq!(saves(&effects)[0].container, job.container);
        assert!(!collects(&effects, &job.container));
        assert_eq!(statuses(&job.rig.attach()), []);
        assert_eq!(job.save(stored(&[])).state(), TaskState::TaskFinished);
    }
}

#[test]
fn task_that_a_reboot_has_ended_saves_its_results() {
    let mut job = Job::running();
    assert_eq!(saves(&job.rig.restart_with(Vec::new(), true)).len(), 1);
    assert_eq!(statuses(&job.rig.attach()), []);
    assert_eq!(job.save(stored(&["out"])).reason(), Reason::AgentRestarted);
}

#[test]
fn retiring_agent_saves_results_before_it_exits() {
    let exits = |effects: Effects| effects.iter().any(|it| matches!(it, Effect::Exit { .. }));
    let Job { mut rig, container } = Job::running();
    rig.step(Input::Retire);
    assert!(!exits(rig.exited(&container, 15)));
    let outcome = stored(&[]);
    assert!(exits(rig.step(Input::Saved { container, outcome })));
}

#[test]
fn launch_that_meets_an_interrupted_retirement_is_asked_for_again() {
    for is_launched in [false, true] {
        let Job { mut rig, container } = Job::exited(0);
        rig.step(Input::Retire);
        assert_eq!(saves(&rig.restart(dead)).len(), 1);
        rig.attach();
        if is_launched {
            assert!(launches(&rig.launch_of(runner(), task("next"), true)).is_empty());
        }
        let outcome = stored(&[]);
        let effects = rig.step(Input::Saved { container, outcome });
        assert_eq!(attach_requests(&effects), usize::from(is_launched));
        rig.answer_attach(LINK);
        let effects = rig.launch_of(runner(), task("next"), true);
        assert_eq!(launches(&effects).len(), 1);
    }
}

#[test]
fn task_that_ends_after_an_interrupted_retirement_is_reported() {
    let Job { mut rig, container } = Job::exited(0);
    rig.step(Input::Retire);
    rig.restart(dead);
    rig.attach();
    let question = || {
        let tasks = vec![TaskReference {
            framework_id: job_runner::id(1),
            task_id: "t".to_owned(),
            partition_aware: true,
            launch_index: 0,
        }];
        Order::Reconcile(Reconcile { tasks })
    };
    assert_eq!(statuses(&rig.order(question())), []);
    let outcome = stored(&[]);
    let effects = rig.step(Input::Saved { container, outcome });
    assert_eq!(attach_requests(&effects), 1);
    rig.answer_attach(LINK);
    let answer = statuses(&rig.order(question()));
    assert_eq!(states(&answer), [TaskState::TaskFinished]);
}

#[test]
fn transfers_do_not_hide_the_output_of_a_check_like_a_secret() {
    let (mut rig, mut task) = (AgentRig::attached(), with_results());
    task.health_check = Some(Default::default());
    let spec = launches(&rig.launch_of(runner(), task, true)).remove(0);
    let effects = rig.started(&spec.container);
    let style = effects.iter().find_map(|effect| match effect {
        Effect::StartChecks { style, .. } => Some(style),
        _ => None,
    });
    assert!(matches!(style, Some(Style::Job { shows_output: true })));
}

#[test]
fn framework_cannot_ask_for_transfers() {
    let mut rig = AgentRig::attached();
    let spec = launches(&rig.launch(with_results())).remove(0);
    assert_eq!(spec.transfers, None);
    rig.started(&spec.container);
    assert_eq!(saves(&rig.exited(&spec.container, 0)), []);
}

#[test]
fn sidecar_stops_while_the_main_task_saves_and_the_pod_waits_for_both() {
    let mut rig = AgentRig::attached();
    let mut executor = executor_info("pod", executor_info::Type::Default);
    executor.labels = Some(StartOrder(vec!["side".into(), "t".into()]).encode(None));
    let launch_index = rig.next_index();
    let effects = rig.order(Order::LaunchGroup(LaunchGroup {
        framework: Some(runner()),
        executor: Some(executor),
        group: Some(TaskGroupInfo {
            tasks: vec![task("side"), with_results()],
        }),
        launch_index,
        new_executor: true,
        confinement: None,
    }));
    rig.acknowledge_all(&effects);
    let side = launches(&effects).remove(0);
    let effects = rig.started(&side.container);
    rig.acknowledge_all(&effects);
    let main = launches(&effects).remove(0).container;
    let effects = rig.started(&main);
    rig.acknowledge_all(&effects);

    let effects = rig.exited(&main, 0);
    assert_eq!(saves(&effects)[0].parent, side.parent);
    let stop = (side.container.clone(), Signal::Terminate);
    assert_eq!(signals(&effects), [stop]);
    let (effects, pod) = (rig.exited(&side.container, 15), side.parent.unwrap());
    assert!(launches(&effects).is_empty() && !collects(&effects, &pod));
    rig.acknowledge_all(&effects);
    let (container, outcome) = (main, stored(&[]));
    let effects = rig.step(Input::Saved { container, outcome });
    assert!(collects(&effects, &pod));
    assert_eq!(states(&statuses(&effects)), [TaskState::TaskFinished]);
}
