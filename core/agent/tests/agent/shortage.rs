//! Which task the agent stops when disk space, inodes or process IDs run out, and what becomes
//! of a task that it cannot start.

use caprock_agent_core::conditions::{Finding, Kind, Reading};
use caprock_agent_core::effect::refuse_unrecorded;
use caprock_agent_core::shortage::{Scarce, Shortage, Supply};
use caprock_agent_core::{Effect, Effects, Input, Signal};
use caprock_core_testing::agent::*;
use caprock_model::{Confinement, ContainerId, Resources};
use caprock_proto::caprock::session::{Launch, order::Order};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{FrameworkInfo, TaskInfo, TaskState, framework_info};
use proptest::prelude::*;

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

/// Reports a full disk. If the agent asks for a survey, returns the containers that it has stopped.
fn requested_survey(rig: &mut AgentRig) -> Option<Vec<ContainerId>> {
    let effects = measure(rig, Kind::DiskPressure, Finding::Bad("full".into()));
    effects.iter().find_map(|it| match it {
        Effect::FreeDiskSpace { stopped, .. } => Some(stopped.clone()),
        _ => None,
    })
}

fn asks_for_survey(rig: &mut AgentRig) -> bool {
    requested_survey(rig).is_some()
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
        lack: 1600_u64.saturating_sub(free) * MB,
        used: used
            .iter()
            .map(|(id, it)| ((*id).clone(), it * MB))
            .collect(),
        logs: [].into(),
        volumes: [].into(),
        finished: [].into(),
    }
}

/// Describes a disk on which all that the tasks use is in their volumes.
fn volumes(free: u64, used: &[(&ContainerId, u64)]) -> Shortage {
    let measured = disk(free, used);
    Shortage {
        used: [].into(),
        volumes: measured.used.clone(),
        ..measured
    }
}

fn survey(rig: &mut AgentRig, shortage: Shortage) -> Effects {
    rig.advance(1_000);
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
fn task_with_the_largest_excess_is_stopped_and_named() {
    let mut rig = AgentRig::attached();
    let db = confined(&mut rig, "db", "mem:32;disk:4800");
    let filler = confined(&mut rig, "filler", "mem:32");
    let effects = survey(&mut rig, disk(1200, &[(&db, 5010), (&filler, 500)]));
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
    assert_eq!(requested_survey(&mut rig), Some(vec![first]));
    let effects = rig.step(Input::DiskSurveyed(Vec::new()));
    assert!(killed(&effects).is_empty() && !deletes(&effects));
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
    assert_eq!(
        killed(&survey(&mut rig, both.clone())),
        std::slice::from_ref(&stuck)
    );
    rig.advance(10_000);
    assert_eq!(killed(&survey(&mut rig, both)), [next]);
}

#[test]
fn idle_task_is_stopped_for_the_files_of_tasks_but_not_for_others() {
    for (finished, is_stopped) in [(450, true), (0, false)] {
        let mut rig = AgentRig::attached();
        let hoard = confined(&mut rig, "hoard", "mem:32");
        rig.step(Input::DiskMeasured(vec![disk(1650, &[(&hoard, 1500)])]));
        let mut measured = disk(1200, &[(&hoard, 1500)]);
        measured.finished.insert("done".into(), finished * MB);
        let effects = survey(&mut rig, measured.clone());
        assert_eq!(killed(&effects).len(), usize::from(is_stopped));
        assert!(!deletes(&effects));
        if !is_stopped {
            rig.restart(alive);
            rig.attach();
            assert!(killed(&survey(&mut rig, measured.clone())).is_empty());
            rig.advance(5_000);
            let effects = survey(&mut rig, measured);
            assert!(killed(&effects).is_empty() && deletes(&effects));
        }
    }
}

#[test]
fn next_survey_deletes_the_logs_of_tasks_beyond_their_request() {
    let mut rig = AgentRig::attached();
    let web = confined(&mut rig, "web", "mem:32");
    let shop = confined(&mut rig, "shop", "mem:32;disk:500");
    let mut measured = disk(1200, &[]);
    measured.logs = [(web.clone(), 400 * MB), (shop, 400 * MB)].into();
    let effects = survey(&mut rig, measured);
    assert!(killed(&effects).is_empty() && !deletes(&effects));
    let effects = measure(&mut rig, Kind::DiskPressure, Finding::Bad("full".into()));
    let owners = effects.into_iter().find_map(|it| match it {
        Effect::FreeDiskSpace { logs, .. } => Some(logs),
        _ => None,
    });
    assert_eq!(owners, Some(vec![web]));
}

/// Evicting a pod freed nothing, because its files were on the host (kubernetes#35017).
#[test]
fn excess_of_a_volume_counts_only_while_it_grows() {
    for (steps, is_stopped) in [
        ([(300, 2700), (300, 2700), (290, 2710)], false),
        ([(300, 2700), (240, 2760), (150, 2850)], true),
        ([(300, 2700), (900, 2100), (400, 2600)], true),
        ([(700, 500), (500, 700), (300, 900)], false),
        // It grew while its excess was small, and something else has written since.
        ([(1000, 1100), (800, 1300), (100, 1300)], false),
    ] {
        let mut rig = AgentRig::attached();
        let db = confined(&mut rig, "db", "mem:32;disk:1000");
        let stops = steps.map(|(free, used)| {
            !killed(&survey(&mut rig, volumes(free, &[(&db, used)]))).is_empty()
        });
        assert_eq!(stops, [false, false, is_stopped], "{steps:?}");
    }
}

#[test]
fn surveys_pause_while_nothing_changes() {
    let mut rig = AgentRig::attached();
    survey(&mut rig, disk(1200, &[]));
    survey(&mut rig, disk(1200, &[]));
    assert!(!asks_for_survey(&mut rig));
    survey(&mut rig, disk(900, &[]));
    assert!(asks_for_survey(&mut rig));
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
        logs: [].into(),
        volumes: [].into(),
        finished: [].into(),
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

fn job_runner() -> FrameworkInfo {
    FrameworkInfo {
        id: Some("caprock-jobs-1".into()),
        name: "jobs".to_owned(),
        principal: None,
        ..with_capabilities(&[framework_info::capability::Type::PartitionAware])
    }
}

#[test]
fn delayed_task_of_a_job_is_dropped_and_that_of_a_framework_is_not() {
    for (owner, is_dropped) in [(job_runner(), true), (framework(), false)] {
        let mut rig = AgentRig::attached();
        let effects = rig.launch_of(owner, task("t"), true);
        let container = launches(&effects).remove(0).container;
        let effects = rig.step(Input::LaunchDelayed {
            container: container.clone(),
            cause: "too few".to_owned(),
        });
        assert_eq!(killed(&effects).len(), usize::from(is_dropped));
        if is_dropped {
            let message = "destroyed".to_owned();
            let status = statuses(&rig.step(Input::ContainerFailed { container, message }));
            assert_eq!(states(&status), [TaskState::TaskDropped]);
            assert!(status[0].message().ends_with("too few"), "{status:?}");
        }
    }
}

#[test]
fn task_of_a_job_is_dropped_while_checkpoints_cannot_be_written() {
    let mut rig = AgentRig::attached();
    let mut effects = rig.launch_of(job_runner(), task("t"), true);
    let answers = refuse_unrecorded(&mut effects, "disk full").into_iter();
    let reported = Vec::from_iter(answers.flat_map(|it| statuses(&rig.step(it))));
    assert_eq!(states(&reported), [TaskState::TaskDropped]);
}

/// A task on a simulated disk. All amounts are megabytes.
#[derive(Debug, Clone)]
struct Writer {
    request: u64,
    used: u64,
    /// What it writes between two measurements.
    rate: u64,
    is_confined: bool,
    writes_to_volume: bool,
}

fn writer() -> impl Strategy<Value = Writer> {
    let amount = |most: u64| prop_oneof![Just(0), 1..most];
    let parts = (amount(6000), amount(5000), amount(250), any::<[bool; 2]>());
    parts.prop_map(
        |(request, used, rate, [is_confined, writes_to_volume])| Writer {
            request,
            used,
            rate,
            is_confined,
            writes_to_volume,
        },
    )
}

/// Runs the tasks for one measurement per entry of `foreign`, which is what other programs write.
/// Returns the tasks as they were when they were stopped, and the least free space.
fn simulate(writers: Vec<Writer>, mut free: u64, foreign: &[u64]) -> (Vec<Writer>, u64) {
    let mut rig = AgentRig::attached();
    let mut running = Vec::new();
    for (index, it) in writers.into_iter().enumerate() {
        let confinement = if it.is_confined {
            Confinement::FULL
        } else {
            Confinement::NONE
        };
        let resources = format!("mem:32;disk:{}", it.request);
        running.push((
            run(&mut rig, &format!("t{index}"), &resources, confinement),
            it,
        ));
    }
    let (mut stopped, mut least) = (Vec::new(), free);
    for written in foreign {
        let used = Vec::from_iter(running.iter().map(|(id, it)| (id, it.used)));
        let mut measured = disk(free, &used);
        for (id, _) in running.iter().filter(|(_, it)| it.writes_to_volume) {
            measured.volumes.extend(measured.used.remove_entry(id));
        }
        if measured.lack > 0 {
            let victims = killed(&survey(&mut rig, measured));
            assert!(victims.len() <= 1, "{victims:?}");
            for (id, it) in running.extract_if(.., |(id, _)| victims.contains(id)) {
                let effects = rig.exited(&id, 9);
                rig.acknowledge_all(&effects);
                free += if it.writes_to_volume { 0 } else { it.used };
                stopped.push(it);
            }
        }
        free = free.saturating_sub(*written);
        for (_, it) in &mut running {
            it.used += it.rate.min(free);
            free = free.saturating_sub(it.rate);
        }
        least = least.min(free);
    }
    (stopped, least)
}

proptest! {
    #[test]
    fn only_confined_tasks_beyond_their_request_are_stopped(
        writers in prop::collection::vec(writer(), 1..7),
        free in 0..4000_u64,
        foreign in prop::collection::vec(prop_oneof![4 => Just(0), 1 => 0..900_u64], 40),
    ) {
        for it in simulate(writers, free, &foreign).0 {
            prop_assert!(it.is_confined && it.used > it.request, "{it:?}");
            prop_assert!(it.rate > 0 || !it.writes_to_volume, "{it:?}");
        }
    }

    #[test]
    fn tasks_that_leave_most_of_the_rest_are_not_stopped_for_an_earlier_shortage(
        mut writers in prop::collection::vec(writer(), 1..7),
        free in 100..1500_u64,
        steps in 2..40_u64,
    ) {
        let rate = free / 2 / steps / writers.len() as u64;
        writers.iter_mut().for_each(|it| (it.rate, it.used) = (rate, it.request));
        let foreign = Vec::from_iter((0..steps).map(|_| 0));
        prop_assert!(simulate(writers, free, &foreign).0.is_empty());
    }

    #[test]
    fn task_that_keeps_writing_among_idle_ones_is_stopped_before_the_disk_is_full(
        mut writers in prop::collection::vec(writer(), 1..7),
        chosen: prop::sample::Index,
        rate in 40..250_u64,
        free in 1000..3000_u64,
    ) {
        writers.iter_mut().for_each(|it| it.rate = 0);
        let filler = chosen.get_mut(&mut writers);
        (filler.rate, filler.request, filler.is_confined) = (rate, 0, true);
        let (stopped, least) = simulate(writers, free, &[0; 1000]);
        prop_assert!(stopped.iter().any(|it| it.rate == rate));
        prop_assert!(least > 0);
    }
}
