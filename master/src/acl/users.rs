//! Authorizes running tasks as a user, and seeing what a user runs.

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_http::acl::Action;
use caprock_model::TaskId;
use caprock_proto::mesos::v1::offer::Operation;
use caprock_proto::mesos::v1::{ExecutorInfo, TaskInfo};
use caprock_registry::{Executor, Framework, Task};

use super::Acls;

impl Acls {
    /// The tasks of an ACCEPT that this principal may not run, and why.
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
        let grouped = groups.flat_map(|group| &group.task_group.tasks);
        let denied = alone.chain(grouped).filter_map(|task| {
            let user = user_of(task).unwrap_or(framework_user);
            let allowed = self.allows(Action::RunTasks, principal, Some(user));
            let id = &task.task_id;
            let text = format!(
                "Task '{}' is not authorized to launch as user '{user}'",
                id.value
            );
            (!allowed).then(|| (TaskId::from(id), text))
        });
        denied.collect()
    }

    /// Whether this principal may run and change the jobs of a user. A file without `run_tasks`
    /// may rely on `register_frameworks` to keep a principal from running anything.
    pub fn may_run_job(&self, principal: Option<&str>, user: &str) -> bool {
        let acls = &self.common;
        acls.allows(Action::RunTasks, principal, Some(user))
            && (acls.mentions(Action::RunTasks)
                || acls.allows_some(Action::RegisterFrameworks, principal))
    }

    /// What this principal may see; none: everything.
    pub fn viewer(self: &Arc<Self>, principal: Option<&str>) -> Option<Viewer> {
        (!self.common.hides_nothing()).then(|| Viewer {
            acls: Arc::clone(self),
            principal: principal.map(str::to_owned),
        })
    }
}

/// The user that a task names itself.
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

/// A reader from whom something is hidden.
#[derive(Debug, Clone)]
pub struct Viewer {
    acls: Arc<Acls>,
    principal: Option<String>,
}

impl Viewer {
    fn principal(&self) -> Option<&str> {
        self.principal.as_deref()
    }

    /// Whether the reader may see a framework at all.
    pub fn sees_framework(&self, framework: &Framework) -> bool {
        let user = &framework.info.user;
        self.acls.common.may_view_framework(self.principal(), user)
    }

    /// Whether the reader may see a task of a framework that it sees.
    pub fn sees_task(&self, framework: &Framework, task: &Task) -> bool {
        let info = task.info.without_resources();
        let user = user_of(&info).unwrap_or(&framework.info.user);
        self.acls.common.may_view_task(self.principal(), user)
    }

    /// Whether the reader may see an executor of a framework that it sees.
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
    fn without_lists_nothing_is_hidden() {
        assert!(acls("{}").viewer(Some("a")).is_none());
        assert!(acls(r#"{"permissive":false}"#).viewer(None).is_some());
        let some = r#"{"view_tasks":[{"principals":{"type":"ANY"},"users":{"type":"NONE"}}]}"#;
        assert!(acls(some).viewer(None).is_some());
    }
}
