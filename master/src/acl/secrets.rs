//! Authorizes the management of secrets, and their use in tasks.

use std::collections::BTreeMap;

use caprock_auth::acl::Action;
use caprock_model::TaskId;
use caprock_model::secrets::HasSecrets;
use caprock_proto::mesos::v1::offer::Operation;

use super::Acls;

impl Acls {
    /// Returns whether this principal may pass a secret to a task.
    pub fn may_use_secret(&self, principal: Option<&str>, name: &str) -> bool {
        self.allows(Action::UseSecrets, principal, Some(name))
    }

    /// Returns whether this principal may set and delete a secret.
    pub fn may_manage_secret(&self, principal: Option<&str>, name: &str) -> bool {
        self.allows(Action::ManageSecrets, principal, Some(name))
    }

    /// Returns the tasks of an ACCEPT that refer to a secret which this principal may not use, and
    /// why.
    pub fn tasks_with_denied_secrets(
        &self,
        principal: Option<&str>,
        operations: &[Operation],
    ) -> BTreeMap<TaskId, String> {
        let mut denied = BTreeMap::new();
        if self.common.allows_all(Action::UseSecrets, principal) {
            return denied;
        }
        for operation in operations {
            let group = operation.launch_group.as_ref();
            let shared = group.map(|group| group.executor.clone()).secret_names();
            let alone = operation.launch.iter().flat_map(|it| &it.task_infos);
            for task in alone.chain(group.iter().flat_map(|it| &it.task_group.tasks)) {
                let own = task.clone().secret_names();
                let mut names = own.iter().chain(&shared);
                if let Some(name) = names.find(|name| !self.may_use_secret(principal, name)) {
                    let id = TaskId::from(&task.task_id);
                    let text = format!("Task '{id}' is not authorized to use the secret '{name}'");
                    denied.insert(id, text);
                }
            }
        }
        denied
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
        let acls: Acls = serde_json::from_value(acls).unwrap();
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
            (group("ann/db", "ann/db"), true),
            (group("db", "ann/db"), false),
            (group("ann/db", "db"), false),
        ] {
            let parsed = Operation::from_json(operation.to_string().as_bytes()).unwrap();
            let denied = acls.tasks_with_denied_secrets(Some("ann"), &[parsed]);
            assert_eq!(denied.is_empty(), is_allowed, "{operation}");
        }
    }
}
