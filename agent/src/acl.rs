//! Applies the ACL file to the objects of an agent: containers, sandboxes and tasks (Mesos:
//! docs/authorization.md, src/authorizer/local/authorizer.cpp).

use caprock_agent_core::view::{AgentView, ExecutorView, FrameworkView};
use caprock_auth::acl::{Action as List, Common};
use serde::Deserialize;

/// The ACLs of an agent. If no ACLs are configured, everything is allowed.
#[derive(Debug, Default, Deserialize)]
#[serde(transparent)]
pub struct Acls {
    pub common: Common,
}

/// What can be done with a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Launch,
    LaunchSession,
    Kill,
    Wait,
    Remove,
    AttachInput,
    AttachOutput,
    View,
}

impl Action {
    fn of_nested(self) -> List {
        match self {
            Self::Launch => List::LaunchNestedUnderParent,
            Self::LaunchSession => List::LaunchSessionsUnderParent,
            Self::Kill => List::KillNestedContainers,
            Self::Wait => List::WaitNestedContainers,
            Self::Remove => List::RemoveNestedContainers,
            Self::AttachInput => List::AttachContainersInput,
            Self::AttachOutput => List::AttachContainersOutput,
            Self::View => List::ViewContainers,
        }
    }

    fn of_standalone(self) -> List {
        match self {
            Self::Launch | Self::LaunchSession => List::LaunchStandaloneContainers,
            Self::Kill => List::KillStandaloneContainers,
            Self::Wait => List::WaitStandaloneContainers,
            Self::Remove => List::RemoveStandaloneContainers,
            Self::AttachInput => List::AttachContainersInput,
            Self::AttachOutput => List::AttachContainersOutput,
            Self::View => List::ViewStandaloneContainers,
        }
    }
}

/// The owner of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner<'a> {
    /// The container is an executor of this user, or is nested in one.
    Executor(&'a str),
    /// The container belongs to no executor.
    Standalone,
}

impl Acls {
    /// Returns whether this principal may read the sandbox of a user, or of an unknown user.
    pub fn may_access_sandbox(&self, principal: Option<&str>, user: Option<&str>) -> bool {
        self.common.allows(List::AccessSandboxes, principal, user)
    }

    /// Returns whether this principal may do this with a container. `command_user` is the user that
    /// the command of a launch names.
    pub fn may(
        &self,
        principal: Option<&str>,
        action: Action,
        owner: Owner<'_>,
        command_user: Option<&str>,
    ) -> bool {
        let allows = |list, user| self.common.allows(list, principal, user);
        let Owner::Executor(user) = owner else {
            return allows(action.of_standalone(), command_user);
        };
        let as_user = match action {
            Action::Launch => List::LaunchNestedAsUser,
            Action::LaunchSession => List::LaunchSessionsAsUser,
            _ => return allows(action.of_nested(), Some(user)),
        };
        allows(as_user, command_user.or(Some(user))) && allows(action.of_nested(), Some(user))
    }

    /// Returns a copy without the frameworks and tasks that are hidden from this principal.
    pub fn without_hidden(&self, principal: Option<&str>, view: &AgentView) -> AgentView {
        let mut seen = view.clone();
        if self.common.hides_nothing() {
            return seen;
        }
        for_frameworks(&mut seen, |framework| {
            let user = framework.info.user.clone();
            for run in runs_of(framework).into_iter().flatten() {
                for tasks in [
                    &mut run.queued_tasks,
                    &mut run.launched_tasks,
                    &mut run.terminated_tasks,
                    &mut run.completed_tasks,
                ] {
                    tasks.retain(|task| {
                        let user = task.user.as_ref().unwrap_or(&user);
                        self.common.may_view_task(principal, user)
                    });
                }
            }
            self.common.may_view_framework(principal, &user)
        });
        seen
    }

    /// Removes the executors that are hidden from this principal, and their tasks.
    pub fn hide_executors(&self, principal: Option<&str>, seen: &mut AgentView) {
        for_frameworks(seen, |framework| {
            let user = framework.info.user.clone();
            for runs in runs_of(framework) {
                runs.retain(|run| {
                    let user = own_user(run).unwrap_or(&user);
                    self.common.may_view_executor(principal, user)
                });
            }
            true
        });
    }
}

fn for_frameworks(view: &mut AgentView, keeps: impl Fn(&mut FrameworkView) -> bool) {
    view.frameworks.retain_mut(&keeps);
    view.completed_frameworks.retain_mut(&keeps);
}

fn runs_of(framework: &mut FrameworkView) -> [&mut Vec<ExecutorView>; 2] {
    [&mut framework.executors, &mut framework.completed_executors]
}

fn own_user(run: &ExecutorView) -> Option<&String> {
    run.info.command.as_ref()?.user.as_ref()
}

/// Returns the user that an executor runs as.
pub fn user_of<'a>(view: &'a AgentView, run: &'a ExecutorView) -> Option<&'a str> {
    let mut frameworks = view.frameworks.iter().chain(&view.completed_frameworks);
    let framework = frameworks.find(|framework| framework.id == run.framework_id);
    let user = own_user(run).or_else(|| Some(&framework?.info.user));
    user.map(String::as_str)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn launch_is_authorized_for_the_parent_user_and_the_command_user() {
        let acls: Acls = serde_json::from_str(
            r#"{"launch_nested_containers_as_user": [
                {"principals": {"type": "ANY"}, "users": {"values": ["web", "db"]}},
                {"principals": {"type": "ANY"}, "users": {"type": "NONE"}}],
               "launch_nested_containers_under_parent_with_user": [
                {"principals": {"values": ["alice"]}, "users": {"values": ["web"]}},
                {"principals": {"type": "ANY"}, "users": {"type": "NONE"}}],
               "kill_standalone_containers": [
                {"principals": {"type": "ANY"}, "users": {"type": "NONE"}}]}"#,
        )
        .unwrap();
        let alice = Some("alice");
        let launch = |who, above, own| acls.may(who, Action::Launch, Owner::Executor(above), own);
        assert!(launch(alice, "web", None));
        assert!(launch(alice, "web", Some("db")));
        assert!(!launch(alice, "web", Some("root")));
        assert!(!launch(alice, "db", None));
        assert!(!launch(Some("bob"), "web", None));
        assert!(!launch(None, "web", None));
        assert!(acls.may(alice, Action::Kill, Owner::Executor("web"), None));
        assert!(!acls.may(alice, Action::Kill, Owner::Standalone, None));
        assert!(acls.may(alice, Action::Launch, Owner::Standalone, Some("root")));
    }
}
