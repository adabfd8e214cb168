//! Tests that equivalent reports have equal digests and different reports do not.

use caprock_proto::caprock::session::{Attach, ReportedFramework, ReportedTask};
use caprock_proto::mesos::v1::{
    AgentInfo, ExecutorId, ExecutorInfo, FrameworkId, FrameworkInfo, TaskId, TaskInfo, TaskState,
    TaskStatus,
};
use proptest::prelude::*;
use proptest::sample::Index;

use super::Inventory;
use crate::{AgentCapabilities, Resources};

fn framework(number: u8) -> FrameworkInfo {
    FrameworkInfo {
        id: Some(FrameworkId {
            value: format!("f{number}"),
        }),
        name: format!("framework {number}"),
        ..FrameworkInfo::default()
    }
}

fn executor(framework: u8, number: u8) -> ExecutorInfo {
    ExecutorInfo {
        framework_id: Some(FrameworkId {
            value: format!("f{framework}"),
        }),
        executor_id: ExecutorId {
            value: format!("e{number}"),
        },
        ..ExecutorInfo::default()
    }
}

fn task(framework: u8, number: u8, launch_index: u64) -> ReportedTask {
    ReportedTask {
        info: Some(TaskInfo {
            task_id: TaskId {
                value: format!("t{number}"),
            },
            ..TaskInfo::default()
        }),
        framework_id: format!("f{framework}"),
        launch_index,
        ..ReportedTask::default()
    }
}

fn resources(cpus: u8) -> Resources {
    Resources::parse(&format!("cpus:{cpus};mem:512;ports:[1-9]"), "*").unwrap()
}

prop_compose! {
    fn reports()(
        tasks in prop::collection::btree_map((0..3_u8, 0..9_u8), 1..99_u64, 0..12),
        executors in prop::collection::btree_set((0..3_u8, 0..4_u8), 0..5),
        operations in prop::collection::btree_set(0..9_u8, 0..4),
        cpus in 1..9_u8,
    ) -> Attach {
        let mut used: Vec<u8> = tasks.keys().chain(&executors).map(|(f, _)| *f).collect();
        used.sort_unstable();
        used.dedup();
        let info = |number: u8| ReportedFramework { info: Some(framework(number)) };
        Attach {
            agent_id: "S1".to_owned(),
            info: Some(AgentInfo {
                hostname: "host".to_owned(),
                resources: resources(cpus).to_protos(),
                ..AgentInfo::default()
            }),
            version: "1".to_owned(),
            registration_id: "r".to_owned(),
            address: "host:5051".to_owned(),
            frameworks: used.into_iter().map(info).collect(),
            tasks: tasks.iter().map(|((f, t), index)| task(*f, *t, *index)).collect(),
            executors: executors.iter().map(|(f, e)| executor(*f, *e)).collect(),
            capabilities: AgentCapabilities::ALL.to_protos(),
            checkpointed_resources: Vec::new(),
            applied_operations: operations.iter().map(|o| vec![*o; 16].into()).collect(),
            ..Attach::default()
        }
    }
}

/// Returns an equivalent report with a different order and different task states.
fn reworded(mut attach: Attach) -> Attach {
    attach.frameworks.reverse();
    attach.tasks.reverse();
    attach.executors.reverse();
    attach.applied_operations.reverse();
    for task in &mut attach.tasks {
        task.latest_status = Some(TaskStatus {
            state: TaskState::TaskRunning as i32,
            ..TaskStatus::default()
        });
    }
    if let Some(info) = &mut attach.info {
        info.id = Some(caprock_proto::mesos::v1::AgentId {
            value: "S1".to_owned(),
        });
        attach.checkpointed_resources.clone_from(&info.resources);
        attach.checkpointed_resources.reverse();
    }
    attach
}

/// Returns the report with one significant change.
fn changed(mut attach: Attach, what: u8, at: Index) -> Attach {
    fn remove<T>(from: &mut Vec<T>, at: Index) -> bool {
        let some = !from.is_empty();
        if some {
            from.remove(at.index(from.len()));
        }
        some
    }
    let done = match what {
        0 => remove(&mut attach.tasks, at),
        1 => remove(&mut attach.executors, at),
        2 => remove(&mut attach.applied_operations, at),
        3 => remove(&mut attach.frameworks, at),
        4 => match attach.tasks.len() {
            0 => false,
            count => {
                attach.tasks[at.index(count)].launch_index += 100;
                true
            }
        },
        5 => match attach.frameworks.len() {
            0 => false,
            count => {
                let info = attach.frameworks[at.index(count)].info.as_mut();
                info.unwrap().name.push('x');
                true
            }
        },
        6 => {
            attach.checkpointed_resources = resources(10).to_protos();
            true
        }
        7 => {
            attach.version.push('x');
            true
        }
        8 => {
            attach.info.as_mut().unwrap().hostname.push('x');
            true
        }
        9 => {
            attach.capabilities.clear();
            true
        }
        _ => {
            attach.address.push('x');
            true
        }
    };
    if !done {
        attach.tasks.push(task(7, 7, 7));
    }
    attach
}

proptest! {
    #[test]
    fn equivalent_reports_have_equal_digests(attach in reports()) {
        let other = reworded(attach.clone());
        prop_assert_eq!(Inventory::of(&attach).digest(), Inventory::of(&other).digest());
    }

    #[test]
    fn differences_change_digest(attach in reports(), what in 0..11_u8, at in any::<Index>()) {
        let other = changed(attach.clone(), what, at);
        prop_assert_ne!(Inventory::of(&attach).digest(), Inventory::of(&other).digest());
    }
}
