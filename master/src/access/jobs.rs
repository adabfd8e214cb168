//! Decides who may submit, change and see a job. A job belongs to its team, and in the default team
//! to the user that it runs as.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_auth::acl::{Action, Owner};
use caprock_auth::policy::Denied;
use caprock_http::{Reply, reply};
use caprock_jobs::view::Queue;
use caprock_jobs::{JobId, Jobs, Refusal, Spec};
use caprock_model::{Invalid, team};
use http::StatusCode;

use crate::access::frameworks::denied_role;
use crate::access::{Acls, may_reach_host, owners};
use crate::jobs::JobContext;

/// Why a caller may not change a job.
#[derive(Debug, thiserror::Error)]
pub enum Forbidden {
    #[error("User 'root' is not allowed to run jobs without --root-submissions set")]
    Root,
    #[error("Not authorized to run jobs as user '{0}': {1}")]
    User(String, String),
    #[error("Not authorized to run jobs in this team: {0}")]
    Team(Denied),
    #[error("Not authorized to use the default team: select one of your teams with --team: {0}")]
    DefaultTeam(String),
    #[error("Not authorized to change the job: {0}")]
    Change(Denied),
    #[error(
        "Not authorized to use the name '{0}', because a service of another user has the same name \
         in DNS: use another name"
    )]
    DnsName(String),
    #[error(
        "Not authorized to wait for job '{0}', which belongs to another team or user: submit your \
         own job of that name first"
    )]
    Awaited(String),
    #[error(
        "Not authorized to replace job '{0}' or to use its volumes, which belong to another user: \
         use another name"
    )]
    Name(String),
    #[error(
        "Not authorized to use 'image_user', because the user of an image may be root: remove it, \
         and set 'user'"
    )]
    ImageUser,
    #[error(
        "Not authorized to use 'host_path', because it could mount the files of other teams: \
         remove it, or ask an administrator to submit the job"
    )]
    HostPath,
    #[error(
        "Not authorized to use 'identity.all_teams', which shows the services of all teams: remove \
         it, or ask an administrator to submit the job"
    )]
    AllTeams,
    #[error("Not authorized to use the secret '{0}': ask for the ACL action 'use_secrets'")]
    Secret(String),
    #[error("Not authorized to use priority {0}: ask for the ACL action 'use_priorities'")]
    Priority(i32),
    #[error(transparent)]
    Role(Invalid),
    #[error("Not authorized to use role '{0}': it belongs to the team '{1}', and the job to '{2}'")]
    RoleOfOtherTeam(String, String, String),
    #[error("Not authorized to create volumes in role '{0}': ask for the ACL action '{1}'")]
    Volumes(String, Action),
}

impl From<Forbidden> for Box<Reply> {
    fn from(forbidden: Forbidden) -> Self {
        Box::new(reply::text(StatusCode::FORBIDDEN, forbidden.to_string()))
    }
}

/// The permissions of one caller. It can be moved into the job scheduler's task, so that a check
/// and the change that it guards are one step.
#[derive(Debug, Clone)]
pub struct JobAccess {
    acls: Arc<Acls>,
    principal: Option<String>,
    root_submissions: bool,
}

impl JobAccess {
    pub fn new(master: &JobContext, principal: Option<String>) -> Self {
        Self {
            acls: Arc::clone(&master.acls),
            principal,
            root_submissions: master.config.root_submissions,
        }
    }

    /// Returns the queue with the usage of the caller, and of the users whose jobs the caller sees.
    pub fn visible_queue(&self, jobs: &Jobs) -> Queue {
        let (mut queue, principal) = (jobs.queue(), self.principal.as_deref());
        queue.usage.retain(|user, _| {
            let team = caprock_model::account::team_of(user);
            principal == Some(user.as_str()) || self.may_see(Owner { team, user })
        });
        queue
    }

    /// Returns whether the caller may see the jobs of an owner.
    pub fn may_see(&self, owner: Owner<'_>) -> bool {
        let acls = self.acls.common();
        acls.may_view_task(self.principal.as_deref(), owner)
    }

    fn may_change(&self, spec: &Spec) -> bool {
        (self.acls).may_change_job(self.principal.as_deref(), owners::of_spec(spec))
    }

    /// Finds the job that the caller means. Users of the default team share its names, so the
    /// caller's own jobs come first, and then those that it may see.
    pub fn find(&self, jobs: &Jobs, name: &str) -> Result<JobId, Refusal> {
        let sees = |spec: &Spec| self.may_see(owners::of_spec(spec));
        let own = jobs.find_where(name, |spec| self.may_change(spec) && sees(spec));
        let seen = own.or_else(|| jobs.find_where(name, sees));
        seen.map_or_else(|| jobs.find(name), Ok)
    }

    /// Finds the job that the caller means to change.
    pub fn find_to_change(&self, jobs: &Jobs, name: &str) -> Result<JobId, Refusal> {
        let own = jobs.find_to_change_where(name, |spec| self.may_change(spec));
        own.map_or_else(|| jobs.find_to_cancel(name), Ok)
    }

    /// Checks that a member of teams does not look for a name in a default team that it cannot use.
    pub fn check_default_team(&self) -> Result<(), Forbidden> {
        let (acls, principal) = (self.acls.common(), self.principal.as_deref());
        let teams = acls.teams_of(principal);
        let teams: Vec<&str> = teams.map(|team| team.name.as_str()).collect();
        let may_use = teams.is_empty()
            || teams.contains(&team::DEFAULT)
            || acls.file_lets_run(principal)
            || acls.allows_some(Action::ViewTasks, principal);
        may_use
            .then_some(())
            .ok_or_else(|| Forbidden::DefaultTeam(teams.join(", ")))
    }

    /// Checks that the caller may change the jobs of an owner.
    pub fn check_change(&self, owner: Owner<'_>) -> Result<(), Forbidden> {
        let principal = self.principal.as_deref();
        match owner.team {
            _ if self.acls.may_change_job(principal, owner) => self.check_root(owner),
            None => self.check_user(owner),
            team => Err(Forbidden::Change(Denied::in_team(
                principal,
                Action::RunTasks,
                team,
            ))),
        }
    }

    fn check_root(&self, owner: Owner<'_>) -> Result<(), Forbidden> {
        match matches!(owner.user, "root" | "0") && !self.root_submissions {
            true => Err(Forbidden::Root),
            false => Ok(()),
        }
    }

    /// Checks that the caller may submit a job with this owner.
    pub fn check_user(&self, owner: Owner<'_>) -> Result<(), Forbidden> {
        self.check_root(owner)?;
        let (acls, principal) = (self.acls.common(), self.principal.as_deref());
        if self.acls.may_run_job(principal, owner) {
            return Ok(());
        }
        let teams = acls.teams_of(principal);
        let teams: Vec<&str> = teams.map(|team| team.name.as_str()).collect();
        let denied = || Denied::in_team(principal, Action::RunTasks, owner.team);
        let remedy = match acls.teams().get(owner.team) {
            Some(team) if self.acls.may_change_job(principal, owner) => format!(
                "the team '{}' has the users [{}]; use one of them, or ask for 'caprock team \
                 update {0} --users'",
                team.name,
                team.users.join(", ")
            ),
            // The user may be the team's default, which a stranger must not learn.
            _ if owner.team.is_some() => return Err(Forbidden::Team(denied())),
            _ if teams.is_empty() => denied().to_string(),
            _ => format!("select one of your teams with --team: {}", teams.join(", ")),
        };
        Err(Forbidden::User(owner.user.to_owned(), remedy))
    }

    /// Checks the jobs of one submission.
    pub fn check_specs(&self, jobs: &Jobs, specs: &[Spec]) -> Result<(), Forbidden> {
        specs.iter().try_for_each(|it| self.check_spec(jobs, it))?;
        self.check_dependencies(jobs, specs)?;
        self.check_dns_names(jobs, specs)
    }

    /// Checks that the caller may see the jobs in `after`. Waiting would reveal their results.
    fn check_dependencies(&self, jobs: &Jobs, specs: &[Spec]) -> Result<(), Forbidden> {
        let mut submitted: BTreeMap<String, usize> = BTreeMap::new();
        for spec in specs {
            *submitted.entry(spec.qualified_name()).or_default() += 1;
        }
        for spec in specs {
            for (name, _) in spec.awaited() {
                let qualified = team::resolve(name, spec.team());
                let itself = usize::from(qualified == spec.qualified_name());
                if submitted
                    .get(&qualified)
                    .is_some_and(|count| *count > itself)
                {
                    continue;
                }
                // Checking the team first keeps the response from revealing which names it has.
                let team = team::split(&qualified)
                    .1
                    .filter(|it| Some(*it) != spec.team());
                if team.is_some() && !self.may_see(Owner { team, user: "" }) {
                    return Err(Forbidden::Awaited(name.to_owned()));
                }
                let awaited = jobs.find_awaited(spec, name).and_then(|id| jobs.spec(id));
                let is_hidden =
                    |it: &Spec| !self.may_see(owners::of_spec(it)) && !self.may_change(it);
                if awaited.is_some_and(is_hidden) {
                    return Err(Forbidden::Awaited(name.to_owned()));
                }
            }
        }
        Ok(())
    }

    /// Checks that no new service of the default team joins the DNS name of another user's, as
    /// `Web` would join that of `web`.
    fn check_dns_names(&self, jobs: &Jobs, specs: &[Spec]) -> Result<(), Forbidden> {
        let is_published = |spec: &Spec| spec.service.is_some() && spec.team().is_none();
        let is_new = |spec: &&Spec| is_published(spec) && jobs.spec_replaced_by(spec).is_none();
        let mut new = specs.iter().filter(is_new).peekable();
        if new.peek().is_none() {
            return Ok(());
        }
        let existing = jobs.unfinished_specs().into_iter().map(|(_, spec)| spec);
        let foreign = existing.filter(|spec| is_published(spec) && !self.may_change(spec));
        let taken: BTreeSet<String> = foreign
            .map(|it| caprock_discovery::label(&it.name))
            .collect();
        new.find(|spec| taken.contains(&caprock_discovery::label(&spec.name)))
            .map_or(Ok(()), |spec| Err(Forbidden::DnsName(spec.name.clone())))
    }

    /// Checks that the role belongs to the job's team, so that the team's quota binds the job. A
    /// service keeps a role that has passed to another team.
    fn check_role(&self, jobs: &Jobs, spec: &Spec) -> Result<(), Forbidden> {
        let (acls, principal) = (self.acls.common(), self.principal.as_deref());
        let (role, team) = (jobs.role_of(spec), spec.team());
        let is_held = jobs
            .spec_replaced_by(spec)
            .is_some_and(|it| jobs.role_of(it) == role);
        let owner = acls.teams().of_role(role);
        let owner = if is_held { team } else { owner };
        let is_allowed = (team.is_none() && role == jobs.default_role())
            || acls.allows_in(Action::RegisterFrameworks, principal, owner, Some(role));
        if !is_allowed {
            return Err(Forbidden::Role(denied_role(&acls, principal, owner, role)));
        }
        let [owner, team] = [owner, team].map(|it| it.unwrap_or(team::DEFAULT).to_owned());
        match owner == team {
            true => Ok(()),
            false => Err(Forbidden::RoleOfOtherTeam(role.to_owned(), owner, team)),
        }
    }

    /// Checks that the caller may use the job's secrets, priority, role and volumes, and may take
    /// over anything that the job would replace. The runner has no principal, so the leader does
    /// not check the runner's calls.
    pub fn check_spec(&self, jobs: &Jobs, spec: &Spec) -> Result<(), Forbidden> {
        // The pattern has no `..`, so that a new field forces a decision about its ACL.
        let Spec {
            name,
            image_user,
            priority,
            volumes,
            identity,
            // `check_user` covers these fields.
            user: _,
            team: _,
            // `secrets::environments` checks who has stored its environment.
            slurm: _,
            // `check_dependencies` covers this field.
            after: _,
            // These are checked below, through `role_of`, `is_stateful` and `secret_names`.
            role: _,
            secrets: _,
            image_secret: _,
            files: _,
            sidecars: _,
            // These have no ACL action.
            command: _,
            image: _,
            cpus: _,
            mem: _,
            disk: _,
            gpus: _,
            ports: _,
            count: _,
            array: _,
            env: _,
            fetch: _,
            labels: _,
            retries: _,
            backoff: _,
            time_limit: _,
            duration: _,
            lost_after: _,
            schedule: _,
            time_zone: _,
            overlap: _,
            service: _,
            args: _,
            named_ports: _,
            stop_grace: _,
            max_running: _,
            constraints: _,
            spread: _,
            one_per_agent: _,
            every_agent: _,
            network: _,
            container_ports: _,
            stop_signal: _,
            force_pull: _,
            resource_pool: _,
            port_variables: _,
            gang: _,
            preemptible: _,
            work_dir: _,
            output: _,
            ends_with_rank_0: _,
        } = spec;
        let (acls, principal, team) = (self.acls.common(), self.principal.as_deref(), spec.team());
        let denies = |action, object: &str| !acls.allows_in(action, principal, team, Some(object));
        let mut owners = jobs.users_of_replaced(spec).into_iter();
        if owners.any(|user| !self.acls.may_change_job(principal, Owner { team, user })) {
            return Err(Forbidden::Name(name.clone()));
        }
        if *image_user && self.check_user(Owner { team, user: "root" }).is_err() {
            return Err(Forbidden::ImageUser);
        }
        if volumes.iter().any(|it| it.host_path.is_some())
            && !may_reach_host(&acls, principal, owners::of_spec(spec))
        {
            return Err(Forbidden::HostPath);
        }
        let is_administrator = || {
            acls.allows(Action::ManageTeams, principal, None) && acls.may_view_everything(principal)
        };
        if identity.as_ref().is_some_and(|it| it.all_teams) && !is_administrator() {
            return Err(Forbidden::AllTeams);
        }
        let mut secrets = spec.secret_names().map(|(_, it)| spec.qualified_secret(it));
        if let Some(name) = secrets.find(|name| denies(Action::UseSecrets, name)) {
            return Err(Forbidden::Secret(name));
        }
        if *priority > 0 && denies(Action::UsePriorities, &priority.to_string()) {
            return Err(Forbidden::Priority(*priority));
        }
        self.check_role(jobs, spec)?;
        let role = jobs.role_of(spec);
        let mut actions = [Action::ReserveResources, Action::CreateVolumes].into_iter();
        match actions.find(|action| spec.is_stateful() && denies(*action, role)) {
            Some(action) => Err(Forbidden::Volumes(role.to_owned(), action)),
            None => Ok(()),
        }
    }
}
