//! Revocable containers: what the agent lends, and when it evicts them.

use caprock_agent_core::conditions::{Finding, Kind, Reading};
use caprock_agent_core::{ContainerUsage, Effects, Input, Limitation, Signal};
use caprock_core_testing::agent::*;
use caprock_model::{ContainerId, DurationMs, Resources};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{KillPolicy, TaskInfo, TaskState, executor_info};

/// Creates an agent with 8 CPUs that lends their slack.
fn lender() -> AgentRig {
    let mut config = config();
    config.lent_slack = vec!["cpus".into()];
    let mut rig = AgentRig::with(config);
    rig.attach();
    rig
}

fn owner(id: &str, cpus: u32) -> TaskInfo {
    let resources = Resources::parse(&format!("cpus:{cpus};mem:100"), "*").unwrap();
    TaskInfo {
        resources: resources.to_protos(),
        ..task(id)
    }
}

fn borrower(id: &str, cpus: u32) -> TaskInfo {
    let mut task = owner(id, cpus);
    task.resources[0].revocable = Some(Default::default());
    task
}

fn ends(effects: &Effects) -> Vec<(TaskState, Reason)> {
    statuses(effects)
        .iter()
        .map(|it| (it.state(), it.reason()))
        .collect()
}

const PREEMPTED: (TaskState, Reason) = (TaskState::TaskLost, Reason::ContainerPreempted);

/// Reports the total CPU time of a container one second later.
fn measure(rig: &mut AgentRig, container: &ContainerId, cpu_seconds: f64) -> Effects {
    rig.advance(1_000);
    let usage = ContainerUsage {
        container: container.clone(),
        cpu_seconds,
        mem_megabytes: 1.0,
    };
    rig.step(Input::UsageMeasured(vec![usage]))
}

/// A victim that exited with status 0 counted as having succeeded (volcano-sh/volcano#394).
#[test]
fn owner_starts_when_the_cheapest_sufficient_victim_has_exited() {
    let mut rig = lender();
    let [_, young, _] = [("old", 3), ("young", 3), ("small", 1)].map(|(id, cpus)| {
        let container = rig.run(borrower(id, cpus));
        rig.advance(1_000);
        container
    });
    let effects = rig.launch(owner("owner", 4));
    assert_eq!(signals(&effects), [(young.clone(), Signal::Terminate)]);
    assert!(launches(&effects).is_empty());
    let effects = rig.exited(&young, 0);
    assert_eq!(
        (ends(&effects), launches(&effects).len()),
        (vec![PREEMPTED], 1)
    );
    assert_eq!(rig.agent.view().metrics["slave/executors_preempted"], 1.0);
}

#[test]
fn victim_cannot_delay_the_owner_indefinitely() {
    let mut rig = lender();
    let grace_period = Some(DurationMs::from_secs(3600).to_proto());
    let victim = rig.run(TaskInfo {
        kill_policy: Some(KillPolicy { grace_period }),
        ..borrower("slow", 8)
    });
    rig.launch(owner("owner", 1));
    assert_eq!(signals(&rig.advance(29_999)), []);
    assert_eq!(signals(&rig.advance(1)), [(victim, Signal::Kill)]);
    assert_eq!(launches(&rig.advance(5_000)).len(), 1);
}

#[test]
fn owner_that_is_killed_while_it_waits_never_starts() {
    let mut rig = lender();
    let victim = rig.run(borrower("victim", 8));
    rig.launch(owner("owner", 1));
    let effects = rig.kill("owner", None);
    assert_eq!(states(&statuses(&effects)), [TaskState::TaskKilled]);
    assert!(launches(&effects).is_empty() && launches(&rig.exited(&victim, 15)).is_empty());
}

#[test]
fn owner_that_waits_during_a_restart_has_not_failed() {
    let mut rig = lender();
    rig.run(borrower("victim", 8));
    rig.launch(owner("owner", 1));
    rig.restart(|it| {
        if it.pid.is_some() {
            alive(it)
        } else {
            dead(it)
        }
    });
    let view = rig.agent.view();
    let executors = view.frameworks.iter().flat_map(|it| &it.executors);
    let ended = executors.flat_map(|it| &it.terminated_tasks);
    let states: Vec<_> = ended.map(|task| task.state).collect();
    assert_eq!(states, [TaskState::TaskLost]);
}

#[test]
fn borrower_of_resources_that_are_gone_never_starts() {
    let mut rig = lender();
    rig.run(owner("owner", 8));
    let executor = executor_info("pod", executor_info::Type::Default);
    let custom = TaskInfo {
        resources: borrower("", 1).resources,
        ..custom_task("custom", "c")
    };
    for effects in [
        rig.launch(borrower("a", 1)),
        rig.launch_group(executor, vec![borrower("b", 1)]),
        rig.launch(custom),
    ] {
        assert!(launches(&effects).is_empty());
        let last = rig.acknowledge_all(&effects).pop().unwrap();
        assert_eq!((last.state(), last.reason()), PREEMPTED);
    }
}

#[test]
fn slack_is_lent_slowly_and_taken_back_without_a_leader() {
    let mut rig = lender();
    let container = rig.run(owner("owner", 8));
    let lent = [0.0, 1.0, 2.0, 3.0, 4.0].map(|seconds| {
        measure(&mut rig, &container, seconds);
        rig.agent.view().total.revocable().cpus().to_f64()
    });
    assert_eq!(lent, [0.0, 0.0, 0.0, 0.0, 5.6]);
    let victim = rig.run(borrower("victim", 5));
    assert_eq!(signals(&rig.restart(alive)), [], "a restart evicts nothing");
    assert_eq!(signals(&measure(&mut rig, &container, 4.0)), []);
    assert_eq!(signals(&measure(&mut rig, &container, 7.0)), []);
    let effects = measure(&mut rig, &container, 11.0);
    assert_eq!(signals(&effects), [(victim.clone(), Signal::Terminate)]);
    rig.restart(alive);
    rig.attach();
    assert_eq!(ends(&rig.exited(&victim, 1 << 8)), [PREEMPTED]);
}

#[test]
fn borrower_stays_when_the_owner_of_the_slack_exits() {
    let mut rig = lender();
    let container = rig.run(owner("owner", 8));
    for _ in 0..5 {
        measure(&mut rig, &container, 0.0);
    }
    rig.run(borrower("borrower", 5));
    assert_eq!(signals(&rig.exited(&container, 0)), []);
    assert_eq!(signals(&rig.step(Input::UsageMeasured(Vec::new()))), []);
}

#[test]
fn memory_pressure_evicts_one_borrower_at_a_time_and_no_owner() {
    let mut rig = lender();
    let old = rig.run(borrower("old", 1));
    rig.advance(1_000);
    let young = rig.run(borrower("young", 1));
    rig.run(owner("owner", 1));
    let reading = Reading {
        kind: Kind::MemoryPressure,
        subject: String::new(),
        finding: Finding::Bad("low".into()),
    };
    for expected in [Some(young), Some(old), None] {
        let mut sent = signals(&rig.step(Input::Measured(vec![reading.clone()])));
        sent.retain(|(_, signal)| *signal == Signal::Kill);
        assert_eq!(sent, Vec::from_iter(expected.map(|it| (it, Signal::Kill))));
    }
}

/// Bystanders of a host's OOM were blamed like tasks over their limit (hashicorp/nomad#10414).
#[test]
fn oom_kill_below_the_limit_is_an_eviction() {
    let failed = (TaskState::TaskFailed, Reason::ContainerLimitationMemory);
    for (task, peak, expected) in [
        (borrower("t", 1), 40, PREEMPTED),
        (borrower("t", 1), 100, failed),
        (owner("t", 1), 40, failed),
    ] {
        let mut rig = lender();
        let container = rig.run(task);
        let limitation = Some(Limitation {
            reason: Reason::ContainerLimitationMemory,
            message: String::new(),
            resources: Resources::parse(&format!("mem:{peak}"), "*")
                .unwrap()
                .to_protos(),
        });
        let effects = rig.step(Input::ContainerExited {
            container,
            wait_status: Some(9),
            limitation,
            used: Default::default(),
            prologue_failed: false,
        });
        assert_eq!(ends(&effects), [expected]);
    }
}
