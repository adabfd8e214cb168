//! Authorizes running tasks as a user, and viewing a user's frameworks, tasks and executors.

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_auth::acl::Action;
use caprock_model::TaskId;
use caprock_proto::mesos::v1::offer::Operation;
use caprock_proto::mesos::v1::{ExecutorInfo, TaskInfo};
use caprock_registry::{Executor, Framework, Task};

use super::Acls;

impl Acls {
    /// Returns the tasks of an ACCEPT that this principal may not run, and why.
    pub fn denied_tasks(
        &self,
        principal: Option<&str>,
        framework_user: &str,
        operations: &[Operation],
    ) -> BTreeMap<TaskId, String> {
        let launches = operations.iter().flat_map(|operation| &operation.launch);
        let groups = operations
            .iter()
            .flat_map(|operation| &operation.launch_group);
        let alone = launches.flat_map(|launch| &launch.task_infos);
        let alone = alone.map(|task| (task, task.executor.as_ref()));
        let grouped = groups.flat_map(|group| {
            let tasks = group.task_group.tasks.iter();
            tasks.map(move |task| (task, Some(&group.executor)))
        });
        let denied = alone.chain(grouped).filter_map(|(task, executor)| {
            let inherited = executor.and_then(executor_user).unwrap_or(framework_user);
            // A custom executor runs its own command, whichever user its tasks name.
            let is_custom = executor.is_some_and(|executor| executor.command.is_some());
            let user = [user_of(task).unwrap_or(inherited)]
                .into_iter()
                .chain(is_custom.then_some(inherited))
                .find(|user| !self.may_run_as(principal, user))?;
            let id = &task.task_id;
            let text = format!(
                "Task '{}' is not authorized to launch as user '{user}'",
                id.value
            );
            Some((TaskId::from(id), text))
        });
        denied.collect()
    }

    /// Returns whether this principal may run and change the jobs of a user. A file without
    /// `run_tasks` may rely on `register_frameworks` to keep a principal from running anything.
    pub fn may_run_job(&self, principal: Option<&str>, user: &str) -> bool {
        let acls = &self.common;
        self.may_run_as(principal, user)
            && (acls.mentions(Action::RunTasks)
                || acls.allows_some(Action::RegisterFrameworks, principal))
    }

    /// Returns whether this principal may run tasks as a user. Agents also accept a user ID, so `0`
    /// must not bypass an entry for `root`.
    fn may_run_as(&self, principal: Option<&str>, user: &str) -> bool {
        let allows = |user: &str| self.allows(Action::RunTasks, principal, Some(user));
        allows(user) && (user != "0" || allows("root"))
    }

    /// Returns the principal's restrictions, or `None` if it may see everything.
    pub fn viewer(self: &Arc<Self>, principal: Option<&str>) -> Option<Viewer> {
        (!self.common.hides_nothing()).then(|| Viewer {
            acls: Arc::clone(self),
            principal: principal.map(str::to_owned),
        })
    }
}

/// Returns the user that the task itself specifies, if any.
fn user_of(task: &TaskInfo) -> Option<&str> {
    let of_executor = task.executor.as_ref().and_then(executor_user);
    let command = task.command.as_ref();
    command
        .and_then(|command| command.user.as_deref())
        .or(of_executor)
}

fn executor_user(info: &ExecutorInfo) -> Option<&str> {
    info.command.as_ref()?.user.as_deref()
}

/// A reader from whom the ACLs hide something.
#[derive(Debug, Clone)]
pub struct Viewer {
    acls: Arc<Acls>,
    principal: Option<String>,
}

impl Viewer {
    fn principal(&self) -> Option<&str> {
        self.principal.as_deref()
    }

    /// Returns whether the reader may see a framework at all.
    pub fn sees_framework(&self, framework: &Framework) -> bool {
        let user = &framework.info.user;
        self.acls.common.may_view_framework(self.principal(), user)
    }

    /// Returns whether the reader may see a task of a framework that it sees.
    pub fn sees_task(&self, framework: &Framework, task: &Task) -> bool {
        let user = task.info.user();
        let user = user.as_ref().unwrap_or(&framework.info.user);
        self.acls.common.may_view_task(self.principal(), user)
    }

    /// Returns whether the reader may see an executor of a framework that it sees.
    pub fn sees_executor(&self, framework: &Framework, executor: &Executor) -> bool {
        let user = executor_user(&executor.info).unwrap_or(&framework.info.user);
        self.acls.common.may_view_executor(self.principal(), user)
    }
}

#[cfg(test)]
mod tests {
    use caprock_proto::MesosMessage;

    use super::*;

    fn acls(json: &str) -> Arc<Acls> {
        Arc::new(serde_json::from_str(json).unwrap())
    }

    #[test]
    fn tasks_run_as_allowed_users_only() {
        let acls = acls(
            r#"{"run_tasks":[
                {"principals":{"values":["ops"]},"users":{"type":"ANY"}},
                {"principals":{"type":"ANY"},"users":{"values":["nobody"]}},
                {"principals":{"type":"ANY"},"users":{"type":"NONE"}}]}"#,
        );
        let operation = |kind: &str, user: &str| {
            let task = format!(
                r#"{{"name":"t","task_id":{{"value":"t1"}},"agent_id":{{"value":"a"}},
                "command":{{"value":"true"{user}}}}}"#
            );
            let body = match kind {
                "LAUNCH" => format!(r#""launch":{{"task_infos":[{task}]}}"#),
                _ => format!(
                    r#""launch_group":{{"executor":{{"executor_id":{{"value":"e"}}}},
                    "task_group":{{"tasks":[{task}]}}}}"#
                ),
            };
            let json = format!(r#"{{"type":"{kind}",{body}}}"#);
            Operation::from_json(json.as_bytes()).unwrap()
        };
        for kind in ["LAUNCH", "LAUNCH_GROUP"] {
            let denied = |principal: &str, user: &str| {
                let operations = [operation(kind, user)];
                acls.denied_tasks(Some(principal), "root", &operations)
                    .len()
            };
            assert_eq!(denied("ops", ""), 0);
            assert_eq!(denied("dev", ""), 1);
            assert_eq!(denied("dev", r#","user":"nobody""#), 0);
            assert_eq!(denied("dev", r#","user":"root""#), 1);
        }
    }

    #[test]
    fn executor_of_a_task_group_needs_an_allowed_user_too() {
        let acls = acls(r#"{"role_bindings":[{"role":"submitter","principals":["ann"]}]}"#);
        for (framework, executor, task, is_allowed) in [
            ("ann", Some("root"), None, false),
            ("ann", Some("root"), Some("ann"), false),
            ("root", None, Some("ann"), false),
            ("root", Some("ann"), None, true),
            ("ann", None, None, true),
        ] {
            let command = |user: Option<&str>| match user {
                Some(user) => format!(r#"{{"value":"true","user":"{user}"}}"#),
                None => r#"{"value":"true"}"#.to_owned(),
            };
            let (executor, task) = (command(executor), command(task));
            let json = format!(
                r#"{{"type":"LAUNCH_GROUP","launch_group":{{
                "executor":{{"executor_id":{{"value":"e"}},"command":{executor}}},
                "task_group":{{"tasks":[{{"name":"t","task_id":{{"value":"t"}},
                "agent_id":{{"value":"a"}},"command":{task}}}]}}}}}}"#
            );
            let operations = [Operation::from_json(json.as_bytes()).unwrap()];
            let denied = acls.denied_tasks(Some("ann"), framework, &operations);
            assert_eq!(denied.is_empty(), is_allowed, "{framework}: {json}");
        }
    }

    #[test]
    fn user_id_zero_counts_as_root() {
        let acls =
            acls(r#"{"run_tasks":[{"principals":{"type":"NONE"},"users":{"values":["root"]}}]}"#);
        assert!(acls.may_run_job(None, "nobody"));
        assert!(!acls.may_run_job(None, "0"));
    }

    #[test]
    fn without_lists_nothing_is_hidden() {
        assert!(acls("{}").viewer(Some("a")).is_none());
        assert!(acls(r#"{"permissive":false}"#).viewer(None).is_some());
        let some = r#"{"view_tasks":[{"principals":{"type":"ANY"},"users":{"type":"NONE"}}]}"#;
        assert!(acls(some).viewer(None).is_some());
    }
}
