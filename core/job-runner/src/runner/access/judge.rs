//! Authorizes every change of a job, in [`Judge::authorize`].

use std::collections::{BTreeMap, BTreeSet};

use caprock_access::{Action, Owner, Rights};
use caprock_jobs::spec::Spec;
use caprock_jobs::spec::slurm::NOT_STORED;
use caprock_model::team::{self, Teams};
use caprock_registry::Registry;

use super::change::{Change, Request};
use super::growth::can_hold_more;
use super::{Forbidden, Rejection, owns_environment};
use crate::runner::requests::submit::invalid;
use crate::runner::{Jobs, OwnJobs};

/// The caller of a request, and the facts outside the runner that decide about it.
#[derive(Clone, Copy, Debug)]
pub struct Judge<'a> {
    pub rights: &'a Rights,
    pub registry: &'a Registry,
    /// The value of `--root-submissions`.
    pub root_submissions: bool,
}

impl Judge<'_> {
    /// Authorizes a request by the definitions that it affects:
    ///
    /// - To touch a job, the caller must be allowed to change the jobs of its owner.
    /// - To start tasks of an unchanged definition, it must also be allowed to run as its user.
    /// - Any other definition, including a larger one, needs all rights of a submission.
    pub(super) fn authorize(&self, jobs: &Jobs, request: Request<'_>) -> Result<(), Rejection> {
        for change in jobs.jobs.changes_of(request) {
            let before = change.before.as_deref();
            if let Some(before) = before {
                self.check_change(before.owner())?;
            }
            let Some(after) = change.after.as_deref() else {
                continue;
            };
            let checked =
                self.check_owner(after.owner())
                    .and_then(|()| match before == Some(after) {
                        true => Ok(()),
                        false => self.check_definition(jobs, before, after),
                    });
            checked.map_err(|forbidden| explained(&change, forbidden))?;
            if before != Some(after) && !change.is_previous {
                self.check_references(after)?;
            }
        }
        match request {
            Request::Submit(specs) => {
                self.check_dependencies(jobs, specs)?;
                self.check_dns_names(jobs, specs)?;
            }
            Request::Act(id, crate::runner::Action::Release) if !self.manages_queue() => {
                if let Some(name) = jobs.jobs.get(&id).and_then(|job| job.held_by.clone()) {
                    return Err(Forbidden::Held(name).into());
                }
            }
            Request::Administer(action) if !self.rights.allows(action, None) => {
                return Err(Forbidden::Denied(self.rights.denial(action, None)).into());
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns whether the caller is an administrator of the queue.
    pub(super) fn manages_queue(&self) -> bool {
        self.rights.allows(Action::UpdateJobQueue, None)
    }

    pub(super) fn sees(&self, spec: &Spec) -> bool {
        self.rights.sees_job(spec.owner())
    }

    pub(super) fn may_change(&self, spec: &Spec) -> bool {
        self.rights.may_change_job(spec.owner())
    }

    /// Returns whether the caller may learn that a job exists.
    pub(super) fn knows(&self, spec: &Spec) -> bool {
        self.sees(spec) || self.may_change(spec)
    }

    /// Lists the caller's teams for a message.
    pub(super) fn own_teams(&self) -> String {
        Vec::from_iter(self.rights.own_teams().map(|it| it.name.as_str())).join(", ")
    }

    /// Checks that the caller may change the jobs of an owner.
    fn check_change(&self, owner: Owner<'_>) -> Result<(), Forbidden> {
        match owner.team {
            _ if self.rights.may_change_job(owner) => self.check_root(owner),
            None => self.check_owner(owner),
            team => Err(Forbidden::Change(
                self.rights.denial(Action::RunTasks, team),
            )),
        }
    }

    fn check_root(&self, owner: Owner<'_>) -> Result<(), Forbidden> {
        match matches!(owner.user, "root" | "0") && !self.root_submissions {
            true => Err(Forbidden::Root),
            false => Ok(()),
        }
    }

    /// Checks that the caller may submit a job with this owner. It needs no state of the runner, so
    /// a handler can call it before it stores anything for the job.
    ///
    /// # Errors
    /// Names what is missing.
    pub fn check_owner(&self, owner: Owner<'_>) -> Result<(), Forbidden> {
        self.check_root(owner)?;
        let rights = self.rights;
        if rights.may_run_job(owner) {
            return Ok(());
        }
        let (teams, denial) = (
            self.own_teams(),
            rights.denial(Action::RunTasks, owner.team),
        );
        let remedy = match rights.teams().get(owner.team) {
            Some(team) if rights.may_change_job(owner) => format!(
                "the team '{}' has the users [{}]; use one of them, or ask for 'caprock team \
                 update {0} --users'",
                team.name,
                team.users.join(", ")
            ),
            // The user may be the team's default, which a stranger must not learn.
            _ if owner.team.is_some() => return Err(Forbidden::Team(denial)),
            _ if teams.is_empty() => denial.to_string(),
            _ => format!("select one of your teams with --team: {teams}"),
        };
        Err(Forbidden::User(owner.user.to_owned(), remedy))
    }

    /// Checks that the caller may use the job's secrets, priority, role and volumes, and may take
    /// over anything that the job would replace. The runner has no principal, so the leader does
    /// not check the runner's calls.
    fn check_definition(
        &self,
        jobs: &Jobs,
        before: Option<&Spec>,
        spec: &Spec,
    ) -> Result<(), Forbidden> {
        // The pattern has no `..`, so that a new field forces a decision about its ACL.
        let Spec {
            name,
            image_user,
            priority,
            identity,
            // `check_host_paths` covers this field.
            volumes: _,
            // `check_owner` covers these fields.
            user: _,
            team: _,
            // `check_environment` covers this field.
            slurm: _,
            // `check_dependencies` covers these fields.
            after: _,
            inputs: _,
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
            count_omitted: _,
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
            max_failures: _,
            values: _,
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
            warn_before: _,
            warn_signal: _,
            stop_main_only: _,
            workspace: _,
            commit: _,
            dirty: _,
            results: _,
            sources: _,
        } = spec;
        let (rights, team) = (self.rights, spec.team());
        let denies = |action, object: &str| !rights.allows_in(action, team, Some(object));
        let mut owners = jobs.users_of_replaced(spec).into_iter();
        if owners.any(|user| !rights.may_change_job(Owner { team, user })) {
            return Err(Forbidden::Name(name.clone()));
        }
        if *image_user && self.check_owner(Owner { team, user: "root" }).is_err() {
            return Err(Forbidden::ImageUser);
        }
        self.check_host_paths(jobs, spec)?;
        let is_administrator =
            || rights.allows(Action::ManageTeams, None) && rights.sees_everything();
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
        self.check_environment(before, spec)?;
        self.check_role(jobs, before, spec)?;
        let role = jobs.roles.role_of(spec);
        let mut actions = [Action::ReserveResources, Action::CreateVolumes].into_iter();
        match actions.find(|action| spec.is_stateful() && denies(*action, role)) {
            Some(action) => Err(Forbidden::Volumes(role.to_owned(), action)),
            None => Ok(()),
        }
    }

    /// Checks that new work has no script environment of another principal. It may hold tokens, and
    /// others may have changed the files that the script reads.
    fn check_environment(&self, before: Option<&Spec>, spec: &Spec) -> Result<(), Forbidden> {
        let principal = self.rights.principal().unwrap_or_default();
        let is_allowed = spec.stored_environment().is_none_or(|name| {
            name == NOT_STORED
                || before.and_then(Spec::stored_environment) == Some(name)
                || owns_environment(self.registry, name, principal)
        });
        is_allowed.then_some(()).ok_or(Forbidden::Environment)
    }

    /// Checks that the role belongs to the job's team, so that the team's quota binds the job. A
    /// service keeps a role that has passed to another team, but cannot grow in it.
    fn check_role(&self, jobs: &Jobs, before: Option<&Spec>, spec: &Spec) -> Result<(), Forbidden> {
        let (role, team) = (jobs.roles.role_of(spec), spec.team());
        let replaced = jobs.jobs.spec_replaced_by(spec);
        let mut owner = self.rights.teams().of_role(role);
        if let Some(replaced) =
            replaced.filter(|it| owner != team && jobs.roles.role_of(it) == role)
        {
            let is_larger = match before {
                Some(before) => can_hold_more(spec, before),
                None => can_hold_more(&jobs.jobs.as_update(spec.clone()), replaced),
            };
            if is_larger {
                return Err(Forbidden::GrowthInFormerRole(role.to_owned()));
            }
            owner = team;
        }
        let is_allowed = (team.is_none() && role == jobs.roles.default_role())
            || (self.rights).allows_in(Action::RegisterFrameworks, owner, Some(role));
        if !is_allowed {
            return Err(Forbidden::Role(self.rights.denial_of_role(owner, role)));
        }
        let [owner, team] = [owner, team].map(|it| it.unwrap_or(team::DEFAULT).to_owned());
        match owner == team {
            true => Ok(()),
            false => Err(Forbidden::RoleOfOtherTeam(role.to_owned(), owner, team)),
        }
    }

    /// Checks that the job's team and secrets exist. This comes after the rights, so that the
    /// response does not reveal which secrets others have.
    fn check_references(&self, spec: &Spec) -> Result<(), Rejection> {
        if let Some(name) = spec.team()
            && self.rights.teams().get(Some(name)).is_none()
        {
            return Err(Rejection::UnknownTeam(Teams::unknown(name)));
        }
        for (field, name) in spec.secret_names() {
            let name = spec.qualified_secret(name);
            if self.registry.secret(&name).is_none() {
                let text = format!(
                    "there is no secret '{name}'; create it with 'caprock secret set {name}'"
                );
                return Err(invalid(spec, field, text).into());
            }
        }
        Ok(())
    }

    /// Checks that the caller may see the jobs in `after`. Waiting would reveal their results.
    /// For those in `inputs`, it also has to be allowed to read their sandboxes.
    fn check_dependencies(&self, jobs: &Jobs, specs: &[Spec]) -> Result<(), Forbidden> {
        let own = OwnJobs::of(self.rights, &jobs.jobs);
        let mut submitted: BTreeMap<String, usize> = BTreeMap::new();
        for spec in specs {
            *submitted.entry(spec.qualified_name()).or_default() += 1;
        }
        for spec in specs {
            for (position, (name, _)) in spec.awaited().enumerate() {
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
                if team.is_some() && !self.rights.sees_job(Owner { team, user: "" }) {
                    return Err(Forbidden::Awaited(name.to_owned()));
                }
                // Without a job of the caller, the refusal names a colleague's.
                let awaited = [&own, &OwnJobs::default()]
                    .into_iter()
                    .find_map(|whose| jobs.jobs.find_awaited(spec, name, whose));
                if awaited.is_some_and(|it| !self.knows(&it.spec)) {
                    return Err(Forbidden::Awaited(name.to_owned()));
                }
                let input = awaited.filter(|_| position >= spec.after.len());
                if let Some(owner) = input.map(|it| it.spec.owner())
                    && !self.rights.allows_on(Action::AccessSandboxes, owner)
                {
                    let denial = self.rights.denial(Action::AccessSandboxes, owner.team);
                    return Err(Forbidden::Input(name.to_owned(), denial));
                }
            }
        }
        Ok(())
    }

    /// Checks that no new service of the default team joins the DNS name of another user's, as
    /// `Web` would join that of `web`.
    fn check_dns_names(&self, jobs: &Jobs, specs: &[Spec]) -> Result<(), Forbidden> {
        let is_published = |spec: &Spec| spec.service.is_some() && spec.team().is_none();
        let is_new =
            |spec: &&Spec| is_published(spec) && jobs.jobs.spec_replaced_by(spec).is_none();
        let mut new = specs.iter().filter(is_new).peekable();
        if new.peek().is_none() {
            return Ok(());
        }
        let existing = jobs
            .jobs
            .unfinished_specs()
            .into_iter()
            .map(|(_, spec)| spec);
        let foreign = existing.filter(|spec| is_published(spec) && !self.may_change(spec));
        let taken: BTreeSet<String> = foreign
            .map(|it| caprock_discovery::label(&it.name))
            .collect();
        new.find(|spec| taken.contains(&caprock_discovery::label(&spec.name)))
            .map_or(Ok(()), |spec| Err(Forbidden::DnsName(spec.name.clone())))
    }
}

/// Adds why a request that names no definition is judged like a submission.
fn explained(change: &Change<'_>, forbidden: Forbidden) -> Forbidden {
    match change.before != change.after && change.is_growth() {
        _ if matches!(forbidden, Forbidden::GrowthInFormerRole(_)) => forbidden,
        true if change.is_previous => Forbidden::GrowthOfPrevious(Box::new(forbidden)),
        true => Forbidden::Growth(Box::new(forbidden)),
        false => forbidden,
    }
}
