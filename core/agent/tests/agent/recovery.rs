//! Tests for agent restarts.

use caprock_model::exit::ExitReport;
use caprock_model::{DurationMs, Resources, attribute};
use caprock_proto::caprock::session::{Launch, Reconcile, TaskReference, order};
use caprock_proto::mesos::v1::executor::event;
use caprock_proto::mesos::v1::framework_info::capability::Type as Capability;
use caprock_proto::mesos::v1::task_status::{Reason, Source};
use caprock_proto::mesos::v1::{FrameworkInfo, KillPolicy, TaskState};

use caprock_agent_core::recovery::{Stop, info_in, stops_in};
use caprock_agent_core::view::Phase;
use caprock_agent_core::{ContainerProbe, Effect, Effects, Input, Key, Recover, Reply, Signal};
use caprock_core_testing::agent::*;

fn exit_error(effects: &Effects) -> Option<String> {
    effects.iter().find_map(|effect| match effect {
        Effect::Exit { error } => error.clone(),
        _ => None,
    })
}

#[test]
fn shutdown_gives_each_container_the_grace_period_of_its_task_or_executor() {
    let mut rig = AgentRig::attached();
    let mut patient = task("patient");
    patient.kill_policy = Some(KillPolicy {
        grace_period: Some(DurationMs::from_secs(40).to_proto()),
    });
    let (patient, usual) = (rig.run(patient), rig.run(task("usual")));
    let custom = rig.run_custom("e", "t");
    let mut config = config();
    config.kill_grace_period = DurationMs::from_secs(20);
    config.executor_shutdown_grace_period = DurationMs::from_secs(30);
    let sequences = stops_in(&rig.records(), &config).unwrap();
    assert_eq!(sequences.len(), 3);
    for (container, seconds) in [(patient, 40), (usual, 20), (custom, 30)] {
        let grace = DurationMs::from_secs(seconds);
        assert!(
            sequences.contains(&vec![Stop { container, grace }]),
            "{sequences:?}"
        );
    }
}

#[test]
fn running_command_task_survives_a_restart() {
    let mut rig = AgentRig::attached();
    let container = rig.run(task("t"));
    let effects = rig.restart(alive);
    assert!(signals(&effects).is_empty());
    assert_eq!(
        rig.agent.view().phase,
        Phase::Ready,
        "no executor has to reconnect"
    );
    assert!(statuses(&rig.attach()).is_empty());
    let effects = rig.exited(&container, 0);
    assert_eq!(states(&statuses(&effects)), [TaskState::TaskFinished]);
}

#[test]
fn exit_during_downtime_is_reported_with_its_status() {
    let mut rig = AgentRig::attached();
    rig.run(task("t"));
    rig.restart(|stored| ContainerProbe {
        wait_status: Some(7 << 8),
        ..dead(stored)
    });
    let seen = statuses(&rig.attach());
    assert_eq!(states(&seen), [TaskState::TaskFailed]);
    assert_eq!(
        seen[0].message.as_deref(),
        Some("Command exited with status 7")
    );

    let mut rig = AgentRig::attached();
    rig.run(task("t"));
    rig.restart(dead);
    let seen = statuses(&rig.attach());
    assert_eq!(seen[0].reason(), Reason::ExecutorTerminated);
    assert_eq!(seen[0].source(), Source::Agent);
}

#[test]
fn job_that_ended_during_downtime_is_reported_with_the_time_of_its_exit() {
    let mut rig = AgentRig::attached();
    let mut runner = framework();
    runner.id = Some("caprock-jobs-1".into());
    (runner.name, runner.principal) = ("jobs".to_owned(), None);
    let effects = rig.launch_of(runner, task("t"), true);
    rig.acknowledge_all(&effects);
    let effects = rig.started(&launches(&effects)[0].container);
    let started_at = rig.acknowledge_all(&effects).last().unwrap().timestamp();
    rig.advance(3_600_000);
    rig.restart(|stored| {
        let mut probe = dead(stored);
        probe.used.ran_ms = Some(60_000);
        probe
    });
    let seen = statuses(&rig.attach());
    assert_eq!((seen[0].timestamp() - started_at).round(), 60.0);
    assert_eq!(ExitReport::read(&seen[0]).used.ran_ms, Some(60_000));
}

#[test]
fn kill_in_progress_is_resumed() {
    let mut rig = AgentRig::attached();
    let container = rig.run(task("t"));
    rig.kill("t", Some(2000));
    rig.restart(alive);
    assert_eq!(
        signals(&rig.advance(2000)),
        [(container.clone(), Signal::Kill)]
    );
    rig.exited(&container, 9);
    assert_eq!(states(&statuses(&rig.attach())), [TaskState::TaskKilled]);
}

#[test]
fn executors_resubscribe_before_the_agent_attaches() {
    let mut rig = AgentRig::attached();
    rig.run_custom("e", "t");
    rig.update("e", status("t", TaskState::TaskRunning, 1));
    rig.restart(alive);
    assert_eq!(rig.agent.view().phase, Phase::Recovering);
    rig.step(Input::LinkUp(LINK));
    assert_eq!(attach_requests(&rig.master(LINK, 1, standing(true))), 0);
    let unavailable = Reply::Unavailable("Agent has not finished recovery".to_string());
    let effects = rig.update("e", status("t", TaskState::TaskFinished, 2));
    assert_eq!(replies(&effects), [unavailable]);
    let effects = rig.subscribe("e", 5);
    assert_eq!(attach_requests(&effects), 1);
    let attach = rig.full_report(LINK);
    assert_eq!((attach.tasks.len(), attach.executors.len()), (1, 1));
}

#[test]
fn resubscribed_executor_is_served_while_others_are_missing() {
    let mut rig = AgentRig::attached();
    rig.run_custom("e", "t");
    rig.launch(custom_task("late", "t2"));
    rig.restart(alive);
    rig.subscribe("e", 5);
    assert_eq!(rig.agent.view().phase, Phase::Recovering);
    let effects = rig.update("e", status("t", TaskState::TaskFinished, 2));
    assert_eq!(replies(&effects), [Reply::Accepted]);
    assert_eq!(event_types(&effects), [event::Type::Acknowledged]);
}

#[test]
fn executors_that_do_not_resubscribe_are_destroyed() {
    let mut rig = AgentRig::attached();
    let container = rig.run_custom("e", "t");
    let effects = rig.update("e", status("t", TaskState::TaskRunning, 1));
    rig.acknowledge_all(&effects);
    rig.restart(alive);
    rig.step(Input::LinkUp(LINK));
    rig.master(LINK, 1, standing(true));
    let effects = rig.advance(2000);
    assert_eq!(signals(&effects), [(container.clone(), Signal::Kill)]);
    assert_eq!(attach_requests(&effects), 1);
    rig.answer_attach(LINK);
    let seen = statuses(&rig.exited(&container, 9));
    assert_eq!(states(&seen), [TaskState::TaskLost]);
    assert_eq!(seen[0].reason(), Reason::ExecutorReregistrationTimeout);
    let text = "Executor did not reregister within 2s";
    assert_eq!(seen[0].message.as_deref(), Some(text));
}

#[test]
fn executors_that_died_fail_their_tasks() {
    let mut rig = AgentRig::attached();
    rig.run_custom("e", "t");
    rig.restart(dead);
    assert_eq!(rig.agent.view().phase, Phase::Ready);
    let seen = statuses(&rig.attach());
    assert_eq!(states(&seen), [TaskState::TaskFailed]);
    assert_eq!(seen[0].reason(), Reason::ExecutorTerminated);
}

#[test]
fn executors_of_frameworks_without_checkpoint_are_destroyed() {
    let owner = || FrameworkInfo {
        checkpoint: Some(false),
        ..framework()
    };
    let mut rig = AgentRig::attached();
    let effects = rig.launch_of(owner(), task("t"), true);
    let container = launches(&effects)[0].container.clone();
    rig.started(&container);
    let effects = rig.restart(alive);
    assert_eq!(signals(&effects), [(container.clone(), Signal::Kill)]);
    rig.step(Input::LinkUp(LINK));
    rig.master(LINK, 1, standing(true));
    let attach = rig.full_report(LINK);
    assert!(attach.tasks.is_empty() && attach.frameworks.is_empty());
    assert_eq!(
        rig.stored().len(),
        1,
        "it is killed even if the agent crashes once more"
    );
    let effects = rig.restart(alive);
    assert_eq!(signals(&effects), [(container.clone(), Signal::Kill)]);
    rig.attach();
    let effects = rig.exited(&container, 9);
    assert!(
        effects
            .iter()
            .any(|effect| matches!(effect, Effect::CollectSandbox(_)))
    );
    assert!(rig.stored().is_empty());
    // The leader resends the launch that the agent did not report. It must not run twice.
    rig.term = 1;
    let order = caprock_proto::caprock::session::Launch {
        framework: Some(owner()),
        task: Some(task("t")),
        launch_index: 1,
        new_executor: true,
        confinement: None,
    };
    let effects = rig.order(caprock_proto::caprock::session::order::Order::Launch(order));
    assert!(launches(&effects).is_empty());
    let seen = statuses(&effects);
    assert_eq!(states(&seen), [TaskState::TaskLost]);
    assert_eq!(seen[0].reason(), Reason::AgentRestarted);
}

#[test]
fn tasks_are_lost_in_a_reboot_unless_they_had_exited() {
    for (wait_status, state) in [
        (None, TaskState::TaskLost),
        (Some(15), TaskState::TaskLost),
        (Some(0), TaskState::TaskFinished),
        (Some(3 << 8), TaskState::TaskFailed),
    ] {
        let mut rig = AgentRig::attached();
        rig.run(task("t"));
        let mut containers: Vec<_> = rig.stored().iter().map(alive).collect();
        containers[0].wait_status = wait_status;
        rig.restart_with(containers, true);
        assert_eq!(rig.agent.view().agent_id.unwrap().as_str(), AGENT);
        let seen = statuses(&rig.attach());
        assert_eq!(states(&seen), [state]);
        let names_reboot = seen[0].message().contains("rebooted");
        assert_eq!(names_reboot, state == TaskState::TaskLost, "{seen:?}");
    }
}

#[test]
fn exit_status_after_sigterm_counts_only_without_a_reboot() {
    for (wait_status, rebooted, state) in [
        (0, true, TaskState::TaskLost),
        (1 << 8, true, TaskState::TaskLost),
        (0, false, TaskState::TaskFinished),
    ] {
        let mut rig = AgentRig::attached();
        rig.run(task("t"));
        let exited = |stored| ContainerProbe {
            alive: false,
            wait_status: Some(wait_status),
            was_signalled: true,
            ..alive(stored)
        };
        let containers = rig.stored().iter().map(exited).collect();
        rig.restart_with(containers, rebooted);
        assert_eq!(states(&statuses(&rig.attach())), [state]);
    }
}

#[test]
fn changed_agent_info_is_fatal_except_after_a_reboot() {
    let mut rig = AgentRig::attached();
    rig.run(task("t"));
    rig.config.info.hostname = "another".to_string();
    let effects = rig.restart(alive);
    assert!(
        exit_error(&effects)
            .unwrap()
            .contains("Incompatible agent info")
    );
    assert!(!rig.disk.is_empty());
    rig.restart_with(Vec::new(), true);
    let view = rig.agent.view();
    assert_eq!((view.agent_id, view.phase), (None, Phase::Ready));
    assert!(
        rig.disk.keys().all(|key| key[0] <= 0x02),
        "the old state is dropped"
    );
}

#[test]
fn only_the_masters_learn_the_spelling_of_a_number() {
    let written = attribute::parse("python:3.10").unwrap();
    let plain = attribute::as_in_mesos(&written);
    let mut config = config();
    config.info.attributes.clone_from(&plain);
    let mut rig = AgentRig::with(config);
    rig.attach();
    rig.config.info.attributes.clone_from(&written);
    assert_eq!(exit_error(&rig.restart(alive)), None);
    rig.step(Input::LinkUp(LINK));
    rig.master(LINK, rig.term, standing(true));
    assert_eq!(rig.full_report(LINK).info.unwrap().attributes, written);
    assert_eq!(rig.agent.view().info.attributes, plain);
    assert_eq!(info_in(&rig.records()).unwrap().attributes, plain);
}

#[test]
fn list_that_was_stored_as_one_attribute_is_unchanged() {
    for (configured, is_allowed) in [
        ("rack:r1;python:3.10;url:http://a;tags:x,y", true),
        ("rack:r2;python:3.10;url:http://a;tags:x,y", false),
        ("rack:r1", false),
    ] {
        let mut config = config();
        config.info.attributes = attribute::parse("rack:r1").unwrap();
        let stored = config.info.attributes[0].text.as_mut().unwrap();
        stored.value.push_str(",python:3.10,url:http://a,tags:x,y");
        let mut rig = AgentRig::with(config);
        rig.attach();
        rig.config.info.attributes = attribute::parse(configured).unwrap();
        let error = exit_error(&rig.restart(alive));
        assert_eq!(error.is_none(), is_allowed, "{configured}: {error:?}");
    }
}

#[test]
fn restart_allows_other_amounts_only_of_detected_resources() {
    let parse = |text| Resources::parse(text, "*").unwrap();
    for (removed, added, is_allowed) in [
        ("mem:2", "", true),
        ("", "mem:2;gpus:1", true),
        ("", "cpus:1", false),
        ("mem:2", "mem(web):2", false),
    ] {
        let mut rig = AgentRig::attached();
        rig.run(task("t"));
        let before = rig.agent.view();
        let total = before.total - &parse(removed) + &parse(added);
        rig.config.detected = parse("mem:1;gpus:1");
        rig.config.info.resources = total.to_protos();
        let error = exit_error(&rig.restart(alive));
        assert_eq!(error.is_none(), is_allowed, "{total}: {error:?}");
        if is_allowed {
            let after = rig.agent.view();
            assert_eq!((after.agent_id, after.total), (before.agent_id, total));
        }
    }
}

#[test]
fn corrupt_checkpoint_is_fatal_only_in_strict_mode() {
    let mut rig = AgentRig::attached();
    rig.run(task("t"));
    rig.disk.insert(
        bytes::Bytes::from_static(&[0x12, 1]),
        bytes::Bytes::from_static(&[0xff]),
    );
    let containers: Vec<_> = rig.stored().iter().map(alive).collect();
    let effects = rig.restart_with(containers.clone(), false);
    assert!(exit_error(&effects).unwrap().contains("damaged"));
    rig.config.strict = false;
    rig.restart_with(containers, false);
    assert_eq!(rig.agent.view().metrics["slave/recovery_errors"], 1.0);
    assert_eq!(rig.agent.view().frameworks.len(), 1);
}

/// Found by simulation (seed 70): the new agent reported the old agent's tasks but never their
/// terminal states.
#[test]
fn agent_that_lost_its_id_kills_the_previous_tasks() {
    let mut rig = AgentRig::attached();
    let container = rig.run(task("t"));
    rig.config.strict = false;
    rig.disk.insert(
        Key::Identity.encode(),
        bytes::Bytes::from_static(b"\xff\xff"),
    );
    let effects = rig.restart(alive);
    assert_eq!(signals(&effects), [(container, Signal::Kill)]);
    assert!(rig.agent.view().frameworks.is_empty());
    assert!(rig.stored().is_empty());
}

/// Found by simulation (seed 70): an acknowledged update was mistaken for the terminal one.
#[test]
fn task_with_a_lost_record_is_reported_despite_leftover_updates() {
    let mut rig = AgentRig::attached();
    rig.run(task("t"));
    rig.config.strict = false;
    let run = Key::Run(FRAMEWORK.into(), "t".into());
    rig.disk
        .insert(run.encode(), bytes::Bytes::from_static(b"\xff\xff"));
    rig.restart(alive);
    rig.attach();
    let task = TaskReference {
        framework_id: FRAMEWORK.to_string(),
        task_id: "t".to_string(),
        partition_aware: true,
        launch_index: 0,
    };
    let effects = rig.order(order::Order::Reconcile(Reconcile { tasks: vec![task] }));
    let reported = updates(&effects);
    assert_eq!(reported[0].latest_state(), TaskState::TaskDropped);
}

/// Found by simulation (seed 910000014741): the leader missed the task and ordered it again.
#[test]
fn launch_with_a_corrupt_record_does_not_run_twice() {
    let framework_key = Key::Framework(FRAMEWORK.into());
    let run_key = Key::Run(FRAMEWORK.into(), "t".into());
    let task_key = Key::Task(FRAMEWORK.into(), "t".into());
    for damaged in [framework_key, run_key, task_key] {
        let mut rig = AgentRig::attached();
        rig.config.strict = false;
        rig.launch(task("t"));
        rig.disk.insert(damaged.encode(), b"\xff\xff"[..].into());
        rig.restart(dead);
        let metrics = rig.agent.view().metrics;
        assert!(metrics["slave/recovery_errors"] > 0.0);
        rig.attach();
        let order = |launch_index| {
            order::Order::Launch(Launch {
                framework: Some(with_capabilities(&[Capability::PartitionAware])),
                task: Some(task("t")),
                launch_index,
                new_executor: true,
                confinement: None,
            })
        };
        let effects = rig.order(order(1));
        assert!(launches(&effects).is_empty(), "{damaged:?}");
        let reported = rig.acknowledge_all(&effects);
        assert_eq!(states(&reported), [TaskState::TaskGone], "{damaged:?}");
        // No unusable record remains for the next start, and the ID can be reused.
        rig.restart(dead);
        let metrics = rig.agent.view().metrics;
        assert_eq!(metrics["slave/recovery_errors"], 0.0);
        rig.attach();
        assert!(launches(&rig.order(order(1))).is_empty());
        assert_eq!(launches(&rig.order(order(2))).len(), 1);
    }
}

#[test]
fn a_damaged_fence_is_not_replaced_by_a_lower_one() {
    let mut rig = AgentRig::attached();
    rig.config.strict = false;
    let fence = Key::Fence.encode();
    let damaged = bytes::Bytes::from_static(b"\xff\xff");
    rig.disk.insert(fence.clone(), damaged.clone());
    rig.restart(dead);
    assert_eq!(rig.disk[&fence], damaged);
    rig.attach();
    assert_ne!(rig.disk[&fence], damaged);
}

/// Found by simulation (seed 2399): only the agent knew that the task was terminal.
#[test]
fn corrupt_terminal_update_is_recreated() {
    let mut rig = AgentRig::attached();
    let container = rig.run(task("t"));
    rig.exited(&container, 0);
    rig.config.strict = false;
    let first = Key::Update(FRAMEWORK.into(), "t".into(), 0).encode();
    let last = Key::Update(FRAMEWORK.into(), "t".into(), u64::MAX).encode();
    for (_, record) in rig.disk.range_mut(first..=last) {
        *record = bytes::Bytes::from_static(b"\xff\xff");
    }
    rig.restart(dead);
    let reported = updates(&rig.attach());
    assert_eq!(reported[0].latest_state(), TaskState::TaskFinished);
    assert!(updates(&rig.acknowledge(&reported[0])).is_empty());
}

#[test]
fn cleanup_kills_everything_and_exits() {
    let mut rig = AgentRig::attached();
    let container = rig.run(task("t"));
    rig.config.recover = Recover::Cleanup;
    let effects = rig.restart(alive);
    assert_eq!(signals(&effects), [(container.clone(), Signal::Terminate)]);
    let effects = rig.exited(&container, 15);
    assert!(
        effects
            .iter()
            .any(|e| matches!(e, Effect::Exit { error: None }))
    );
}

#[test]
fn a_dead_executor_does_not_end_the_wait_for_a_live_one() {
    let mut rig = AgentRig::attached();
    rig.launch(custom_task("a", "t1"));
    rig.launch(custom_task("b", "t2"));
    rig.restart(|stored| {
        if stored.executor_id == "a" {
            dead(stored)
        } else {
            alive(stored)
        }
    });
    assert_eq!(rig.agent.view().phase, Phase::Recovering);
    let effects = rig.subscribe("b", 1);
    assert_eq!(rig.agent.view().phase, Phase::Ready);
    assert_eq!(
        event_types(&effects).len(),
        2,
        "SUBSCRIBED, then the task that waited"
    );
}
