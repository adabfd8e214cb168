//! The roles of the runner's framework. All are suppressed, because jobs need no offers.

use std::collections::{BTreeMap, BTreeSet};

use caprock_jobs::spec::Spec;
use caprock_model::Role;
use caprock_model::account::{self, Share, Work};
use caprock_model::team::Teams;
use caprock_proto::mesos::v1::FrameworkInfo;

use super::requests::submit::invalid;
use super::{JobTable, Jobs, Refusal};
use crate::job::Job;
use crate::runner::registry::framework_info;

/// The role of jobs that specify no role.
const DEFAULT_ROLE: &str = "jobs";
/// The shared limit of the roles that unfinished jobs name. A round compares all for each run.
/// The roles that an administrator has given to teams do not count, but their subroles do.
const ROLES_MAX: usize = 100;

#[derive(Clone, Debug, Default)]
pub(crate) struct Roles {
    /// The masters' `--roles`.
    allowed: Option<BTreeSet<String>>,
    /// The user of the framework.
    user: String,
    /// A set that includes at least every role that an unfinished job names.
    named: BTreeSet<String>,
    /// Whether a standby has just counted them, so that the subscription need not read all jobs.
    is_counted: bool,
    /// The roles of the framework.
    subscribed: BTreeSet<String>,
}

impl Roles {
    /// Sets exactly the roles that the unfinished jobs name.
    pub fn set_named(&mut self, roles: impl IntoIterator<Item = String>) {
        (self.named, self.is_counted) = (roles.into_iter().collect(), true);
    }

    pub fn note(&mut self, job: &Job) {
        self.outdate();
        if !job.phase.is_finished() {
            self.named
                .extend(job.specs().filter_map(|it| it.role.clone()));
        }
    }

    pub fn allows(&self, role: &str) -> bool {
        role == "*" || self.allowed.as_ref().is_none_or(|all| all.contains(role))
    }

    /// Returns the role of jobs that specify no role: `jobs`, or `*` if the masters do not allow
    /// that.
    pub fn default_role(&self) -> &'static str {
        match self.allows(DEFAULT_ROLE) {
            true => DEFAULT_ROLE,
            false => "*",
        }
    }

    /// Returns the role of a job's tasks.
    pub fn role_of<'a>(&self, spec: &'a Spec) -> &'a str {
        spec.role.as_deref().unwrap_or(self.default_role())
    }

    /// Returns the default role, and at least the allowed roles of all unfinished jobs.
    fn known(&self) -> impl Iterator<Item = &str> {
        let named = self.named.iter().map(String::as_str);
        let named = named.filter(|role| *role != self.default_role() && self.allows(role));
        [self.default_role()].into_iter().chain(named)
    }

    /// Updates the runner's roles, and returns the `FrameworkInfo` with which it subscribes.
    pub fn subscription(&mut self, jobs: &JobTable, framework_id: &str) -> FrameworkInfo {
        if !std::mem::take(&mut self.is_counted) {
            self.named = named_roles(jobs);
        }
        self.subscribed = self.known().map(str::to_owned).collect();
        let roles = self.subscribed.iter().cloned().collect();
        framework_info(framework_id, &self.user, roles)
    }

    /// Records that jobs may have changed since the standby has counted their roles.
    pub fn outdate(&mut self) {
        self.is_counted = false;
    }

    /// Records the roles that the registry has for the framework, in case an update was lost.
    pub fn set_subscribed(&mut self, roles: impl IntoIterator<Item = String>) {
        self.subscribed = roles.into_iter().collect();
    }

    /// Returns why the tasks of a job cannot start in their role.
    pub(crate) fn problem(&self, spec: &Spec) -> Option<String> {
        let role = self.role_of(spec);
        let is_allowed = self.allows(role);
        (!is_allowed).then(|| format!("the masters' --roles do not allow the role '{role}'"))
    }

    /// Checks that the masters allow the roles of a submission, and that its owners may add them.
    pub(crate) fn check(
        &self,
        (jobs, teams): (&JobTable, &Teams),
        specs: &[Spec],
        principal: Option<&str>,
    ) -> Result<(), Refusal> {
        let (mut all, mut by_owner) = (None, BTreeMap::new());
        for spec in specs {
            let Some(role) = &spec.role else { continue };
            if let Some(text) = self.problem(spec) {
                return Err(invalid(spec, "role", text));
            }
            if is_assigned(teams, role) {
                continue;
            }
            let all = all.get_or_insert_with(|| counted_roles(jobs.unfinished(), teams));
            let used = all.len();
            if !all.insert(role.as_str()) {
                continue;
            }
            let owner = account::owner(spec.team(), principal, &spec.user);
            let own = by_owner.entry(owner).or_insert_with_key(|owner| {
                let own = jobs.unfinished().filter(|job| job.owner() == *owner);
                counted_roles(own, teams).len()
            });
            let share = Share {
                own: *own,
                used,
                limit: ROLES_MAX,
            };
            if !share.fits(1, Work::New) {
                let text = format!(
                    "your unfinished jobs use {own} of {used} roles, which is your share of the \
                     limit of {ROLES_MAX}: reuse one"
                );
                return Err(invalid(spec, "role", text));
            }
            *own += 1;
        }
        Ok(())
    }

    pub(crate) fn is_subscribed(&self, role: &str) -> bool {
        role == self.default_role() || self.subscribed.contains(role)
    }
}

impl Jobs {
    /// Sets the user of the framework, and the roles that the masters allow. `None` allows all
    /// roles.
    pub fn configure(&mut self, user: &str, allowed_roles: Option<BTreeSet<String>>) {
        (self.roles.user, self.roles.allowed) = (user.to_owned(), allowed_roles);
    }

    /// Returns the allowed roles of the ready runs.
    pub(crate) fn waiting_roles(&self) -> BTreeSet<Role> {
        let batch = self.queue.batch.keys().map(Option::as_deref);
        let services = self.ready_services().flat_map(Job::specs);
        let named = batch.chain(services.map(|spec| spec.role.as_deref()));
        let roles = named.map(|role| role.unwrap_or(self.roles.default_role()));
        roles
            .filter(|role| self.roles.allows(role))
            .map(Role::from)
            .collect()
    }

    /// Gives the framework the waiting roles that it lacks. Returns whether there are any.
    pub(crate) fn add_roles(&mut self) -> bool {
        if self
            .waiting_roles()
            .iter()
            .all(|role| self.roles.is_subscribed(role))
        {
            return false;
        }
        let info = self.roles.subscription(&self.jobs, &self.framework_id());
        self.outbox.update_framework(info);
        true
    }
}

fn named_roles(jobs: &JobTable) -> BTreeSet<String> {
    let specs = jobs.unfinished().flat_map(Job::specs);
    // Collecting them would sort the roles of all jobs.
    let mut roles = BTreeSet::new();
    roles.extend(specs.filter_map(|spec| spec.role.as_ref()));
    roles.into_iter().cloned().collect()
}

fn is_assigned(teams: &Teams, role: &str) -> bool {
    let team = teams.get(teams.of_role(role));
    team.is_some_and(|team| team.roles.iter().any(|it| it == role))
}

/// Returns the roles of some jobs that count towards the limit.
fn counted_roles<'a>(jobs: impl Iterator<Item = &'a Job>, teams: &Teams) -> BTreeSet<&'a str> {
    let mut roles = BTreeSet::new();
    roles.extend(
        jobs.flat_map(Job::specs)
            .filter_map(|it| it.role.as_deref()),
    );
    roles.retain(|role| !is_assigned(teams, role));
    roles
}
