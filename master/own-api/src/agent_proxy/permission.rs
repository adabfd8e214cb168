//! Finds the owners of containers and sandboxes in the registry, and applies the master's ACLs and
//! the teams to proxied requests. The agent then applies its own ACLs to the same principal.

use caprock_auth::acl::Action;
use caprock_auth::containers::{ContainerUse, Forbidden, Holder, Verb, lineage};
use caprock_master_access::Caller;
use caprock_model::owner::RunOwner;
use caprock_model::{AgentId, ExecutorId, FrameworkId, TaskId};
use caprock_proto::mesos::v1::ContainerId;
use caprock_proto::mesos::v1::agent::Call;
use caprock_proto::mesos::v1::agent::call::Type;
use caprock_registry::{Framework, Registry, Task};
use http::StatusCode;

use super::{AgentProxy, Refusal, error};

/// The calls that masters proxy, besides ATTACH_CONTAINER_INPUT.
const PROXIED: [Type; 4] = [
    Type::LaunchNestedContainerSession,
    Type::AttachContainerOutput,
    Type::WaitNestedContainer,
    Type::KillContainer,
];

/// Decides what one principal may do on one agent.
pub(super) struct Permission<'a> {
    proxy: &'a AgentProxy,
    caller: &'a Caller,
    agent: &'a AgentId,
}

impl<'a> Permission<'a> {
    pub fn new(proxy: &'a AgentProxy, caller: &'a Caller, agent: &'a AgentId) -> Self {
        Self {
            proxy,
            caller,
            agent,
        }
    }

    pub fn check_endpoint(&self, path: &str) -> Result<(), Refusal> {
        let action = Action::GetEndpoints;
        match self.caller.allows(action, Some(path)) {
            true => Ok(()),
            false => Err(refusal(&self.caller.denied(action, None).into())),
        }
    }

    /// Returns the holder of the sandbox that a path names, unless the caller may read them all.
    pub fn sandbox_to_check(&self, path: &str) -> Option<Holder> {
        let reads_all = self.caller.allows_all(Action::AccessSandboxes);
        (!reads_all).then(|| match sandbox_of(path) {
            Some((framework, executor, run)) => self.holder_of_executor(framework, executor, run),
            None => Holder::default(),
        })
    }

    pub fn check_sandbox(&self, holder: &Holder) -> Result<(), Refusal> {
        let checked = holder.check(
            self.caller.rules(),
            Action::AccessSandboxes,
            self.caller.principal(),
        );
        checked.map_err(|forbidden| refusal(&forbidden))
    }

    pub fn sees_all_containers(&self) -> bool {
        self.caller.allows_all(Action::ViewContainers)
    }

    pub fn sees_container(&self, framework: &str, executor: &str) -> bool {
        let holder = self.holder_of_executor(framework, executor, None);
        (holder.check(
            self.caller.rules(),
            Action::ViewContainers,
            self.caller.principal(),
        ))
        .is_ok()
    }

    /// Checks a call by its type alone, as the agent does: other fields may be set as well.
    pub fn check_call(&self, call: &Call) -> Result<(), Refusal> {
        let kind = call.r#type();
        let usage = ContainerUse::of(call).filter(|_| PROXIED.contains(&kind));
        self.check_use(usage.ok_or_else(|| {
            let text = format!("masters do not proxy the call {}", kind.as_str_name());
            error(StatusCode::BAD_REQUEST, text)
        })?)
    }

    /// Checks the first record of ATTACH_CONTAINER_INPUT.
    pub fn check_input(&self, call: &Call) -> Result<(), Refusal> {
        let input = call.attach_container_input.as_ref();
        let id = input.and_then(|input| input.container_id.as_ref());
        self.check_use(ContainerUse::new(Verb::AttachInput, id))
    }

    /// Checks a session in the container of a task.
    pub fn check_session(&self, framework: &str, task: &str) -> Result<(), Refusal> {
        let checked = ContainerUse::new(Verb::LaunchSession, None).check(
            self.caller.rules(),
            self.caller.principal(),
            &self.holder_of_task(&FrameworkId::from(framework), &TaskId::from(task)),
        );
        checked.map_err(|forbidden| refusal(&forbidden))
    }

    /// This member may lag behind the leader, so it does not rely on the task's statuses.
    fn holder_of_task(&self, framework: &FrameworkId, task: &TaskId) -> Holder {
        let registry = self.proxy.published.registry();
        let found = (registry.framework(framework)).zip(registry.task(framework, task));
        let Some((framework, task)) = found.filter(|(_, task)| task.agent_id == *self.agent) else {
            return Holder::default();
        };
        let mut holder = Holder::from_iter(owner_of(&registry, framework, task));
        if task.group {
            let user = task.info.user();
            (holder.task_users).insert(user.unwrap_or_else(|| framework.info.user.clone()));
        }
        holder
    }

    fn check_use(&self, usage: ContainerUse<'_>) -> Result<(), Refusal> {
        let holder = usage.container.map(|id| self.holder_of_container(id));
        let checked = usage.check(
            self.caller.rules(),
            self.caller.principal(),
            &holder.unwrap_or_default(),
        );
        checked.map_err(|forbidden| refusal(&forbidden))
    }

    fn holder_of_executor(&self, framework: &str, executor: &str, run: Option<&str>) -> Holder {
        let registry = self.proxy.published.registry();
        let id = FrameworkId::from(framework);
        let framework = registry.framework(&id);
        let Some(framework) = framework.or_else(|| registry.completed_framework(&id)) else {
            return Holder::default();
        };
        let executor = ExecutorId::from(executor);
        let live = framework.tasks.values();
        let live = live.chain(framework.unreachable_tasks.values());
        live.chain(framework.completed_tasks.iter())
            .filter(|task| task.agent_id == *self.agent && task.executor_id == executor)
            .filter(|task| run.is_none_or(|run| runs_in(task, run)))
            .filter_map(|task| owner_of(&registry, framework, task))
            .collect()
    }

    /// An agent also finds a pod's task by its own ID alone, so every executor counts that any of
    /// the IDs belongs to.
    fn holder_of_container(&self, container: &ContainerId) -> Holder {
        let (registry, ids) = (self.proxy.published.registry(), lineage(container));
        let tasks = registry
            .agent(self.agent)
            .into_iter()
            .flat_map(|it| &it.tasks);
        let (mut holder, mut is_known) = (Holder::default(), false);
        let mut users_of_pod = Vec::new();
        for (framework, task) in tasks {
            let found = registry
                .framework(framework)
                .zip(registry.task(framework, task));
            let Some((framework, task)) = found else {
                continue;
            };
            let own = containers_of(task).last();
            let own = own.as_ref().map(lineage).unwrap_or_default();
            if !own.iter().any(|id| ids.contains(id)) {
                continue;
            }
            is_known |= own.first() == ids.first();
            holder.owners.extend(owner_of(&registry, framework, task));
            if task.group {
                let user = task.info.user();
                let user = user.unwrap_or_else(|| framework.info.user.clone());
                match own.get(1).is_some_and(|id| ids.contains(id)) {
                    true => holder.task_users.extend([user]),
                    false => users_of_pod.push(user),
                }
            }
        }
        if holder.task_users.is_empty() {
            holder.task_users.extend(users_of_pod);
        }
        if is_known { holder } else { Holder::default() }
    }
}

fn refusal(forbidden: &Forbidden) -> Refusal {
    error(StatusCode::FORBIDDEN, forbidden.to_string())
}

/// Returns the owner of a task's executor.
fn owner_of(registry: &Registry, framework: &Framework, task: &Task) -> Option<RunOwner> {
    let info = task.info.without_resources();
    let key = (task.framework_id.clone(), task.executor_id.clone());
    let agent = registry.agent(&task.agent_id);
    let command = match agent.and_then(|agent| agent.executors.get(&key)) {
        _ if task.is_command => info.command.as_ref(),
        Some(executor) => executor.info.command.as_ref(),
        None => info.executor.as_ref().and_then(|it| it.command.as_ref()),
    };
    RunOwner::of(&framework.info, command, Some(&info))
}

/// Returns the containers that the statuses of a task name, oldest first.
fn containers_of(task: &Task) -> impl Iterator<Item = ContainerId> {
    let statuses = task.statuses.iter();
    statuses.filter_map(|status| status.whole().container_status?.container_id)
}

pub(super) fn runs_in(task: &Task, container: &str) -> bool {
    containers_of(task).any(|id| lineage(&id)[0] == container)
}

/// Returns the framework, the executor and, unless it is the latest, the run of a virtual sandbox
/// path.
pub(super) fn sandbox_of(path: &str) -> Option<(&str, &str, Option<&str>)> {
    let parts: Vec<&str> = path.split('/').collect();
    if parts.contains(&"..") {
        return None;
    }
    let [
        "",
        "frameworks",
        framework,
        "executors",
        executor,
        "runs",
        run,
        ..,
    ] = parts[..]
    else {
        return None;
    };
    Some((framework, executor, (run != "latest").then_some(run)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_virtual_paths_name_an_executor() {
        let latest = sandbox_of("/frameworks/F/executors/E/runs/latest/stdout");
        assert_eq!(latest, Some(("F", "E", None)));
        let run = sandbox_of("/frameworks/F/executors/E/runs/c1");
        assert_eq!(run, Some(("F", "E", Some("c1"))));
        for path in [
            "",
            "/frameworks/F/executors/E",
            "/frameworks/F/executors/E/runs/latest/../../../other/runs/latest",
            "/work/slaves/A/frameworks/F/executors/E/runs/latest",
        ] {
            assert_eq!(sandbox_of(path), None, "{path}");
        }
    }
}
