//! Authorizes the use of secrets in the tasks of frameworks.

use std::collections::BTreeMap;

use caprock_auth::acl::{Action, Rights};
use caprock_model::secrets::HasSecrets;
use caprock_model::{TaskId, team};
use caprock_proto::mesos::v1::Secret;
use caprock_proto::mesos::v1::offer::Operation;

/// Makes the secrets of an ACCEPT refer to those of the framework's team. Returns the tasks
/// with a secret that this principal may not use there, and why.
pub(super) fn resolve(
    rights: &Rights,
    team: Option<&str>,
    operations: &mut [Operation],
) -> BTreeMap<TaskId, String> {
    let mut denied = BTreeMap::new();
    let first_denied = |message: &mut dyn HasSecrets| {
        let mut found = None;
        message.visit_secrets(&mut |secret: &mut Secret| {
            let Some(reference) = &mut secret.reference else {
                return;
            };
            reference.name = team::resolve(&reference.name, team);
            let name = reference.name.as_str();
            let is_allowed =
                team::split(name).1 == team && rights.allows(Action::UseSecrets, Some(name));
            if !is_allowed {
                found.get_or_insert_with(|| name.to_owned());
            }
        });
        found
    };
    for operation in operations {
        let group = operation.launch_group.as_mut();
        let shared = group.and_then(|group| first_denied(&mut group.executor));
        let alone = operation.launch.iter_mut();
        let alone = alone.flat_map(|it| &mut it.task_infos);
        let grouped = operation.launch_group.iter_mut();
        for task in alone.chain(grouped.flat_map(|it| &mut it.task_group.tasks)) {
            if let Some(name) = first_denied(task).or_else(|| shared.clone()) {
                let id = TaskId::from(&task.task_id);
                let text = format!("Task '{id}' is not authorized to use the secret '{name}'");
                denied.insert(id, text);
            }
        }
    }
    denied
}

#[cfg(test)]
mod tests {
    use caprock_proto::MesosMessage;
    use serde_json::json;

    use super::*;

    #[test]
    fn secrets_of_a_task_and_of_its_group_need_permission() {
        let acls = json!({"role_bindings": [{"role": "submitter", "principals": ["ann"]}]});
        let ann = Rights::new(serde_json::from_value(acls).unwrap(), Some("ann"));
        let command = |name: &str| {
            let secret = json!({"type": "REFERENCE", "reference": {"name": name}});
            json!({"environment": {"variables": [{"name": "A", "secret": secret}]}})
        };
        let task = |name| {
            json!({"name": "t", "task_id": {"value": "t"}, "agent_id": {"value": "a"},
                   "command": command(name)})
        };
        let alone = |name| json!({"launch": {"task_infos": [task(name)]}});
        let group = |shared, own| {
            let executor = json!({"executor_id": {"value": "e"}, "command": command(shared)});
            json!({"launch_group": {"executor": executor, "task_group": {"tasks": [task(own)]}}})
        };
        for (operation, is_allowed) in [
            (alone("ann/db"), true),
            (alone("db"), false),
            (alone("ann/db@shop"), false),
            (group("ann/db", "ann/db"), true),
            (group("db", "ann/db"), false),
            (group("ann/db", "db"), false),
        ] {
            let parsed = Operation::from_json(operation.to_string().as_bytes()).unwrap();
            let denied = resolve(&ann, None, &mut [parsed]);
            assert_eq!(denied.is_empty(), is_allowed, "{operation}");
        }
    }
}
