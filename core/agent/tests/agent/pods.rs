//! Tests for task groups under the default executor.

use caprock_model::{ContainerId, DurationMs};
use caprock_proto::caprock::session::{ShutdownExecutor, from_agent, order::Order};
use caprock_proto::mesos::v1::{TaskState, executor_info};

use caprock_agent_core::{Effect, Effects, Input, Signal};
use caprock_core_testing::agent::*;

const TIME_LIMIT_MS: i64 = 10_000;

fn default_executor() -> caprock_proto::mesos::v1::ExecutorInfo {
    executor_info("pod", executor_info::Type::Default)
}

fn containers(effects: &Effects) -> Vec<ContainerId> {
    launches(effects)
        .iter()
        .map(|spec| spec.container.clone())
        .collect()
}

#[test]
fn group_runs_in_containers_nested_under_the_executor() {
    let mut rig = AgentRig::attached();
    let effects = rig.launch_group(default_executor(), vec![task("a"), task("b")]);
    let specs = launches(&effects);
    assert_eq!(specs.len(), 2);
    assert!(specs[0].parent.is_some() && specs[0].parent == specs[1].parent);
    assert!(!specs[0].is_command_task);
    let seen = rig.acknowledge_all(&effects);
    assert_eq!(
        states(&seen),
        [TaskState::TaskStarting, TaskState::TaskStarting]
    );
    assert!(
        seen.iter()
            .all(|status| status.executor_id.as_ref().unwrap().value == "pod")
    );
    for spec in &specs {
        let effects = rig.started(&spec.container);
        let seen = rig.acknowledge_all(&effects);
        assert_eq!(states(&seen), [TaskState::TaskRunning]);
        let id = seen[0]
            .container_status
            .as_ref()
            .unwrap()
            .container_id
            .clone()
            .unwrap();
        assert_eq!(id.value, spec.container.as_str());
        assert_eq!(
            id.parent.unwrap().value,
            spec.parent.as_ref().unwrap().as_str()
        );
    }
    let effects = rig.exited(&specs[0].container, 0);
    rig.acknowledge_all(&effects);
    assert!(signals(&effects).is_empty(), "the other task keeps running");
    let effects = rig.exited(&specs[1].container, 0);
    let exited = to_masters(&effects)
        .into_iter()
        .find_map(|(_, message)| match message {
            from_agent::Message::ExecutorExited(exited) => Some(exited.wait_status),
            _ => None,
        });
    assert_eq!(exited, Some(0));
    rig.acknowledge_all(&effects);
    assert!(rig.agent.view().frameworks.is_empty());
}

#[test]
fn each_container_of_a_group_is_released_when_it_exits() {
    let mut rig = AgentRig::attached();
    let effects = rig.launch_group(default_executor(), vec![task("a"), task("b")]);
    let (tasks, pod) = (containers(&effects), launches(&effects)[0].parent.clone());
    let released = |effects: Effects| -> Vec<ContainerId> {
        let container = |effect: &Effect| match effect {
            Effect::CollectSandbox(container) => Some(container.clone()),
            _ => None,
        };
        effects.iter().filter_map(container).collect()
    };
    tasks.iter().for_each(|it| drop(rig.started(it)));
    assert_eq!(released(rig.exited(&tasks[0], 0)), tasks[..1]);
    let last = released(rig.exited(&tasks[1], 0));
    assert_eq!(last, [tasks[1].clone(), pod.unwrap()]);
}

#[test]
fn a_failure_kills_the_group_and_no_other() {
    let mut rig = AgentRig::attached();
    let first = rig.launch_group(default_executor(), vec![task("a"), task("b")]);
    let second = rig.launch_group(default_executor(), vec![task("c")]);
    let (pair, single) = (containers(&first), containers(&second));
    assert_eq!(launches(&first)[0].parent, launches(&second)[0].parent);
    rig.acknowledge_all(&first);
    rig.acknowledge_all(&second);
    for container in pair.iter().chain(&single) {
        let effects = rig.started(container);
        rig.acknowledge_all(&effects);
    }
    let effects = rig.exited(&pair[0], 3 << 8);
    assert_eq!(signals(&effects), [(pair[1].clone(), Signal::Terminate)]);
    let effects = rig.exited(&pair[1], 15);
    assert_eq!(states(&statuses(&effects)), [TaskState::TaskKilled]);
    assert_eq!(
        rig.agent.view().frameworks[0].executors[0]
            .launched_tasks
            .len(),
        1
    );
}

#[test]
fn kill_before_the_start_waits_for_the_process_to_exit() {
    let mut rig = AgentRig::attached();
    let effects = rig.launch_group(default_executor(), vec![task("a")]);
    let container = containers(&effects).remove(0);
    rig.acknowledge_all(&effects);
    let effects = rig.kill("a", None);
    assert_eq!(signals(&effects), [(container.clone(), Signal::Kill)]);
    assert!(statuses(&effects).is_empty());
    let message = "cancelled".to_string();
    let effects = rig.step(Input::ContainerFailed { container, message });
    assert_eq!(states(&statuses(&effects)), [TaskState::TaskKilled]);
}

#[test]
fn pods_survive_a_restart() {
    let mut rig = AgentRig::attached();
    let effects = rig.launch_group(default_executor(), vec![task("a"), task("b")]);
    let pair = containers(&effects);
    rig.acknowledge_all(&effects);
    for container in &pair {
        let effects = rig.started(container);
        rig.acknowledge_all(&effects);
    }
    assert_eq!(rig.stored().len(), 2);
    rig.restart(alive);
    rig.step(Input::LinkUp(LINK));
    rig.master(LINK, 1, standing(true));
    let attach = rig.full_report(LINK);
    assert_eq!((attach.tasks.len(), attach.executors.len()), (2, 1));
    rig.answer_attach(LINK);
    let effects = rig.exited(&pair[0], 0);
    assert_eq!(states(&statuses(&effects)), [TaskState::TaskFinished]);
}

/// Launches the init task `setup`, the sidecar `proxy` and the task `main`, which start in order.
fn launch_in_order(rig: &mut AgentRig) -> Effects {
    launch_with_init(rig, true)
}

fn launch_with_init(rig: &mut AgentRig, is_init: bool) -> Effects {
    use caprock_proto::mesos::v1::{Label, Labels};

    let labels = |key: &str, value: &str| {
        let (key, value) = (key.to_owned(), Some(value.to_owned()));
        let labels = vec![Label { key, value }];
        Some(Labels { labels })
    };
    let (mut executor, mut setup) = (default_executor(), task("setup"));
    executor.labels = labels("caprock_start_order", "setup,proxy,main");
    setup.labels = labels("caprock_init", "true").filter(|_| is_init);
    let mut main = task("main");
    main.max_completion_time = Some(DurationMs(TIME_LIMIT_MS).to_proto());
    rig.launch_group(executor, vec![setup, task("proxy"), main])
}

/// Checks that only this task is launched, and returns its container.
fn launched(effects: &Effects, task: &str) -> ContainerId {
    let mut specs = launches(effects);
    let tasks: Vec<_> = specs.iter().map(|spec| spec.task_id.as_deref()).collect();
    assert_eq!(tasks, [Some(task)]);
    specs.remove(0).container
}

#[test]
fn ordered_tasks_start_one_by_one_across_a_restart_and_end_with_the_main_task() {
    let mut rig = AgentRig::attached();
    let setup = launched(&launch_in_order(&mut rig), "setup");
    assert!(launches(&rig.started(&setup)).is_empty());
    assert!(launches(&rig.restart(alive)).is_empty());
    let proxy = launched(&rig.exited(&setup, 0), "proxy");
    let main = launched(&rig.started(&proxy), "main");
    rig.started(&main);
    assert_eq!(signals(&rig.exited(&main, 0)), [(proxy, Signal::Terminate)]);
}

#[test]
fn every_way_of_stopping_goes_from_the_main_task_to_the_first_sidecar() {
    let ways: [fn(&mut AgentRig) -> Effects; 5] = [
        |rig| rig.kill("main", None),
        |rig| rig.kill("setup", None),
        |rig| rig.order(Order::Drain(crate::drain::drain(None, false))),
        |rig| rig.step(Input::Retire),
        |rig| {
            let (framework_id, executor_id) = (FRAMEWORK.into(), "pod".into());
            rig.order(Order::ShutdownExecutor(ShutdownExecutor {
                framework_id,
                executor_id,
            }))
        },
    ];
    for (way, stop) in ways.into_iter().enumerate() {
        let mut rig = AgentRig::attached();
        let mut effects = launch_with_init(&mut rig, false);
        let started = ["setup", "proxy", "main"].map(|task| {
            let container = launched(&effects, task);
            effects = rig.started(&container);
            container
        });
        effects = stop(&mut rig);
        for container in started.into_iter().rev() {
            assert_eq!(
                signals(&effects),
                [(container.clone(), Signal::Terminate)],
                "{way}"
            );
            effects = rig.exited(&container, 0);
        }
    }
}

#[test]
fn failed_sidecar_fails_the_main_task() {
    for has_started in [false, true] {
        let mut rig = AgentRig::attached();
        let mut failing = launched(&launch_in_order(&mut rig), "setup");
        rig.started(&failing);
        let effects = if has_started {
            failing = launched(&rig.exited(&failing, 0), "proxy");
            let effects = rig.started(&failing);
            let main = launched(&effects, "main");
            rig.acknowledge_all(&effects);
            let effects = rig.started(&main);
            rig.acknowledge_all(&effects);
            assert_eq!(
                signals(&rig.exited(&failing, 256)),
                [(main.clone(), Signal::Terminate)]
            );
            rig.exited(&main, 15)
        } else {
            rig.exited(&failing, 256)
        };
        let main = statuses(&effects)
            .into_iter()
            .find(|it| it.task_id.value == "main")
            .unwrap();
        assert_eq!(main.state(), TaskState::TaskFailed);
        assert!(main.message().contains("exited with status 1"), "{main:?}");
    }
}

#[test]
fn time_limit_runs_from_the_start_of_the_first_lasting_sidecar() {
    for has_started in [false, true] {
        let mut rig = AgentRig::attached();
        let setup = launched(&launch_in_order(&mut rig), "setup");
        rig.started(&setup);
        assert_eq!(signals(&rig.advance(TIME_LIMIT_MS)), []);
        let mut last = launched(&rig.exited(&setup, 0), "proxy");
        let main = launched(&rig.started(&last), "main");
        assert_eq!(signals(&rig.advance(TIME_LIMIT_MS - 1)), []);
        if has_started {
            rig.started(&main);
            last = main;
        }
        assert_eq!(signals(&rig.advance(1)), [(last, Signal::Kill)]);
    }
}

#[test]
fn kill_of_a_waiting_main_task_stops_its_sidecars() {
    let mut rig = AgentRig::attached();
    let setup = launched(&launch_in_order(&mut rig), "setup");
    rig.started(&setup);
    let effects = rig.kill("main", None);
    assert_eq!(states(&statuses(&effects)), [TaskState::TaskKilled; 2]);
    assert_eq!(signals(&effects), [(setup.clone(), Signal::Terminate)]);
    assert!(launches(&rig.exited(&setup, 0)).is_empty());
}

#[test]
fn every_task_of_a_group_is_lost_in_a_reboot() {
    let mut rig = AgentRig::attached();
    let effects = rig.launch_group(default_executor(), vec![task("a"), task("b")]);
    rig.acknowledge_all(&effects);
    for container in containers(&effects) {
        let effects = rig.started(&container);
        rig.acknowledge_all(&effects);
    }
    let probes = rig.stored().iter().map(dead).collect();
    rig.restart_with(probes, true);
    assert_eq!(states(&statuses(&rig.attach())), [TaskState::TaskLost; 2]);
}

#[test]
fn main_task_and_sidecar_are_both_lost_in_a_reboot() {
    let mut rig = AgentRig::attached();
    let setup = launched(&launch_in_order(&mut rig), "setup");
    rig.started(&setup);
    let proxy = launched(&rig.exited(&setup, 0), "proxy");
    let main = launched(&rig.started(&proxy), "main");
    rig.started(&main);
    let probes = rig.stored().iter().map(dead).collect();
    rig.restart_with(probes, true);
    let effects = rig.attach();
    let seen = states(&rig.acknowledge_all(&effects));
    let lost = seen.iter().filter(|it| **it == TaskState::TaskLost);
    assert_eq!(lost.count(), 2, "{seen:?}");
}

#[test]
fn sidecar_belongs_to_a_batch_job_unless_its_main_task_is_an_instance() {
    use caprock_proto::caprock::session::LaunchGroup;
    use caprock_proto::mesos::v1::TaskGroupInfo;

    for (version, expected) in [(None, Some("app.7")), (Some(1), None)] {
        let (mut rig, mut runner) = (AgentRig::attached(), framework());
        runner.id = Some("caprock-jobs-1".into());
        (runner.name, runner.principal) = ("jobs".to_owned(), None);
        let facts = caprock_model::job_task::JobTask {
            version,
            ..Default::default()
        };
        let mut main = task("app.7.0.1");
        main.labels = facts.encode(&std::collections::BTreeMap::new());
        let mut executor = default_executor();
        executor.framework_id.clone_from(&runner.id);
        let tasks = vec![task("app.7.0.1.proxy"), main];
        let effects = rig.order(Order::LaunchGroup(LaunchGroup {
            framework: Some(runner),
            executor: Some(executor),
            group: Some(TaskGroupInfo { tasks }),
            launch_index: 1_000,
            new_executor: true,
            confinement: None,
        }));
        let specs = launches(&effects);
        let jobs = Vec::from_iter(specs.iter().map(|spec| spec.batch_job.as_deref()));
        assert_eq!(jobs, [expected; 2]);
    }
}
