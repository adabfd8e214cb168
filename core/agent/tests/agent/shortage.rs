//! Which task the agent stops when disk space, inodes or process IDs run out.

use caprock_agent_core::conditions::{Finding, Kind, Reading};
use caprock_agent_core::shortage::{Scarce, Shortage, Supply};
use caprock_agent_core::{Effect, Effects, Input, Signal};
use caprock_core_testing::agent::*;
use caprock_model::{Confinement, ContainerId, Resources};
use caprock_proto::caprock::session::{Launch, order::Order};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{TaskInfo, TaskState};

use crate::health::report;

const MB: u64 = 1 << 20;

fn run(rig: &mut AgentRig, id: &str, resources: &str, confinement: Confinement) -> ContainerId {
    let resources = Resources::parse(&format!("cpus:0.1;{resources}"), "*").unwrap();
    let launch = Launch {
        framework: Some(framework()),
        task: Some(TaskInfo {
            resources: resources.to_protos(),
            ..task(id)
        }),
        launch_index: rig.next_index(),
        new_executor: true,
        confinement: Some(confinement.bits()),
    };
    let effects = rig.order(Order::Launch(launch));
    let container = launches(&effects).remove(0).container;
    let started = rig.started(&container);
    rig.acknowledge_all(&effects);
    rig.acknowledge_all(&started);
    container
}

fn confined(rig: &mut AgentRig, id: &str, resources: &str) -> ContainerId {
    run(rig, id, resources, Confinement::FULL)
}

fn measure(rig: &mut AgentRig, kind: Kind, finding: Finding) -> Effects {
    let subject = String::new();
    rig.step(Input::Measured(vec![Reading {
        kind,
        subject,
        finding,
    }]))
}

/// Reports a full disk, and returns whether the agent asks for a survey.
fn asks_for_survey(rig: &mut AgentRig) -> bool {
    let effects = measure(rig, Kind::DiskPressure, Finding::Bad("full".into()));
    effects.iter().any(|it| matches!(it, Effect::FreeDiskSpace))
}

/// Describes a disk on which 1600 MB should be free.
fn disk(free: u64, used: &[(&ContainerId, u64)]) -> Shortage {
    Shortage {
        of: Scarce::Bytes,
        supply: Supply {
            total: MB,
            megabytes: 1,
        },
        free: free * MB,
        lack: (1600 - free) * MB,
        used: used
            .iter()
            .map(|(id, it)| ((*id).clone(), it * MB))
            .collect(),
        largest_ended: 0,
    }
}

fn survey(rig: &mut AgentRig, shortage: Shortage) -> Effects {
    assert!(asks_for_survey(rig));
    rig.step(Input::DiskSurveyed(vec![shortage]))
}

fn killed(effects: &Effects) -> Vec<ContainerId> {
    let all = signals(effects).into_iter();
    all.filter_map(|(id, signal)| (signal == Signal::Kill).then_some(id))
        .collect()
}

fn deletes(effects: &Effects) -> bool {
    effects
        .iter()
        .any(|it| matches!(it, Effect::DeleteYoungSandboxes))
}

fn condition(effects: &Effects) -> String {
    report(effects).unwrap().conditions.remove(0).message
}

#[test]
fn task_that_exceeds_its_disk_most_is_stopped_and_named() {
    let mut rig = AgentRig::attached();
    let db = confined(&mut rig, "db", "mem:32;disk:900");
    let filler = confined(&mut rig, "filler", "mem:32");
    let effects = survey(&mut rig, disk(1200, &[(&db, 1100), (&filler, 500)]));
    assert_eq!(killed(&effects), std::slice::from_ref(&filler));
    assert!(!deletes(&effects), "the output of other tasks stays");
    let named = "full; stopped task filler, which used 500 MB with a share of 0 MB";
    assert_eq!(condition(&effects), named);

    rig.restart(alive);
    rig.attach();
    let status = statuses(&rig.exited(&filler, 9)).remove(0);
    let expected = (TaskState::TaskFailed, Reason::ContainerLimitationDisk);
    assert_eq!((status.state(), status.reason()), expected);
    assert!(status.message().contains("it used 500 MB"), "{status:?}");
}

/// One shortage evicted several pods before the first had freed anything (kubernetes#31362).
#[test]
fn space_of_a_stopped_task_is_freed_before_the_next_is_stopped() {
    let mut rig = AgentRig::attached();
    let [first, second] = ["first", "second"].map(|id| confined(&mut rig, id, "mem:32"));
    assert!(asks_for_survey(&mut rig) && !asks_for_survey(&mut rig));
    let both = disk(1200, &[(&first, 900), (&second, 800)]);
    assert_eq!(
        killed(&rig.step(Input::DiskSurveyed(vec![both]))),
        std::slice::from_ref(&first)
    );
    assert!(!asks_for_survey(&mut rig));
    rig.exited(&first, 9);
    let with_sandbox = Shortage {
        largest_ended: 900 * MB,
        ..disk(1200, &[(&second, 800)])
    };
    let effects = survey(&mut rig, with_sandbox);
    assert!(killed(&effects).is_empty() && deletes(&effects));
    assert!(!asks_for_survey(&mut rig));
    rig.advance(1_000);
    assert_eq!(
        killed(&survey(&mut rig, disk(1200, &[(&second, 1700)]))),
        [second]
    );
}

#[test]
fn task_that_cannot_be_killed_does_not_protect_the_others() {
    let mut rig = AgentRig::attached();
    let [stuck, next] = ["stuck", "next"].map(|id| confined(&mut rig, id, "mem:32"));
    let both = disk(1200, &[(&stuck, 900), (&next, 800)]);
    assert_eq!(killed(&survey(&mut rig, both.clone())), [stuck]);
    rig.advance(10_000);
    assert_eq!(killed(&survey(&mut rig, both)), [next]);
}

/// A pod was evicted for using 92 KB with a request of 0 (kubernetes#91600).
#[test]
fn no_task_is_stopped_in_vain() {
    for (free, used, is_stopped) in [
        (0, 100, false),
        (0, 101, true),
        (900, 600, false),
        (900, 700, true),
        (500, 500, true),
    ] {
        let mut rig = AgentRig::attached();
        let task = confined(&mut rig, "t", "mem:32");
        let effects = survey(&mut rig, disk(free, &[(&task, used)]));
        let outcome = (!killed(&effects).is_empty(), deletes(&effects));
        assert_eq!(outcome, (is_stopped, !is_stopped), "{free} {used}");
    }
}

#[test]
fn unconfined_task_is_named_until_the_condition_clears() {
    let mut rig = AgentRig::attached();
    let task = run(&mut rig, "old", "mem:32", Confinement::NONE);
    let effects = survey(&mut rig, disk(0, &[(&task, 5000)]));
    assert!(killed(&effects).is_empty() && deletes(&effects));
    assert_eq!(
        condition(&effects),
        "full; task old exceeds its share most, and keeps running"
    );
    for _ in 0..2 {
        measure(&mut rig, Kind::DiskPressure, Finding::Good);
        rig.advance(rig.config.condition_recovery_period.0);
    }
    let again = measure(&mut rig, Kind::DiskPressure, Finding::Bad("full".into()));
    assert_eq!(condition(&again), "full");
}

#[test]
fn task_that_leaks_threads_is_stopped_once_they_are_short() {
    let mut rig = AgentRig::attached();
    let large = confined(&mut rig, "large", "mem:4000");
    let leak = confined(&mut rig, "leak", "mem:100");
    let counted = Shortage {
        of: Scarce::ProcessIds,
        supply: Supply {
            total: 8000,
            megabytes: 8000,
        },
        free: 0,
        lack: 500,
        used: [(large, 4200), (leak.clone(), 1000)].into(),
        largest_ended: 0,
    };
    let count = |rig: &mut AgentRig| killed(&rig.step(Input::ProcessesCounted(counted.clone())));
    assert!(count(&mut rig).is_empty());
    measure(&mut rig, Kind::PidPressure, Finding::Bad("few".into()));
    assert_eq!(count(&mut rig), std::slice::from_ref(&leak));
    let status = statuses(&rig.exited(&leak, 9)).remove(0);
    assert_eq!(status.reason(), Reason::ContainerLimitation);
    assert!(
        count(&mut rig).is_empty(),
        "this count is older than the exit"
    );
}

#[test]
fn process_limit_grows_with_the_memory_and_leaves_room_for_other_tasks() {
    for (total, megabytes, limit) in [
        (500_000, 128.0, 4096),
        (500_000, 6_400.0, 50_000),
        (500_000, 1e9, 500_000),
        (30_720, 128.0, 3840),
        (280, 128.0, 35),
    ] {
        let supply = Supply {
            total,
            megabytes: 64_000,
        };
        assert_eq!(supply.process_limit(megabytes), limit);
    }
}
