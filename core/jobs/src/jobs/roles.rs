//! The roles of the runner's framework, and for which of them it requests offers.

use std::collections::BTreeSet;

use caprock_proto::mesos::v1::FrameworkInfo;
use caprock_proto::mesos::v1::scheduler::call;

use super::submit::invalid;
use super::{Jobs, Refusal};
use crate::job::Job;
use crate::registry::framework_info;
use crate::spec::Spec;

/// The role of jobs that specify no role.
const DEFAULT_ROLE: &str = "jobs";
/// Maximum number of roles that unfinished jobs name. Each role is offered every agent in turn.
const ROLES_MAX: usize = 100;

#[derive(Clone, Debug, Default)]
pub(super) struct Roles {
    /// The masters' `--roles`.
    allowed: Option<BTreeSet<String>>,
    /// The user of the framework.
    user: String,
    /// A set that includes at least every role that an unfinished job names.
    named: BTreeSet<String>,
    /// The roles of the framework.
    held: BTreeSet<String>,
    /// The roles that are not suppressed; `None` if that is not known.
    active: Option<BTreeSet<String>>,
    /// Whether runs have left the queue, in which case a role may no longer need offers.
    pub launched: bool,
}

impl Roles {
    pub fn note(&mut self, job: &Job) {
        if !job.phase.is_finished() {
            self.named
                .extend(job.specs().filter_map(|it| it.role.clone()));
        }
    }

    pub fn subscribed(&mut self) {
        self.active = None;
    }

    /// Returns the number of roles that take turns in receiving offers.
    pub fn competing(&self) -> usize {
        self.active.as_ref().map_or(1, BTreeSet::len).max(1)
    }

    fn allows(&self, role: &str) -> bool {
        role == "*" || self.allowed.as_ref().is_none_or(|all| all.contains(role))
    }
}

impl Jobs {
    /// Sets the user of the framework, and the roles that the masters allow. `None` allows all
    /// roles.
    pub fn configure(&mut self, user: &str, allowed_roles: Option<BTreeSet<String>>) {
        (self.roles.user, self.roles.allowed) = (user.to_owned(), allowed_roles);
    }

    /// Returns the role of jobs that specify no role: `jobs`, or `*` if the masters do not allow
    /// that.
    pub fn default_role(&self) -> &'static str {
        match self.roles.allows(DEFAULT_ROLE) {
            true => DEFAULT_ROLE,
            false => "*",
        }
    }

    /// Returns the role of a job's tasks.
    pub fn role_of<'a>(&self, spec: &'a Spec) -> &'a str {
        spec.role.as_deref().unwrap_or(self.default_role())
    }

    /// Returns the default role, and at least the allowed roles of all unfinished jobs.
    fn known_roles(&self) -> impl Iterator<Item = &str> {
        let named = self.roles.named.iter().map(String::as_str);
        let named = named.filter(|role| *role != self.default_role() && self.roles.allows(role));
        [self.default_role()].into_iter().chain(named)
    }

    /// Updates the runner's roles, and returns the `FrameworkInfo` with which it subscribes.
    pub fn subscription(&mut self) -> FrameworkInfo {
        self.roles.named = self.named_roles();
        self.roles.held = self.known_roles().map(str::to_owned).collect();
        let roles = self.roles.held.iter().cloned().collect();
        framework_info(&self.framework_id(), &self.roles.user, roles)
    }

    /// Records the roles that the registry has for the framework, in case an update was lost.
    pub fn set_held_roles(&mut self, roles: impl IntoIterator<Item = String>) {
        self.roles.held = roles.into_iter().collect();
    }

    fn named_roles(&self) -> BTreeSet<String> {
        let unfinished = self.jobs.values().filter(|job| !job.phase.is_finished());
        let specs = unfinished.flat_map(Job::specs);
        specs.filter_map(|spec| spec.role.clone()).collect()
    }

    /// Returns why the tasks of a job can get no offers in their role.
    pub(super) fn role_problem(&self, spec: &Spec) -> Option<String> {
        let role = self.role_of(spec);
        let is_allowed = self.roles.allows(role);
        (!is_allowed).then(|| format!("the masters' --roles do not allow the role '{role}'"))
    }

    pub(super) fn check_roles(&self, specs: &[Spec]) -> Result<(), Refusal> {
        let mut roles = None;
        for spec in specs {
            let Some(role) = &spec.role else { continue };
            if let Some(text) = self.role_problem(spec) {
                return Err(invalid(spec, "role", text));
            }
            let roles = roles.get_or_insert_with(|| self.named_roles());
            if roles.insert(role.clone()) && roles.len() > ROLES_MAX {
                let text = format!("unfinished jobs can use up to {ROLES_MAX} roles: reuse one");
                return Err(invalid(spec, "role", text));
            }
        }
        Ok(())
    }

    /// Returns the allowed roles of the runs that can start now.
    pub(super) fn waiting_roles(&self) -> BTreeSet<String> {
        if self.roles.named.is_empty() {
            let role = self.ready.first().map(|_| self.default_role().to_owned());
            return role.into_iter().collect();
        }
        let mut roles = BTreeSet::new();
        for id in self.representatives() {
            let specs = self.jobs.get(&id).into_iter().flat_map(Job::specs);
            roles.extend(specs.map(|spec| self.role_of(spec)));
        }
        let allowed = roles.into_iter().filter(|role| self.roles.allows(role));
        allowed.map(str::to_owned).collect()
    }

    /// Adds the calls that make the runner receive offers for exactly those roles that have waiting
    /// runs.
    pub(super) fn request_offers(&mut self) {
        let revive = std::mem::take(&mut self.revive);
        if !(std::mem::take(&mut self.roles.launched) || revive || self.ready.is_empty()) {
            return;
        }
        let waiting = self.waiting_roles();
        let is_new = |role: &String| role != self.default_role() && !self.roles.held.contains(role);
        if waiting.iter().any(is_new) {
            return self.update_roles(waiting);
        }
        let active = self.roles.active.take();
        let active = active.unwrap_or_else(|| {
            let held = self.roles.held.iter().cloned();
            held.chain([self.default_role().to_owned()]).collect()
        });
        let idle: Vec<String> = active.difference(&waiting).cloned().collect();
        if !idle.is_empty() {
            let mut call = self.call(call::Type::Suppress);
            call.suppress = Some(call::Suppress { roles: idle });
            self.calls.push(call);
        }
        if !waiting.is_empty() && (revive || !waiting.is_subset(&active)) {
            let mut call = self.call(call::Type::Revive);
            let roles = waiting.iter().cloned().collect();
            call.revive = Some(call::Revive { roles });
            self.calls.push(call);
        }
        self.roles.active = Some(waiting);
    }

    fn update_roles(&mut self, waiting: BTreeSet<String>) {
        let mut call = self.call(call::Type::UpdateFramework);
        call.update_framework = Some(call::UpdateFramework {
            framework_info: self.subscription(),
            suppressed_roles: self.roles.held.difference(&waiting).cloned().collect(),
            ..call::UpdateFramework::default()
        });
        self.calls.push(call);
        self.roles.active = Some(waiting);
    }
}
