//! Tests for the sidecars of jobs, which restart when they fail.

use caprock_agent_core::{Effects, Input, Signal};
use caprock_core_testing::agent::*;
use caprock_model::job_task::{JobTask, StartOrder};
use caprock_model::{ContainerId, DurationMs, job_runner};
use caprock_proto::caprock::session::{Kill, LaunchGroup, order::Order};
use caprock_proto::mesos::v1::{
    HealthCheck, TaskGroupInfo, TaskInfo, TaskState, TaskStatus, executor_info,
};

const MINUTE: i64 = 60_000;
const CRASH: i32 = 1 << 8;

/// An agent with the task `main`, which has a time limit of an hour, and its sidecar `side`.
struct Pod {
    rig: AgentRig,
    side: ContainerId,
    /// The statuses so far.
    seen: Vec<TaskStatus>,
}

impl Pod {
    /// Launches the pod, and starts the sidecar's process. Returns the effects of that start.
    fn launch(side: TaskInfo) -> (Self, Effects) {
        let (mut rig, mut runner, mut main) = (AgentRig::attached(), framework(), task("main"));
        (runner.id, runner.name) = (Some(job_runner::id(1).into()), job_runner::NAME.to_owned());
        main.max_completion_time = Some(DurationMs(60 * MINUTE).to_proto());
        let mut executor = executor_info("pod", executor_info::Type::Default);
        executor.labels = Some(StartOrder(vec!["side".into(), "main".into()]).encode(None));
        let launch_index = rig.next_index();
        let effects = rig.order(Order::LaunchGroup(LaunchGroup {
            framework: Some(runner),
            executor: Some(executor),
            group: Some(TaskGroupInfo {
                tasks: vec![side, main],
            }),
            launch_index,
            new_executor: true,
            confinement: None,
        }));
        let (side, seen) = (launched(&effects, "side"), Vec::new());
        let mut pod = Self { rig, side, seen };
        pod.note(effects);
        let effects = pod.start_side();
        (pod, effects)
    }

    /// Returns a pod whose tasks both run, and the container of the main one.
    fn running() -> (Self, ContainerId) {
        let (mut pod, effects) = Self::launch(task("side"));
        let main = pod.start_main(&effects);
        (pod, main)
    }

    fn note(&mut self, effects: Effects) -> Effects {
        self.seen.extend(self.rig.acknowledge_all(&effects));
        effects
    }

    /// Lets minutes pass, in which the leader stays in contact.
    fn wait(&mut self, minutes: i64) {
        for _ in 0..minutes * 6 {
            assert_eq!(signals(&self.rig.advance(MINUTE / 6)), []);
            self.rig.ping(true);
        }
    }

    fn start_side(&mut self) -> Effects {
        let effects = self.rig.started(&self.side);
        self.note(effects)
    }

    fn start_main(&mut self, effects: &Effects) -> ContainerId {
        let main = launched(effects, "main");
        let effects = self.rig.started(&main);
        self.note(effects);
        main
    }

    fn exit(&mut self, container: &ContainerId, wait_status: i32) -> Effects {
        let effects = self.rig.exited(container, wait_status);
        self.note(effects)
    }

    /// Ends the sidecar's process, and checks that only a new one is launched.
    fn fail(&mut self, wait_status: i32) {
        let effects = self.exit(&self.side.clone(), wait_status);
        assert_eq!(signals(&effects), []);
        self.side = launched(&effects, "side");
        assert_eq!(self.health(), Some(false));
    }

    fn check(&mut self, healthy: bool) -> Effects {
        let status = TaskStatus {
            healthy: Some(healthy),
            ..TaskStatus::default()
        };
        let effects = self.rig.step(Input::CheckResult {
            container: self.side.clone(),
            status,
        });
        self.note(effects)
    }

    fn last(&self, task: &str) -> &TaskStatus {
        let mut seen = self.seen.iter();
        seen.rfind(|it| it.task_id.value == task).unwrap()
    }

    fn health(&self) -> Option<bool> {
        assert_eq!(self.last("side").state(), TaskState::TaskRunning);
        self.last("side").healthy
    }
}

fn launched(effects: &Effects, task: &str) -> ContainerId {
    let mut specs = launches(effects);
    let tasks = Vec::from_iter(specs.iter().map(|spec| spec.task_id.as_deref()));
    assert_eq!(tasks, [Some(task)]);
    specs.remove(0).container
}

#[test]
fn sidecar_restarts_until_it_has_failed_three_times_within_ten_minutes() {
    let (mut pod, main) = Pod::running();
    for (pause, wait_status) in [(0, CRASH), (6, 0), (6, 9), (6, CRASH)] {
        pod.wait(pause);
        pod.fail(wait_status);
        pod.start_side();
        assert_eq!(pod.health(), None);
    }
    pod.rig.restart(alive);
    pod.rig.attach();
    let effects = pod.exit(&pod.side.clone(), CRASH);
    assert!(launches(&effects).is_empty());
    assert_eq!(signals(&effects), [(main.clone(), Signal::Terminate)]);
    pod.exit(&main, 15);
    let end = pod.last("main");
    assert_eq!(end.state(), TaskState::TaskFailed);
    assert!(
        end.message().contains("status 1; it has failed 3 times"),
        "{end:?}"
    );
}

#[test]
fn pause_before_a_restart_grows() {
    let (mut pod, _) = Pod::running();
    for seconds in [1, 10] {
        let spec = launches(&pod.exit(&pod.side.clone(), CRASH)).remove(0);
        assert_eq!(spec.pause, Some(DurationMs::from_secs(seconds)));
        pod.side = spec.container;
        pod.start_side();
    }
}

#[test]
fn unhealthy_sidecar_restarts_and_has_to_pass_its_check_again() {
    let mut side = task("side");
    side.health_check = Some(HealthCheck {
        consecutive_failures: Some(1),
        ..HealthCheck::default()
    });
    let (mut pod, _) = Pod::launch(side);
    let effects = pod.check(false);
    assert_eq!(signals(&effects), [(pod.side.clone(), Signal::Terminate)]);
    pod.fail(15);
    assert!(launches(&pod.start_side()).is_empty());
    assert_eq!(pod.health(), Some(false));
    launched(&pod.check(true), "main");
    assert_eq!(pod.health(), Some(true));
}

#[test]
fn init_step_is_not_restarted() {
    let facts = JobTask {
        is_init: true,
        ..JobTask::default()
    };
    let mut side = task("side");
    side.labels = Some(facts.encode_sidecar());
    let (mut pod, _) = Pod::launch(side);
    assert!(launches(&pod.exit(&pod.side.clone(), CRASH)).is_empty());
    assert_eq!(pod.last("main").state(), TaskState::TaskFailed);
}

#[test]
fn sidecar_of_a_stopping_task_is_not_restarted() {
    let (mut pod, main) = Pod::running();
    let effects = pod.rig.order(Order::Kill(Kill {
        framework_id: job_runner::id(1),
        task_id: "main".to_owned(),
        ..Kill::default()
    }));
    pod.note(effects);
    assert!(launches(&pod.exit(&pod.side.clone(), CRASH)).is_empty());
    pod.exit(&main, 15);
    assert_eq!(pod.last("main").state(), TaskState::TaskKilled);
}

#[test]
fn end_of_the_main_task_cancels_a_restart() {
    let (mut pod, main) = Pod::running();
    pod.fail(CRASH);
    let effects = pod.exit(&main, 0);
    assert_eq!(signals(&effects), [(pod.side.clone(), Signal::Kill)]);
    assert!(launches(&pod.exit(&pod.side.clone(), 9)).is_empty());
    assert_eq!(pod.last("main").state(), TaskState::TaskFinished);
    assert!(pod.rig.agent.view().frameworks.is_empty());
}

#[test]
fn restart_that_the_agent_has_interrupted_is_repeated_and_is_no_failure() {
    let (mut pod, main) = Pod::running();
    pod.fail(CRASH);
    for _ in 0..3 {
        let effects = pod.rig.restart(|it| {
            if it.container == main {
                alive(it)
            } else {
                dead(it)
            }
        });
        launched(&effects, "side");
    }
}

#[test]
fn reboot_restarts_no_sidecar() {
    let (mut pod, _) = Pod::running();
    let probes = pod.rig.stored().iter().map(dead).collect();
    assert!(launches(&pod.rig.restart_with(probes, true)).is_empty());
}

#[test]
fn restart_does_not_extend_the_time_limit() {
    let (mut pod, effects) = Pod::launch(task("side"));
    pod.wait(5);
    let main = pod.start_main(&effects);
    pod.fail(CRASH);
    pod.start_side();
    assert_eq!(signals(&pod.rig.advance(55 * MINUTE - 1)), []);
    assert_eq!(signals(&pod.rig.advance(1)), [(main, Signal::Terminate)]);
}
