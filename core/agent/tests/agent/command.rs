//! Tests that command tasks report the same states and messages as Mesos' command executor.

use caprock_model::exit::{ExitReport, Intervention};
use caprock_model::job_task::list;
use caprock_model::{ContainerId, DurationMs, job_runner};
use caprock_proto::caprock::session::order::Order;
use caprock_proto::caprock::session::{ExtendTimeLimit, Kill, ShutdownExecutor};
use caprock_proto::mesos::v1::framework_info::capability::Type as Capability;
use caprock_proto::mesos::v1::task_status::{Reason, Source};
use caprock_proto::mesos::v1::{KillPolicy, Label, Labels, TaskInfo, TaskState};

use caprock_agent_core::{ContainerProbe, Effect, Input, Signal};
use caprock_core_testing::agent::*;

#[test]
fn job_reports_who_sent_the_signal_that_terminated_it() {
    let by_ann = Some(Intervention::Signal("ann".to_owned()));
    for (wait_status, expected) in [(15, by_ann.clone()), (143 << 8, by_ann), (9, None)] {
        let (mut rig, mut runner) = (AgentRig::attached(), framework());
        runner.id = Some("caprock-jobs-1".into());
        (runner.name, runner.principal) = ("jobs".to_owned(), None);
        let container = launches(&rig.launch_of(runner, task("t"), true))
            .remove(0)
            .container;
        let effects = rig.started(&container);
        rig.acknowledge_all(&effects);
        rig.step(Input::ContainerSignalled {
            container: container.clone(),
            signal: 15,
            principal: "ann".to_owned(),
        });
        let end = statuses(&rig.exited(&container, wait_status)).remove(0);
        assert_eq!(end.state(), TaskState::TaskFailed);
        assert_eq!(Intervention::read(&end), expected);
    }
}

#[test]
fn job_reports_a_crash_of_its_machine_but_not_a_shutdown() {
    for (rebooted, wait_status, was_signalled, expected) in [
        (true, None, false, true),
        (true, Some(9), false, true),
        (true, Some(9), true, false),
        (true, Some(15), false, false),
        (true, Some(0), false, false),
        (false, None, false, false),
    ] {
        let (mut rig, mut runner) = (AgentRig::attached(), framework());
        runner.id = Some("caprock-jobs-1".into());
        (runner.name, runner.principal) = ("jobs".to_owned(), None);
        let launched = launches(&rig.launch_of(runner, task("t"), true)).remove(0);
        let effects = rig.started(&launched.container);
        rig.acknowledge_all(&effects);
        let probe = |stored| ContainerProbe {
            wait_status,
            was_signalled,
            ..dead(stored)
        };
        let containers = rig.stored().iter().map(probe).collect();
        rig.restart_with(containers, rebooted);
        let end = statuses(&rig.attach()).remove(0);
        assert_eq!(ExitReport::read(&end).machine_crashed, expected, "{end:?}");
    }
}

#[test]
fn job_reports_whether_its_prologue_has_failed_while_the_agent_was_down() {
    for (code, prologue_failed, expected) in [
        (200, true, Some(true)),
        (202, false, Some(false)),
        (3, false, None),
    ] {
        let (mut rig, mut runner) = (AgentRig::attached(), framework());
        runner.id = Some("caprock-jobs-1".into());
        (runner.name, runner.principal) = ("jobs".to_owned(), None);
        let launched = launches(&rig.launch_of(runner, task("t"), true)).remove(0);
        let effects = rig.started(&launched.container);
        rig.acknowledge_all(&effects);
        rig.restart(|stored| ContainerProbe {
            wait_status: Some(code << 8),
            prologue_failed,
            ..dead(stored)
        });
        let end = statuses(&rig.attach()).remove(0);
        assert_eq!(end.state(), TaskState::TaskFailed);
        assert_eq!(ExitReport::read(&end).prologue_failed, expected);
    }
}

#[test]
fn successful_command_reports_starting_running_and_finished() {
    let mut rig = AgentRig::attached();
    let effects = rig.launch(task("t"));
    assert!(statuses(&effects).is_empty());
    let spec = launches(&effects).remove(0);
    assert!(spec.is_command_task && spec.checkpoint);
    assert_eq!(
        (spec.executor_id.as_str(), spec.task_id.as_deref()),
        ("t", Some("t"))
    );
    assert_eq!(spec.user.as_deref(), Some("alice"));
    let effects = rig.started(&spec.container);
    let seen = rig.acknowledge_all(&effects);
    assert_eq!(
        states(&seen),
        [TaskState::TaskStarting, TaskState::TaskRunning]
    );
    let running = &seen[1];
    assert_eq!(running.source(), Source::Executor);
    assert_eq!(running.executor_id.as_ref().unwrap().value, "t");
    let container = running.container_status.as_ref().unwrap();
    assert_eq!(
        container.container_id.as_ref().unwrap().value,
        spec.container.as_str()
    );
    let effects = rig.exited(&spec.container, 0);
    let seen = rig.acknowledge_all(&effects);
    assert_eq!(states(&seen), [TaskState::TaskFinished]);
    assert_eq!(
        seen[0].message.as_deref(),
        Some("Command exited with status 0")
    );
    assert!(
        effects
            .iter()
            .any(|effect| matches!(effect, Effect::CollectSandbox(_)))
    );
    let view = rig.agent.view();
    assert!(view.frameworks.is_empty());
    let executor = &view.completed_frameworks[0].completed_executors[0];
    assert_eq!(executor.completed_tasks[0].state, TaskState::TaskFinished);
}

#[test]
fn exit_codes_and_signals_fail_the_task() {
    for (word, text) in [
        (7 << 8, "Command exited with status 7"),
        (9, "Command terminated with signal Killed"),
    ] {
        let mut rig = AgentRig::attached();
        let container = rig.run(task("t"));
        let seen = statuses(&rig.exited(&container, word));
        assert_eq!(states(&seen), [TaskState::TaskFailed]);
        assert_eq!(seen[0].message.as_deref(), Some(text));
        assert_eq!(seen[0].reason, None);
    }
}

#[test]
fn a_container_that_cannot_be_launched_fails_the_task() {
    let mut rig = AgentRig::attached();
    let container = launches(&rig.launch(task("t")))[0].container.clone();
    let message = "no such image".to_string();
    let seen = statuses(&rig.step(Input::ContainerFailed { container, message }));
    assert_eq!(states(&seen), [TaskState::TaskFailed]);
    assert_eq!(seen[0].reason(), Reason::ContainerLaunchFailed);
    assert_eq!(seen[0].source(), Source::Agent);
    assert_eq!(
        seen[0].message.as_deref(),
        Some("Failed to launch container: no such image")
    );
}

#[test]
fn a_command_that_does_not_start_in_time_fails() {
    for started_at_last in [false, true] {
        let mut rig = AgentRig::attached();
        let container = launches(&rig.launch(task("t")))[0].container.clone();
        assert!(signals(&rig.advance(59_999)).is_empty());
        let killed = [(container.clone(), Signal::Kill)];
        assert_eq!(signals(&rig.advance(1)), killed);
        let effects = if started_at_last {
            // The signal raced with the start notification.
            let effects = rig.started(&container);
            assert_eq!(signals(&effects), killed);
            assert!(statuses(&effects).is_empty());
            rig.exited(&container, 9)
        } else {
            let message = "destroyed while it was being launched".to_string();
            let container = container.clone();
            rig.step(Input::ContainerFailed { container, message })
        };
        let seen = rig.acknowledge_all(&effects);
        assert_eq!(states(&seen), [TaskState::TaskFailed]);
        assert_eq!(seen[0].reason(), Reason::ExecutorRegistrationTimeout);
        let text = "Command was not started within 1m";
        assert_eq!(seen[0].message.as_deref(), Some(text));
        assert!(rig.agent.view().frameworks.is_empty());
    }
}

#[test]
fn start_timeout_is_cancelled_once_the_command_runs() {
    let mut rig = AgentRig::attached();
    rig.run(task("t"));
    assert!(signals(&rig.advance(60_000)).is_empty());
}

#[test]
fn kill_waits_three_seconds_before_sigkill() {
    let mut rig = AgentRig::attached();
    let container = rig.run(task("t"));
    let effects = rig.kill("t", None);
    assert_eq!(signals(&effects), [(container.clone(), Signal::Terminate)]);
    assert!(statuses(&effects).is_empty(), "KILLING needs a capability");
    assert!(signals(&rig.advance(2999)).is_empty());
    assert_eq!(
        signals(&rig.advance(1)),
        [(container.clone(), Signal::Kill)]
    );
    let seen = statuses(&rig.exited(&container, 9));
    assert_eq!(states(&seen), [TaskState::TaskKilled]);
    assert_eq!(seen[0].source(), Source::Executor);
    assert_eq!(seen[0].reason, None);
}

#[test]
fn grace_period_of_the_kill_call_overrides_that_of_the_task() {
    let grace = DurationMs(1000).to_proto();
    let policy = KillPolicy {
        grace_period: Some(grace),
    };
    let task_with_grace = || TaskInfo {
        kill_policy: Some(policy),
        ..task("t")
    };
    let mut rig = AgentRig::attached();
    rig.run(task_with_grace());
    rig.kill("t", None);
    assert_eq!(signals(&rig.advance(1000)).len(), 1);

    let mut rig = AgentRig::attached();
    rig.run(task_with_grace());
    rig.kill("t", Some(5000));
    assert_eq!(signals(&rig.advance(4999)).len(), 0);
    // A second KILL may shorten the remaining grace period, but not extend it.
    rig.kill("t", Some(9000));
    assert_eq!(signals(&rig.advance(1)).len(), 1);

    let mut rig = AgentRig::attached();
    rig.run(task_with_grace());
    rig.kill("t", Some(5000));
    rig.advance(1000);
    rig.kill("t", Some(1500));
    assert_eq!(signals(&rig.advance(500)).len(), 1);
}

#[test]
fn task_killing_is_sent_only_to_capable_frameworks() {
    let mut rig = AgentRig::attached();
    let owner = with_capabilities(&[Capability::TaskKillingState]);
    let effects = rig.launch_of(owner, task("t"), true);
    let container = launches(&effects)[0].container.clone();
    let effects = rig.started(&container);
    rig.acknowledge_all(&effects);
    let effects = rig.kill("t", None);
    assert_eq!(states(&statuses(&effects)), [TaskState::TaskKilling]);
    rig.exited(&container, 15);
    let seen = rig.acknowledge_all(&effects);
    assert_eq!(
        states(&seen),
        [TaskState::TaskKilling, TaskState::TaskKilled]
    );
}

#[test]
fn task_can_be_killed_before_its_process_runs() {
    let mut rig = AgentRig::attached();
    let container = launches(&rig.launch(task("t")))[0].container.clone();
    let effects = rig.kill("t", None);
    assert_eq!(signals(&effects), [(container.clone(), Signal::Kill)]);
    let seen = statuses(&effects);
    assert_eq!(states(&seen), [TaskState::TaskKilled]);
    assert_eq!(seen[0].reason(), Reason::TaskKilledDuringLaunch);
    assert_eq!(
        seen[0].message.as_deref(),
        Some("Killed before delivery to the executor")
    );
    // The process started despite the kill.
    let effects = rig.started(&container);
    assert_eq!(signals(&effects), [(container.clone(), Signal::Kill)]);
    assert!(statuses(&effects).is_empty());
    assert!(statuses(&rig.exited(&container, 9)).is_empty());
}

#[test]
fn exceeding_max_completion_time_fails_the_task() {
    let mut rig = AgentRig::attached();
    let info = TaskInfo {
        max_completion_time: Some(DurationMs(10_000).to_proto()),
        ..task("t")
    };
    let container = rig.run(info);
    assert!(signals(&rig.advance(9_999)).is_empty());
    assert_eq!(
        signals(&rig.advance(1)),
        [(container.clone(), Signal::Kill)]
    );
    let seen = statuses(&rig.exited(&container, 9));
    assert_eq!(states(&seen), [TaskState::TaskFailed]);
    assert_eq!(seen[0].reason(), Reason::MaxCompletionTimeReached);
}

/// Returns a task with a time limit of ten seconds, which asks for a warning four seconds earlier.
fn with_warning() -> TaskInfo {
    let label = Label {
        key: "caprock_warn_before_ms".to_owned(),
        value: Some("4000".to_owned()),
    };
    TaskInfo {
        max_completion_time: Some(DurationMs(10_000).to_proto()),
        labels: Some(Labels {
            labels: vec![label],
        }),
        ..task("t")
    }
}

#[test]
fn task_of_a_job_is_warned_once_and_can_save_its_work_but_still_fails() {
    let (mut rig, mut runner) = (AgentRig::attached(), framework());
    runner.id = Some("caprock-jobs-1".into());
    (runner.name, runner.principal) = ("jobs".to_owned(), None);
    let effects = rig.launch_of(runner, with_warning(), true);
    rig.acknowledge_all(&effects);
    let container = launches(&effects).remove(0).container;
    let effects = rig.started(&container);
    rig.acknowledge_all(&effects);
    assert_eq!(signals(&rig.advance(5_999)), []);
    assert_eq!(
        signals(&rig.advance(1)),
        [(container.clone(), Signal::Warn)]
    );
    // A restart takes 100 ms.
    let mut effects = rig.restart(alive);
    effects.extend(rig.advance(3_899));
    assert_eq!(signals(&effects), []);
    let terminate = (container.clone(), Signal::Terminate);
    assert_eq!(signals(&rig.advance(1)), [terminate]);
    rig.attach();
    let seen = statuses(&rig.exited(&container, 0));
    assert_eq!(states(&seen), [TaskState::TaskFailed]);
    assert_eq!(seen[0].reason(), Reason::MaxCompletionTimeReached);
}

#[test]
fn extended_task_is_warned_again_and_keeps_its_longest_limit_after_a_restart() {
    let (mut rig, mut runner) = (AgentRig::attached(), framework());
    runner.id = Some("caprock-jobs-1".into());
    (runner.name, runner.principal) = ("jobs".to_owned(), None);
    let effects = rig.launch_of(runner, with_warning(), true);
    let container = launches(&effects).remove(0).container;
    rig.started(&container);
    let extend = |limit_ms| {
        Order::ExtendTimeLimit(ExtendTimeLimit {
            framework_id: "caprock-jobs-1".to_owned(),
            task_id: "t".to_owned(),
            limit_ms,
        })
    };
    let warning = [(container.clone(), Signal::Warn)];
    assert_eq!(signals(&rig.advance(6_000)), warning);
    rig.order(extend(20_000));
    assert_eq!(signals(&rig.advance(9_999)), []);
    assert_eq!(signals(&rig.advance(1)), warning);
    let mut effects = rig.order(extend(20_000));
    effects.extend(rig.order(extend(15_000)));
    effects.extend(rig.restart(alive));
    effects.extend(rig.advance(3_899));
    assert_eq!(signals(&effects), []);
    assert_eq!(signals(&rig.advance(1)), [(container, Signal::Terminate)]);
}

#[test]
fn task_of_a_framework_gets_neither_a_warning_nor_a_grace_period() {
    let mut rig = AgentRig::attached();
    let container = rig.run(with_warning());
    assert_eq!(signals(&rig.advance(10_000)), [(container, Signal::Kill)]);
}

#[test]
fn earlier_pause_shifts_neither_timestamps_nor_deadlines_after_a_restart() {
    let mut rig = AgentRig::attached();
    let paused = DurationMs::from_secs(3_600);
    rig.agent.set_paused(paused);
    let container = rig.run(TaskInfo {
        max_completion_time: Some(DurationMs(10_000).to_proto()),
        ..task("t")
    });
    let other = rig.run(task("other"));
    let finished = statuses(&rig.exited(&other, 0)).remove(0);
    assert_eq!(finished.timestamp, Some((rig.now + paused).seconds_f64()));

    // The next process starts without pauses.
    rig.now += paused;
    let mut effects = rig.restart(|it| match it.container == container {
        true => alive(it),
        false => dead(it),
    });
    effects.extend(rig.advance(9_000));
    let kill = (container, Signal::Kill);
    assert!(!signals(&effects).contains(&kill));
    assert!(signals(&rig.advance(1_000)).contains(&kill));
}

/// Returns an agent that has launched the task `t` of a list, and has not learned of its start.
fn launch_in_list() -> (AgentRig, ContainerId) {
    let mut rig = AgentRig::attached();
    let mut runner = with_capabilities(&[Capability::PartitionAware]);
    runner.id = Some(job_runner::id(1).into());
    (runner.name, runner.principal) = (job_runner::NAME.to_owned(), None);
    let mut listed = task("t");
    list::add_task(&mut listed, "t");
    let spec = launches(&rig.launch_of(runner, listed, true)).remove(0);
    (rig, spec.container)
}

fn kill_in_list() -> Order {
    Order::Kill(Kill {
        framework_id: job_runner::id(1),
        task_id: "t".to_owned(),
        kill_policy: None,
        request_index: None,
    })
}

#[test]
fn task_of_a_list_gets_its_grace_period_before_its_start_is_reported() {
    let shutdown = Order::ShutdownExecutor(ShutdownExecutor {
        framework_id: job_runner::id(1),
        executor_id: "t".to_owned(),
    });
    for order in [kill_in_list(), shutdown] {
        let (mut rig, container) = launch_in_list();
        let effects = rig.order(order);
        assert_eq!(signals(&effects), [(container.clone(), Signal::Terminate)]);
        assert_eq!(signals(&rig.advance(50)), []);
        assert_eq!(signals(&rig.started(&container)), []);
        let grace = rig.config.kill_grace_period.0;
        assert_eq!(signals(&rig.advance(grace - 1)), []);
        assert_eq!(
            signals(&rig.advance(1)),
            [(container.clone(), Signal::Kill)]
        );
        let seen = states(&statuses(&rig.exited(&container, 9)));
        assert_eq!(seen.last(), Some(&TaskState::TaskKilled));
    }
}

#[test]
fn restarted_agent_sends_the_stop_signal_that_was_held_back() {
    let (mut rig, container) = launch_in_list();
    rig.order(kill_in_list());
    assert_eq!(
        signals(&rig.restart(alive)),
        [(container, Signal::Terminate)]
    );
}

#[test]
fn task_of_a_list_is_gone_and_may_have_run_if_agent_and_launcher_were_killed() {
    let (mut rig, _) = launch_in_list();
    rig.restart(dead);
    let seen = statuses(&rig.attach());
    assert_eq!(states(&seen), [TaskState::TaskGone]);
    assert!(seen[0].message().ends_with("may have run"), "{seen:?}");
}

#[test]
fn task_of_a_list_that_cannot_be_supervised_is_gone_instead_of_failed() {
    let (mut rig, container) = launch_in_list();
    let message = "No space left on device".to_owned();
    rig.step(Input::LaunchAborted {
        container: container.clone(),
        cause: message.clone(),
    });
    let seen = statuses(&rig.step(Input::ContainerFailed { container, message }));
    assert_eq!(states(&seen), [TaskState::TaskGone]);
    assert!(seen[0].message().contains("No space"), "{seen:?}");
}
