//! Tasks and calls that a small agent can actually run. The examples in `caprock-proto` set every
//! field and so request too many resources.

use caprock_proto::MesosMessage;
use caprock_proto::mesos::v1::scheduler::Call;
use caprock_proto::mesos::v1::{ExecutorInfo, FrameworkInfo, TaskGroupInfo, TaskInfo};

/// The framework's ID.
pub const FRAMEWORK: &str = "2c7d-0003";

pub(crate) fn read<T: MesosMessage>(json: &str) -> T {
    T::from_json(json.as_bytes()).expect("the examples are right")
}

/// Returns a framework with every setting that affects status updates and resources.
pub fn framework() -> FrameworkInfo {
    read(
        r#"{"user":"u","name":"n","roles":["web"],"failover_timeout":60,"checkpoint":true,
            "id":{"value":"2c7d-0003"},
            "capabilities":[{"type":"MULTI_ROLE"},{"type":"PARTITION_AWARE"},
                            {"type":"RESERVATION_REFINEMENT"}]}"#,
    )
}

const RESOURCES: &str = r#"[
    {"name":"cpus","type":"SCALAR","scalar":{"value":0.5},"allocation_info":{"role":"web"}},
    {"name":"mem","type":"SCALAR","scalar":{"value":32},"allocation_info":{"role":"web"}}]"#;

const EXECUTOR: &str = r#""framework_id":{"value":"2c7d-0003"},
    "shutdown_grace_period":{"nanoseconds":5000000000}"#;

/// Returns a command task, one with a kill policy and a health check, and one of a custom executor.
pub fn tasks() -> Vec<TaskInfo> {
    let task = |id: &str, rest: &str| {
        read(&format!(
            r#"{{"name":"{id}","task_id":{{"value":"{id}"}},"agent_id":{{"value":"S0"}},
                "resources":{RESOURCES},{rest}}}"#
        ))
    };
    let custom = format!(
        r#""executor":{{"type":"CUSTOM","executor_id":{{"value":"e"}},{EXECUTOR},
            "command":{{"value":"serve"}},"resources":{RESOURCES}}}"#
    );
    vec![
        task("t1", r#""command":{"value":"true"}"#),
        task(
            "t2",
            r#""command":{"value":"sleep 9"},
               "kill_policy":{"grace_period":{"nanoseconds":1000000000}},
               "health_check":{"type":"COMMAND","command":{"value":"true"},"timeout_seconds":1}"#,
        ),
        task("t3", &custom),
    ]
}

/// Returns a pod of two tasks, and its executor.
pub fn pod() -> (ExecutorInfo, TaskGroupInfo) {
    let executor = format!(
        r#"{{"type":"DEFAULT","executor_id":{{"value":"pod"}},{EXECUTOR},
            "resources":{RESOURCES}}}"#
    );
    let tasks = tasks();
    let mut tasks = vec![tasks[0].clone(), tasks[1].clone()];
    for (task, name) in tasks.iter_mut().zip(["p1", "p2"]) {
        task.task_id.value = name.to_owned();
    }
    (read(&executor), TaskGroupInfo { tasks })
}

const UUID: &str = r#""uuid":"dXV1dXV1dXV1dXV1dXV1dQ==""#;

/// Returns scheduler calls that act on offers and tasks.
pub fn scheduler_calls() -> Vec<Call> {
    let id = r#""framework_id":{"value":"2c7d-0003"}"#;
    let accept = |operations: &str| {
        format!(
            r#"{{"type":"ACCEPT",{id},"accept":{{"offer_ids":[{{"value":"O"}}],
                "operations":[{operations}],"filters":{{"refuse_seconds":0}}}}}}"#
        )
    };
    let launch = |tasks: &[TaskInfo]| {
        let list: Vec<_> = tasks.iter().map(MesosMessage::to_json).collect();
        format!(
            r#"{{"type":"LAUNCH","launch":{{"task_infos":[{}]}}}}"#,
            list.join(",")
        )
    };
    let reserved = r#"{"name":"disk","type":"SCALAR","scalar":{"value":10},
        "allocation_info":{"role":"web"},"reservations":[{"type":"DYNAMIC","role":"web"}]"#;
    let reserve = format!(
        r#"{{"type":"RESERVE","id":{{"value":"op1"}},"reserve":{{"resources":[{reserved}}}]}}}}"#
    );
    let create = format!(
        r#"{{"type":"CREATE","create":{{"volumes":[{reserved},
            "disk":{{"persistence":{{"id":"v"}},
                     "volume":{{"container_path":"p","mode":"RW"}}}}}}]}}}}"#
    );
    let (executor, group) = pod();
    let group = format!(
        r#"{{"type":"LAUNCH_GROUP","launch_group":{{"executor":{},"task_group":{}}}}}"#,
        executor.to_json(),
        group.to_json()
    );
    let tasks = tasks();
    let about = r#""task_id":{"value":"t1"},"agent_id":{"value":"S0"}"#;
    [
        accept(&launch(&tasks)),
        accept(&launch(&tasks[..1])),
        accept(&group),
        accept(&format!("{reserve},{create},{}", launch(&tasks[..1]))),
        format!(r#"{{"type":"KILL",{id},"kill":{{{about}}}}}"#),
        format!(r#"{{"type":"RECONCILE",{id},"reconcile":{{"tasks":[{{{about}}}]}}}}"#),
        format!(r#"{{"type":"ACKNOWLEDGE",{id},"acknowledge":{{{about},{UUID}}}}}"#),
        format!(r#"{{"type":"REVIVE",{id}}}"#),
        format!(r#"{{"type":"TEARDOWN",{id}}}"#),
    ]
    .iter()
    .map(|json| read(json))
    .collect()
}
