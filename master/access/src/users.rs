//! Authorizes the users and the containers of the tasks of frameworks.

use std::collections::BTreeMap;

use caprock_auth::acl::{Owner, Rights};
use caprock_model::{TaskId, host_access};
use caprock_proto::mesos::v1::offer::Operation;
use caprock_proto::mesos::v1::{ExecutorInfo, TaskInfo};

/// Returns the tasks of an ACCEPT that this principal may not run, and why.
pub(crate) fn denied_tasks(
    rights: &Rights,
    framework: Owner<'_>,
    operations: &[Operation],
) -> BTreeMap<TaskId, String> {
    let team = framework.team;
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
        let inherited = executor.and_then(executor_user).unwrap_or(framework.user);
        // A custom executor runs its own command, whichever user its tasks name.
        let is_custom = executor.is_some_and(|executor| executor.command.is_some());
        let id = &task.task_id;
        let mut containers = task
            .container
            .iter()
            .chain(executor.and_then(|it| it.container.as_ref()));
        let owner = Owner {
            team,
            user: user_of(task).unwrap_or(inherited),
        };
        let privileges = containers.clone().find_map(host_access::privileges);
        let privileges = privileges.filter(|_| !rights.may_run_as(Owner { team, user: "root" }));
        let files = containers.find_map(host_access::files);
        if let Some(what) = privileges.or(files.filter(|_| !rights.may_reach_host(owner))) {
            let text = format!(
                "Task '{}' is not authorized to use {what}: that needs the user root",
                id.value
            );
            return Some((TaskId::from(id), text));
        }
        let user = [user_of(task).unwrap_or(inherited)]
            .into_iter()
            .chain(is_custom.then_some(inherited))
            .find(|user| !rights.may_run_as(Owner { team, user }))?;
        let text = format!(
            "Task '{}' is not authorized to launch as user '{user}'",
            id.value
        );
        Some((TaskId::from(id), text))
    });
    denied.collect()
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

#[cfg(test)]
mod tests {
    use caprock_proto::MesosMessage;

    use super::*;
    use crate::Acls;

    fn acls(json: &str) -> Acls {
        serde_json::from_str(json).unwrap()
    }

    fn of_user(user: &str) -> Owner<'_> {
        Owner { team: None, user }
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
                denied_tasks(&acls.rights(Some(principal)), of_user("root"), &operations).len()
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
            let denied = denied_tasks(&acls.rights(Some("ann")), of_user(framework), &operations);
            assert_eq!(denied.is_empty(), is_allowed, "{framework}: {json}");
        }
    }

    #[test]
    fn member_reaches_the_host_only_if_its_team_has_root() {
        use caprock_model::team::{Permissions, Team, Teams};

        let volume = |path| {
            format!(r#""volumes":[{{"mode":"RO","container_path":"a","host_path":"{path}"}}]"#)
        };
        for (container, needs_root) in [
            (format!(r#""type":"MESOS",{}"#, volume("/var")), true),
            (format!(r#""type":"MESOS",{}"#, volume("in-sandbox")), false),
            (r#""type":"DOCKER","docker":{"image":"i"}"#.to_owned(), true),
        ] {
            for users in [vec!["www"], vec!["www", "root"]] {
                let (mut teams, has_root) = (Teams::default(), users.contains(&"root"));
                let team = Team {
                    name: "shop".to_owned(),
                    users: users.into_iter().map(str::to_owned).collect(),
                    members: [("ann".to_owned(), Permissions::Submitter)].into(),
                    ..Team::default()
                };
                teams.insert(&team.to_record());
                let file = acls(r#"{"permissive":false}"#).common();
                let rights = Rights::new(file.with_teams(teams.into()), Some("ann"));
                let json = format!(
                    r#"{{"launch":{{"task_infos":[{{"name":"t","task_id":{{"value":"t"}},
                    "agent_id":{{"value":"a"}},"container":{{{container}}}}}]}}}}"#
                );
                let operations = [Operation::from_json(json.as_bytes()).unwrap()];
                let (team, user) = (Some("shop"), "www");
                let denied = denied_tasks(&rights, Owner { team, user }, &operations);
                assert_eq!(denied.is_empty(), has_root || !needs_root, "{json}");
            }
        }
    }

    #[test]
    fn privileges_need_the_right_to_run_as_root() {
        let acls = acls(
            r#"{"role_bindings":[{"role":"admin","principals":["ops"]},
                {"role":"submitter","principals":["ann"],"users":["www"]}]}"#,
        );
        let linux = |field: &str, names: &str| {
            format!(r#""type":"MESOS","linux_info":{{"{field}":{{"capabilities":[{names}]}}}}"#)
        };
        for (container, needs_root) in [
            (linux("effective_capabilities", r#""DAC_OVERRIDE""#), true),
            (linux("bounding_capabilities", r#""SETUID""#), true),
            (linux("capability_info", r#""SETUID""#), true),
            (linux("bounding_capabilities", ""), false),
            (r#""type":"DOCKER","docker":{"image":"i"}"#.to_owned(), true),
        ] {
            let json = format!(
                r#"{{"launch":{{"task_infos":[{{"name":"t","task_id":{{"value":"t"}},
                "agent_id":{{"value":"a"}},"container":{{{container}}}}}]}}}}"#
            );
            let operations = [Operation::from_json(json.as_bytes()).unwrap()];
            let denied = |who| denied_tasks(&acls.rights(Some(who)), of_user("www"), &operations);
            assert!(denied("ops").is_empty(), "{json}");
            assert_eq!(denied("ann").is_empty(), !needs_root, "{json}");
        }
    }

    #[test]
    fn user_id_zero_counts_as_root() {
        let acls =
            acls(r#"{"run_tasks":[{"principals":{"type":"NONE"},"users":{"values":["root"]}}]}"#);
        assert!(acls.rights(None).may_run_job(of_user("nobody")));
        assert!(!acls.rights(None).may_run_job(of_user("0")));
    }
}
