//! The states of persistent volumes, and the tasks that wait for them.

use caprock_agent_core::checkpoint::{Key, decode, encode};
use caprock_agent_core::effect::refuse_unrecorded;
use caprock_agent_core::{Effect, Effects, Input, VolumeOutcome, VolumeStep};
use caprock_core_testing::agent::*;
use caprock_model::Resources;
use caprock_proto::caprock::checkpoint::record::Record;
use caprock_proto::caprock::session::{AcknowledgeOperation, VolumeProblem, order::Order};
use caprock_proto::mesos::v1::offer::{Operation, operation};
use caprock_proto::mesos::v1::{self, Resource, TaskState, resource};

use crate::health::report;
use crate::operations::{apply, reports, reserve, reserved};

fn volume(size: u32, id: &str) -> Resource {
    let mut disk = reserved(&format!("disk:{size}")).remove(0);
    disk.disk = Some(resource::DiskInfo {
        persistence: Some(resource::disk_info::Persistence {
            id: id.to_string(),
            principal: None,
        }),
        volume: Some(v1::Volume {
            mode: v1::volume::Mode::Rw as i32,
            container_path: "data".to_string(),
            ..v1::Volume::default()
        }),
        ..resource::DiskInfo::default()
    });
    disk
}

fn create(volume: Resource) -> Operation {
    let volumes = vec![volume];
    Operation {
        r#type: Some(operation::Type::Create as i32),
        create: Some(operation::Create { volumes }),
        ..Operation::default()
    }
}

fn destroy(volume: Resource) -> Operation {
    let volumes = vec![volume];
    Operation {
        r#type: Some(operation::Type::Destroy as i32),
        destroy: Some(operation::Destroy { volumes }),
        ..Operation::default()
    }
}

/// Creates an agent that has reserved disk space.
fn rig_with_disk() -> AgentRig {
    let mut config = config();
    let total = Resources::parse("cpus:8;mem:4096;disk:64", "*").unwrap();
    config.info.resources = total.to_protos();
    let mut rig = AgentRig::with(config);
    rig.attach();
    apply(&mut rig, 1, reserve("disk:64"));
    rig
}

/// Creates an agent that has the volume `v`.
fn rig_with_volume() -> AgentRig {
    let mut rig = rig_with_disk();
    let effects = apply(&mut rig, 2, create(volume(64, "v")));
    let effects = answer(&mut rig, &effects, VolumeStep::Create, VolumeOutcome::Done);
    let status = reports(&effects).remove(0).status.unwrap();
    rig.order(Order::AcknowledgeOperation(AcknowledgeOperation {
        framework_id: FRAMEWORK.to_string(),
        operation_uuid: vec![2; 16].into(),
        status_uuid: status.uuid.unwrap().value,
    }));
    rig
}

/// Checks that the shell is asked for only this step, and answers.
fn answer(rig: &mut AgentRig, effects: &Effects, step: VolumeStep, with: VolumeOutcome) -> Effects {
    let mut asked = effects.iter().filter_map(|effect| match effect {
        Effect::TendVolume(work) if work.step != VolumeStep::Unmark => Some(work.clone()),
        _ => None,
    });
    let work = asked.next().unwrap();
    assert_eq!((work.step, asked.next()), (step, None));
    rig.step(Input::VolumeTended(work, with))
}

fn absent() -> VolumeOutcome {
    VolumeOutcome::Absent("no disk".into())
}

fn problems(effects: &Effects) -> Vec<VolumeProblem> {
    report(effects).unwrap().volume_problems
}

fn launch_on_volume(rig: &mut AgentRig) -> Effects {
    let mut task = task("t1");
    task.resources.push(volume(64, "v"));
    rig.launch(task)
}

#[test]
fn renamed_volume_is_moved_and_neither_created_nor_deleted() {
    let mut rig = rig_with_volume();
    let rename = Operation {
        r#type: Some(operation::Type::Reserve as i32),
        reserve: Some(operation::Reserve {
            source: vec![volume(64, "v")],
            resources: vec![volume(64, "w")],
        }),
        ..Operation::default()
    };
    let places = |effects: &Effects| -> Vec<(String, Option<String>)> {
        let asked = effects.iter().filter_map(|effect| match effect {
            Effect::TendVolume(work) => Some(work.clone()),
            _ => None,
        });
        let ids = asked.map(|work| (work.volume.id, work.former.map(|it| it.id)));
        ids.collect()
    };
    let effects = apply(&mut rig, 3, rename);
    assert_eq!(places(&effects), [("w".into(), Some("v".into()))]);
    answer(&mut rig, &effects, VolumeStep::Check, VolumeOutcome::Done);
    let mut task = task("t1");
    task.resources.push(volume(64, "w"));
    assert_eq!(places(&rig.launch(task)), [("w".into(), None)]);
}

#[test]
fn creation_follows_the_checkpoint_and_precedes_the_report() {
    let mut rig = rig_with_disk();
    let effects = apply(&mut rig, 2, create(volume(64, "v")));
    assert!(matches!(effects[0], Effect::Checkpoint(_)) && reports(&effects).is_empty());
    // It is unknown whether the directory was created before the agent went down.
    let effects = rig.restart(alive);
    answer(&mut rig, &effects, VolumeStep::Create, VolumeOutcome::Done);
    let effects = rig.restart(alive);
    answer(&mut rig, &effects, VolumeStep::Check, absent());
}

#[test]
fn task_waits_for_a_missing_volume_and_starts_when_it_returns() {
    let mut rig = rig_with_volume();
    let effects = launch_on_volume(&mut rig);
    assert!(launches(&effects).is_empty());
    let mut effects = answer(&mut rig, &effects, VolumeStep::Check, absent());
    assert_eq!(problems(&effects)[0].id, "v");
    for _ in 0..100 {
        assert!(launches(&effects).is_empty() && statuses(&effects).is_empty());
        rig.ping(true);
        let asked = rig.advance(2_000);
        effects = answer(&mut rig, &asked, VolumeStep::Check, absent());
    }
    let effects = rig.advance(2_000);
    let effects = answer(&mut rig, &effects, VolumeStep::Check, VolumeOutcome::Done);
    assert_eq!(problems(&effects), []);
    let mount = launches(&effects).remove(0).volumes.remove(0);
    assert_eq!(mount.container_path, "data");
    assert_eq!((&*mount.volume.role, &*mount.volume.id), ("eng", "v"));
}

#[test]
fn task_that_waits_for_its_volume_can_be_killed() {
    let mut rig = rig_with_volume();
    let asked = launch_on_volume(&mut rig);
    rig.acknowledge_all(&asked);
    assert_eq!(
        states(&statuses(&rig.kill("t1", None))),
        [TaskState::TaskKilled]
    );
    let effects = answer(&mut rig, &asked, VolumeStep::Check, VolumeOutcome::Done);
    assert!(launches(&effects).is_empty());
}

#[test]
fn successor_of_a_volume_waits_until_the_old_data_is_deleted() {
    let mut rig = rig_with_volume();
    let effects = apply(&mut rig, 3, destroy(volume(64, "v")));
    let busy = || VolumeOutcome::Failed("busy".into());
    let effects = answer(&mut rig, &effects, VolumeStep::Delete, busy());
    assert!(problems(&effects)[0].is_destroyed && reports(&effects).len() == 1);
    let effects = apply(&mut rig, 4, create(volume(64, "v")));
    answer(&mut rig, &effects, VolumeStep::Delete, busy());
    let effects = rig.restart(alive);
    let effects = answer(&mut rig, &effects, VolumeStep::Delete, VolumeOutcome::Done);
    answer(&mut rig, &effects, VolumeStep::Create, VolumeOutcome::Done);
    let effects = rig.restart(alive);
    answer(&mut rig, &effects, VolumeStep::Check, VolumeOutcome::Done);
}

#[test]
fn volume_of_an_earlier_release_is_marked_but_never_created() {
    let mut rig = rig_with_volume();
    let stored = rig.disk.get_mut(&Key::Converted.encode()).unwrap();
    let Ok(Record::Converted(mut record)) = decode(stored) else {
        panic!("no record");
    };
    (record.volumes, record.tracks_volumes) = (Vec::new(), false);
    *stored = encode(Record::Converted(record));
    for outcome in [absent(), VolumeOutcome::Done] {
        let effects = rig.restart(alive);
        answer(&mut rig, &effects, VolumeStep::Mark, outcome);
    }
    let effects = rig.restart(alive);
    answer(&mut rig, &effects, VolumeStep::Check, VolumeOutcome::Done);
}

#[test]
fn without_checkpoints_tasks_are_killed_but_nothing_is_started_or_confirmed() {
    let mut rig = rig_with_volume();
    rig.run(task("old"));
    let mut effects = rig.launch(task("new"));
    effects.extend(apply(&mut rig, 3, destroy(volume(64, "v"))));
    effects.extend(apply(&mut rig, 4, reserve("cpus:1")));
    effects.extend(rig.kill("old", None));
    let answers = refuse_unrecorded(&mut effects, "read-only");
    assert!(launches(&effects).is_empty() && reports(&effects).is_empty());
    assert_eq!(signals(&effects).len(), 1);
    assert!(matches!(
        answers[..],
        [
            Input::ContainerFailed { .. },
            Input::VolumeTended(_, VolumeOutcome::Failed(_))
        ]
    ));
}
