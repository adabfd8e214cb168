//! The ACLs of an agent: its own file, the owners of its executors, and what a reader may see of
//! its state (Mesos: docs/authorization.md, src/authorizer/local/authorizer.cpp).

use caprock_agent_core::view::{AgentView, ExecutorKind, ExecutorView, FrameworkView, TaskView};
use caprock_auth::acl::{self, Action, BadAcls, Common, Owner};
use caprock_auth::containers::{self, ContainerUse, Holder, Verb};
use caprock_model::team;
use caprock_proto::mesos::v1::{ContainerId, FrameworkInfo, Operation, Resource};
use parking_lot::Mutex;

/// The file of `--acls`, which applies in addition to the ACLs of the cluster.
#[derive(Debug)]
pub struct Acls(Mutex<Option<Common>>);

impl Acls {
    pub fn read(flag: Option<&str>) -> Result<Self, BadAcls> {
        let file = flag.map(|_| acl::read(flag)).transpose()?;
        Ok(Self(Mutex::new(file)))
    }

    /// Replaces the rules, unless the file is invalid.
    pub fn reload(&self, flag: Option<&str>) -> Result<(), BadAcls> {
        let file = flag.map(|_| acl::reload(flag)).transpose()?;
        let is_undecided = file.as_ref().is_some_and(Common::is_undecided);
        acl::check_reload(self.is_undecided(), is_undecided)?;
        *self.0.lock() = file;
        Ok(())
    }

    /// Returns whether the agent has an [undecided](Common::is_undecided) file.
    pub fn is_undecided(&self) -> bool {
        self.0.lock().as_ref().is_some_and(Common::is_undecided)
    }

    /// Returns the current rules without any teams, or `None` if the agent has no file.
    pub fn file(&self) -> Option<Common> {
        self.0.lock().clone().map(Common::behind_masters)
    }
}

/// Returns the holder of a container. The containerizer also finds a pod's task by its own ID
/// alone, so every executor counts that any of the IDs belongs to.
pub fn holder_of(view: &AgentView, container: Option<&ContainerId>) -> Holder {
    let ids = container.map(containers::lineage).unwrap_or_default();
    let is_named = |task: &&TaskView| {
        let own = task.container.as_ref();
        own.is_some_and(|own| ids.contains(&own.as_str()))
    };
    let mut holder = Holder::default();
    for run in view.runs() {
        let named: Vec<&TaskView> = run.tasks().filter(is_named).collect();
        if named.is_empty() && !ids.contains(&run.container.as_str()) {
            continue;
        }
        let Some(owner) = &run.owner else {
            return Holder::default();
        };
        holder.owners.insert(owner.clone());
        if run.kind == ExecutorKind::Pods {
            let tasks = run.tasks().filter(|it| named.is_empty() || is_named(it));
            let users = tasks.filter_map(|task| task.user.clone());
            holder.task_users.extend(users);
        }
    }
    // A client chooses the IDs below the first, so only the first proves that there is an executor.
    let is_root = |run: &ExecutorView| ids.first() == Some(&run.container.as_str());
    match (view.runs().any(is_root), holder.owners.is_empty()) {
        (true, _) => holder,
        (false, is_standalone) => Holder {
            is_standalone,
            ..Holder::default()
        },
    }
}

/// Decides what one reader sees.
#[derive(Debug)]
pub struct Viewer<'a> {
    /// The rules that must all allow something, each with the principal that it applies to.
    pub layers: Vec<(Common, Option<&'a str>)>,
}

impl Viewer<'_> {
    /// Returns whether all rules pass a check.
    pub fn allows(&self, check: impl Fn(&Common, Option<&str>) -> bool) -> bool {
        (self.layers.iter()).all(|(rules, principal)| check(rules, *principal))
    }

    /// Returns a copy without the frameworks and tasks that are hidden.
    pub fn without_hidden(&self, view: &AgentView) -> AgentView {
        let mut seen = view.clone();
        // An undecided file hides the other teams, even if no master has named them.
        if !self.allows(|rules, who| rules.hides_nothing_from(who) && !rules.is_undecided()) {
            for_frameworks(&mut seen, |framework| self.filter_framework(framework));
        }
        seen
    }

    /// Returns whether the framework is shown. The job runner is shown to a team with its jobs.
    fn filter_framework(&self, framework: &mut FrameworkView) -> bool {
        let info = framework.info.clone();
        let sees = |team: Option<&str>| {
            let user = &info.user;
            self.allows(|rules, who| rules.may_view_framework(who, Owner { team, user }))
        };
        let mut is_shown = sees(team::of_framework(&info));
        for runs in runs_of(framework) {
            runs.retain(|run| sees(run.owner.as_ref().and_then(|it| it.team.as_deref())));
            is_shown |= !runs.is_empty();
            for run in runs {
                for tasks in [
                    &mut run.queued_tasks,
                    &mut run.launched_tasks,
                    &mut run.terminated_tasks,
                    &mut run.completed_tasks,
                ] {
                    tasks.retain(|task| self.sees_task(&info, task));
                }
            }
        }
        is_shown
    }

    fn sees_task(&self, framework: &FrameworkInfo, task: &TaskView) -> bool {
        let team = team::of_task(framework, task.info.labels.as_ref());
        let user = task.user.as_ref().unwrap_or(&framework.user);
        self.allows(|rules, who| rules.may_view_task(who, Owner { team, user }))
    }

    /// Removes the executors that are hidden, and their tasks.
    pub fn hide_executors(&self, seen: &mut AgentView) {
        for_frameworks(seen, |framework| {
            for runs in runs_of(framework) {
                runs.retain(|run| self.may(Action::ViewExecutors, run));
            }
            true
        });
    }

    /// Returns whether an action is allowed on an executor.
    pub fn may(&self, action: Action, run: &ExecutorView) -> bool {
        self.allows(|rules, who| match &run.owner {
            Some(owner) => rules.allows_on(action, who, containers::owner_of(owner)),
            None => rules.allows_all(action, who),
        })
    }

    pub fn sees_container(&self, view: &AgentView, container: &ContainerId) -> bool {
        let usage = ContainerUse::new(Verb::View, Some(container));
        let holder = holder_of(view, Some(container));
        self.allows(|rules, who| usage.check(rules, who, &holder).is_ok())
    }

    /// Returns whether a resource is unreserved, or reserved for a role that is shown.
    pub fn sees_resource(&self, resource: &Resource) -> bool {
        let last = resource.reservations.last();
        let role = last.map_or_else(|| resource.role(), |last| last.role());
        role == "*" || self.allows(|rules, who| rules.may_view_role(who, role))
    }

    pub fn sees_operation(&self, operation: &Operation) -> bool {
        let info = &operation.info;
        (info.reserve.iter().flat_map(|it| &it.resources))
            .chain(info.unreserve.iter().flat_map(|it| &it.resources))
            .chain(info.create.iter().flat_map(|it| &it.volumes))
            .chain(info.destroy.iter().flat_map(|it| &it.volumes))
            .chain(info.grow_volume.iter().map(|it| &it.volume))
            .chain(info.shrink_volume.iter().map(|it| &it.volume))
            .all(|resource| self.sees_resource(resource))
    }
}

fn for_frameworks(view: &mut AgentView, keeps: impl Fn(&mut FrameworkView) -> bool) {
    view.frameworks.retain_mut(&keeps);
    view.completed_frameworks.retain_mut(&keeps);
}

fn runs_of(framework: &mut FrameworkView) -> [&mut Vec<ExecutorView>; 2] {
    [&mut framework.executors, &mut framework.completed_executors]
}
