//! Authorizes the use of secrets in the tasks of frameworks.

use std::collections::BTreeMap;

use caprock_auth::acl::{Action, Rights};
use caprock_model::secrets::HasSecrets;
use caprock_model::{FrameworkId, TaskId, team};
use caprock_proto::caprock::session::Attach;
use caprock_proto::mesos::v1::Secret;
use caprock_proto::mesos::v1::offer::Operation;
use caprock_registry::Registry;

/// Makes the secrets of an ACCEPT refer to those of the framework's team. Returns the tasks
/// with a secret that this principal may not use there, and why.
pub(crate) fn resolve(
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

/// Clears the secret references of reported tasks that are not in the log. The leader adopts such
/// tasks without an ACL check, so an agent could otherwise obtain any secret by reporting an
/// invented task.
pub fn disown_references(registry: &Registry, attach: &mut Attach) {
    for reported in &mut attach.tasks {
        let Some(info) = &mut reported.info else {
            continue;
        };
        if info.secret_names().is_empty() {
            continue;
        }
        let framework = registry.framework(&FrameworkId::from(reported.framework_id.as_str()));
        let id = TaskId::from(&info.task_id);
        let known = framework.and_then(|it| it.tasks.get(&id).or(it.unreachable_tasks.get(&id)));
        let is_same = known.is_some_and(|task| task.agent_id.as_str() == attach.agent_id);
        let logged = known.filter(|_| is_same);
        let logged = logged.map(|it| it.info.without_resources()).secret_names();
        info.visit_secrets(&mut |secret| {
            if let Some(reference) = &mut secret.reference
                && !logged.contains(&reference.name)
            {
                reference.name.clear();
            }
        });
    }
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
