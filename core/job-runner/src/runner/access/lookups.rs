//! The requests that read jobs. They return only what the caller may see, with the reasons written
//! for that caller.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use caprock_access::{Action, Owner, Rights};
use caprock_jobs::api::Precondition;
use caprock_jobs::spec::Spec;
use caprock_jobs::usage::{Day, Ledger, Query, Report};
use caprock_jobs::view::dry_run::DryRun;
use caprock_jobs::view::storage::Storage;
use caprock_jobs::view::{Detail, Filter, LogName, LogSource, NoLog, Queue, StoredResult, Summary};
use caprock_jobs::{Index, JobId};
use caprock_leader_api::LeaderView;
use caprock_model::{Millis, account, team};
use caprock_registry::Registry;

use super::change::Request;
use super::{Forbidden, Guarded, Judge, Rejection};
use crate::job::Job;
use crate::runner::dry_run::Simulation;
use crate::runner::registry::AgentTracker;
use crate::runner::view::excerpt::Selection;
use crate::runner::view::reason::Reader;
use crate::runner::view::{Census, summary_with_outlook};
use crate::runner::{Displaced, Explainer, Jobs, OwnJobs, Refusal};

impl Guarded<'_> {
    fn reader(&self) -> Reader<'_> {
        Reader::Caller(self.judge().rights)
    }

    pub(super) fn own_jobs(&self) -> OwnJobs {
        OwnJobs::of(self.judge().rights, &self.jobs().jobs)
    }

    /// Finds a job by its ID or its qualified name. Users of the default team share its names, so
    /// the jobs that the caller may change come first, and then those that it may see.
    ///
    /// # Errors
    /// There is no such job, the name is only a colleague's, or the caller may not see the job.
    pub fn find(&self, name: &str) -> Result<Visible<'_>, Rejection> {
        let (jobs, judge, own) = (self.jobs(), self.judge(), self.own_jobs());
        self.check_team_of_name(name, Action::ViewTasks)?;
        let sees = |job: &Job| judge.sees(&job.spec);
        let changeable = |job: &Job| judge.may_change(&job.spec) && sees(job);
        let found = jobs.jobs.find_where(name, &own, changeable);
        if let Some(job) = found.or_else(|| jobs.jobs.find_where(name, &own, sees)) {
            let (rights, id) = (judge.rights, job.id);
            return Ok(Visible { jobs, rights, id });
        }
        if let Some(other) = jobs.jobs.named(name).rfind(|job| sees(job)) {
            return Err(other.not_own().into());
        }
        let id = jobs.find(name)?;
        self.check_team_is_known(id)?;
        let team = jobs.spec(id).and_then(Spec::team);
        Err(Forbidden::Denied(judge.rights.denial(Action::ViewTasks, team)).into())
    }

    /// Finds the job that the caller means to change.
    ///
    /// # Errors
    /// There is no such job, or the caller may not even cancel it.
    pub fn find_to_change(&self, name: &str) -> Result<JobId, Rejection> {
        let (jobs, judge) = (self.jobs(), self.judge());
        self.check_team_of_name(name, Action::RunTasks)?;
        let own = self.own_jobs();
        let found = (jobs.jobs)
            .find_to_change_where(name, &own, |job| judge.may_change(&job.spec))
            .or_else(|| jobs.jobs.find_to_change_where(name, &own, |_| true));
        if found.is_none()
            && let Some(other) = jobs.jobs.named(name).rfind(|job| judge.knows(&job.spec))
        {
            return Err(other.not_own().into());
        }
        let id = found.map_or_else(|| jobs.find_to_cancel(name), |job| Ok(job.id))?;
        self.check_team_is_known(id)?;
        judge.authorize(jobs, Request::Cancel(id))?;
        Ok(id)
    }

    /// Refuses a job of a team that is hidden from the caller. Other refusals name the team, so
    /// trying one ID after another would list all teams.
    fn check_team_is_known(&self, id: JobId) -> Result<(), Forbidden> {
        let judge = self.judge();
        let spec = self.jobs().spec(id);
        let spec =
            spec.filter(|it| it.team().is_some() && !judge.sees(it) && !judge.may_change(it));
        match spec.and_then(|it| judge.rights.teams().get(it.team())) {
            Some(team) if !judge.rights.sees_team(team) => Err(Forbidden::OfOtherTeam(id)),
            _ => Ok(()),
        }
    }

    /// Finds the job that the caller means to move to a team.
    ///
    /// # Errors
    /// As for [`Self::find_to_change`]. If the job seems to have moved already, the error says so.
    pub fn find_to_move(&self, name: &str, team: &str) -> Result<JobId, Rejection> {
        let (found, jobs) = (self.find_to_change(name), &self.jobs().jobs);
        let is_missing = match &found {
            Ok(id) => jobs.get(id).is_some_and(|job| !job.is_updatable()),
            Err(rejection) => matches!(
                rejection,
                Rejection::Refused(Refusal::Unknown(_) | Refusal::NotOwn { .. })
            ),
        };
        let (plain, _) = team::split(name);
        let moved = jobs.updatable_named(&team::qualify(plain, team::stored(team)));
        match moved.filter(|job| is_missing && self.judge().sees(&job.spec)) {
            Some(job) => Err(Refusal::Conflict(format!(
                "there is nothing to move: '{plain}' is already in the team '{team}', as job {}",
                job.id
            ))
            .into()),
            None => found,
        }
    }

    /// Returns the definition of a job that the caller may change, for its audit record.
    pub fn changeable_spec(&self, id: JobId) -> Option<&Spec> {
        self.jobs()
            .spec(id)
            .filter(|spec| self.judge().may_change(spec))
    }

    /// Returns the user of the service or schedule with a qualified name, which an update keeps if
    /// it names no user.
    pub fn user_to_keep(&self, name: &str) -> Option<String> {
        let (spec, judge) = (&self.jobs().jobs.updatable_named(name)?.spec, self.judge());
        let team = judge.rights.teams().get(spec.team());
        let is_allowed = team.is_none_or(|team| team.users.contains(&spec.user));
        (is_allowed && judge.may_change(spec)).then(|| spec.user.clone())
    }

    /// Checks the team of a name before the name, so that the response does not reveal which names
    /// the team has.
    fn check_team_of_name(&self, name: &str, action: Action) -> Result<(), Forbidden> {
        let judge = self.judge();
        match team::split(name).1 {
            None if name.parse::<JobId>().is_ok() || judge.rights.may_use_default_team() => Ok(()),
            None => Err(Forbidden::DefaultTeam(judge.own_teams())),
            team if judge.rights.allows_in(action, team, None) => Ok(()),
            team => Err(Forbidden::Denied(judge.rights.denial(action, team))),
        }
    }

    /// Returns a page of the jobs whose team passes `is_listed`.
    pub fn select(
        &self,
        filter: &Filter,
        is_listed: impl Fn(Option<&str>) -> bool,
    ) -> Vec<Summary> {
        let own = self.own_jobs();
        let is_shown = |job: &Job| {
            is_listed(job.spec.team())
                && self.judge().sees(&job.spec)
                && (!filter.own || own.includes(job) || job.principal.is_none())
                && (!filter.mine || own.is_submitter_of(job))
        };
        let mut jobs = self.jobs().select_for(self.reader(), filter, is_shown);
        self.jobs().add_outlooks(self.reader(), &mut jobs);
        jobs
    }

    /// Returns the jobs that have details, and whose team passes `is_listed`. It omits the
    /// outlooks, and why batch jobs wait for resources.
    pub fn list(&self, is_listed: impl Fn(Option<&str>) -> bool) -> Vec<Summary> {
        let is_shown = |spec: &Spec| is_listed(spec.team()) && self.judge().sees(spec);
        let explainer = Explainer::new(self.jobs()).for_reader(self.reader());
        self.jobs().list_for(&explainer.brief(), true, is_shown)
    }

    /// Covers the same jobs as [`Self::list`], but only counts those that cannot be in trouble.
    pub fn census(&self, is_listed: impl Fn(Option<&str>) -> bool) -> Census {
        let is_shown = |spec: &Spec| is_listed(spec.team()) && self.judge().sees(spec);
        let explainer = Explainer::new(self.jobs()).for_reader(self.reader());
        self.jobs().census_for(&explainer.brief(), is_shown)
    }

    /// Returns a function that adds what [`Self::list`] omits, for the rows that are shown.
    pub fn explainer(&self) -> impl Fn(&Summary) -> Summary {
        let explainer = Explainer::new(self.jobs()).for_reader(self.reader());
        move |brief| match self.jobs().jobs.get(&brief.id) {
            Some(job) if self.judge().sees(&job.spec) => summary_with_outlook(job, &explainer),
            _ => brief.clone(),
        }
    }

    /// Returns the queue with the usage of the caller, and of the users whose jobs the caller sees.
    pub fn queue(&self) -> Queue {
        let (mut queue, rights) = (self.jobs().queue(), self.judge().rights);
        queue.usage.retain(|user, _| {
            let team = account::team_of(user);
            rights.principal() == Some(user.as_str()) || rights.sees_job(Owner { team, user })
        });
        queue
    }

    /// Returns what fills the store, for the owners and the largest jobs that the caller may see
    /// and whose team passes `is_listed`.
    pub fn storage(&self, jobs_max: usize, is_listed: impl Fn(Option<&str>) -> bool) -> Storage {
        let rights = self.judge().rights;
        let sees_owner = |user: &str| {
            let team = account::team_of(user);
            let is_own = team.is_none() && rights.principal() == Some(user);
            is_listed(team) && (is_own || rights.sees_job(Owner { team, user }))
        };
        let sees_job = |spec: &Spec| is_listed(spec.team()) && self.judge().sees(spec);
        self.jobs().storage(jobs_max, sees_owner, sees_job)
    }

    /// Returns the totals of some days.
    pub fn usage(&self, now: Millis, days: &RangeInclusive<Day>) -> Usage {
        let (totals, rights) = (
            self.jobs().usage_totals(now, days),
            self.judge().rights.clone(),
        );
        Usage { totals, rights }
    }

    /// Returns the unfinished jobs of a principal whose tokens can change the jobs of their team,
    /// with their qualified names.
    pub fn submitting_jobs_of(&self, principal: &str) -> Vec<(JobId, String)> {
        let judge = self.judge();
        let can_submit = |spec: &Spec| {
            let team = judge.rights.teams().get(spec.team());
            spec.identity.is_some() && team.is_some_and(|team| team.policy.jobs_submit_jobs)
        };
        let jobs = self.jobs().jobs.unfinished();
        jobs.filter(|job| job.is_from(principal) && judge.sees(&job.spec))
            .filter(|job| job.specs().any(|spec| can_submit(spec)))
            .map(|job| (job.id, job.spec.qualified_name()))
            .collect()
    }

    /// Returns which unfinished jobs use which secrets.
    pub fn secret_uses(&self) -> SecretUses {
        let (specs, rights) = (
            self.jobs().jobs.unfinished_specs(),
            self.judge().rights.clone(),
        );
        SecretUses { specs, rights }
    }

    /// Returns the names of the visible services whose instances have an earlier value of a secret,
    /// by the secret's qualified name.
    pub fn outdated_services(&self) -> BTreeMap<String, Vec<String>> {
        let jobs = self.jobs();
        let mut services = BTreeMap::<String, Vec<String>>::new();
        for job in jobs
            .services
            .all(&jobs.jobs)
            .filter(|it| self.judge().sees(&it.spec))
        {
            for name in jobs.secrets.outdated(job, &jobs.clock).into_keys() {
                let names = services.entry(job.spec.qualified_secret(name)).or_default();
                names.push(job.spec.name.clone());
            }
        }
        services
    }

    /// Returns a copy of the runner, on which another thread can try a change.
    pub fn forecast(&self, now: Millis) -> Forecast {
        let (judge, mut jobs) = (self.judge(), self.jobs().clone());
        // While the copy shares the history, the runner's next step would have to duplicate it.
        jobs.history = Arc::default();
        Forecast {
            jobs,
            now,
            rights: judge.rights.clone(),
            root_submissions: judge.root_submissions,
        }
    }
}

/// A job that the caller may see.
#[derive(Debug)]
pub struct Visible<'a> {
    jobs: &'a Jobs,
    rights: &'a Rights,
    id: JobId,
}

impl Visible<'_> {
    /// Returns the job with its tasks.
    ///
    /// # Errors
    /// The job does not exist.
    pub fn detail(&self) -> Result<Detail, Refusal> {
        self.excerpt(None)
    }

    /// Works like [`Self::detail`], but limits the runs of a batch job.
    ///
    /// # Errors
    /// The job does not exist.
    pub fn excerpt(&self, runs_max: Option<usize>) -> Result<Detail, Refusal> {
        self.select(runs_max.map_or(Selection::All, Selection::AtMost))
    }

    /// Works like [`Self::detail`], but shows only one run of a batch job if there is an index.
    ///
    /// # Errors
    /// The job does not exist.
    pub fn detail_of(&self, index: Option<Index>) -> Result<Detail, Refusal> {
        self.select(index.map_or(Selection::All, Selection::Index))
    }

    fn select(&self, selection: Selection) -> Result<Detail, Refusal> {
        (self.jobs).detail_for(Reader::Caller(self.rights), &self.id.to_string(), selection)
    }

    /// Returns the definition that a rollback would deploy. It may contain old passwords, so show
    /// it only to a caller who may restore it.
    ///
    /// # Errors
    /// The rollback would be refused.
    pub fn after_rollback(&self, version: Option<u32>) -> Result<Spec, Refusal> {
        let jobs = &self.jobs.jobs;
        let job = jobs.get(&self.id).filter(|job| job.is_service());
        let job = job.ok_or_else(|| Refusal::Conflict("only a service has versions".to_owned()))?;
        let spec = jobs.decide_rollback(job, version)?;
        self.jobs.require_version_files(job, &spec)?;
        Ok(spec)
    }

    /// Returns what is stored for an index, or else for the first one that has anything. Reading
    /// its trees needs the right to the job's sandboxes.
    pub fn stored_result(&self, index: Option<Index>) -> Option<StoredResult> {
        self.jobs.store.one(self.jobs.jobs.get(&self.id)?, index)
    }

    /// Returns whether showing the job examines no agent and only a few tasks.
    pub fn is_cheap_to_show(&self) -> bool {
        const RUNS_MAX: usize = 1_000;
        let job = &self.jobs.jobs[&self.id];
        // The results of an array outlast its runs.
        let results = usize::from(!job.spec.results.is_empty()) * job.spec.count as usize;
        !self.jobs.queue.has_ready(self.id) && job.runs.len().max(results) <= RUNS_MAX
    }

    /// Adds the job's place in the queue to its summary.
    pub fn with_outlook(&self, mut summary: Summary) -> Summary {
        let summaries = std::slice::from_mut(&mut summary);
        (self.jobs).add_outlooks(Reader::Caller(self.rights), summaries);
        summary
    }

    /// Checks that the caller may read the job's files, also those that have left its sandboxes.
    ///
    /// # Errors
    /// The caller may not read the job's sandboxes.
    pub fn check_sandboxes(&self) -> Result<(), Forbidden> {
        let action = Action::AccessSandboxes;
        let owner = self.jobs.spec(self.id).map(Spec::owner);
        if owner.is_some_and(|owner| self.rights.allows_on(action, owner)) {
            return Ok(());
        }
        let team = owner.and_then(|owner| owner.team);
        Err(Forbidden::Denied(self.rights.denial(action, team)))
    }

    /// Returns where a log is. The proxy to agents checks the owner of a sandbox. Until there is
    /// one, the job's owner decides.
    ///
    /// # Errors
    /// The caller may not read the job's sandboxes.
    pub fn log_source(&self, name: &LogName) -> Result<Result<LogSource, NoLog>, Forbidden> {
        let (source, action) = (self.jobs.log_source(self.id, name), Action::AccessSandboxes);
        let owner = self.jobs.spec(self.id).map(Spec::owner);
        match owner.filter(|owner| !self.rights.allows_on(action, *owner)) {
            Some(owner) if !matches!(source, Ok(LogSource::File(_))) => {
                Err(Forbidden::Denied(self.rights.denial(action, owner.team)))
            }
            _ => Ok(source),
        }
    }
}

/// What the tasks of jobs were allocated and have used.
#[derive(Debug)]
pub struct Usage {
    totals: Ledger,
    rights: Rights,
}

impl Usage {
    /// Adds up the rows that the caller may see, and whose team passes `is_listed`.
    pub fn report(&self, query: &Query, is_listed: impl Fn(Option<&str>) -> bool) -> Report {
        self.totals.report(query, |team, user| {
            // A person who has left a team sees nothing of it.
            let is_own = team.is_none() && self.rights.principal() == Some(user);
            is_listed(team) && (is_own || self.rights.sees_job(Owner { team, user }))
        })
    }
}

/// The definitions with which unfinished jobs may still start tasks.
#[derive(Debug)]
pub struct SecretUses {
    specs: Vec<(JobId, Arc<Spec>)>,
    rights: Rights,
}

impl SecretUses {
    /// Returns the IDs and names of the visible jobs that use each visible secret, by its qualified
    /// name. The set is empty if only hidden jobs use the secret.
    pub fn by_secret(&self) -> BTreeMap<String, BTreeSet<(JobId, &str)>> {
        let mut users = BTreeMap::<String, BTreeSet<(JobId, &str)>>::new();
        for (id, spec) in &self.specs {
            for (_, name) in spec.secret_names() {
                let jobs = users.entry(spec.qualified_secret(name)).or_default();
                if self.rights.sees_job(spec.owner()) {
                    jobs.insert((*id, &spec.name));
                }
            }
        }
        users.retain(|name, _| self.rights.sees_secret(name));
        users
    }
}

/// A copy of the runner that predicts the effects of one change for a caller.
#[derive(Debug)]
pub struct Forecast {
    jobs: Jobs,
    now: Millis,
    rights: Rights,
    root_submissions: bool,
}

impl Forecast {
    /// Describes what submitting these jobs would do.
    ///
    /// # Errors
    /// The submission would be rejected.
    pub fn dry_run(
        mut self,
        cluster: (&Registry, &LeaderView),
        specs: Vec<Spec>,
        precondition: &Precondition,
    ) -> Result<Vec<DryRun>, Rejection> {
        self.refresh(cluster);
        let Self {
            jobs,
            now,
            rights,
            root_submissions,
        } = self;
        let judge = Judge {
            rights: &rights,
            registry: cluster.0,
            root_submissions,
        };
        judge.authorize(&jobs, Request::Submit(&specs))?;
        jobs.preconditions()
            .check_submission(&specs, precondition)?;
        let replaces_hidden = |spec: &Spec| {
            let (mut users, team) = (jobs.users_of_replaced(spec).into_iter(), spec.team());
            users.any(|user| !rights.sees_job(Owner { team, user }))
        };
        let hidden: Vec<bool> = specs.iter().map(replaces_hidden).collect();
        let mut dry_runs = Simulation::new(jobs, now).dry_run(now, &rights, specs)?;
        for (dry_run, _) in dry_runs
            .iter_mut()
            .zip(hidden)
            .filter(|(_, hidden)| *hidden)
        {
            dry_run.changes.clear();
            // A revision is a digest of the definition.
            dry_run.revision = None;
            dry_run
                .notes
                .push("the changes are hidden by the ACL action 'view_tasks'".to_owned());
        }
        Ok(dry_runs)
    }

    /// Describes what emptying an agent would do to the jobs that the caller may see.
    pub fn drain(
        mut self,
        cluster: (&Registry, &LeaderView),
        agent: &str,
        is_graceful: bool,
    ) -> Vec<Displaced> {
        self.refresh(cluster);
        let reader = Reader::Caller(&self.rights);
        let mut displaced = Simulation::new(self.jobs, self.now).dry_run_drain(
            reader,
            self.now,
            agent,
            is_graceful,
        );
        displaced.retain(|job| {
            let (team, user) = (job.team.as_deref(), job.user.as_str());
            self.rights.sees_job(Owner { team, user })
        });
        displaced
    }

    /// An idle runner does not track which agents are silent.
    fn refresh(&mut self, cluster: (&Registry, &LeaderView)) {
        AgentTracker::default().refresh(&mut self.jobs, cluster, self.now);
    }
}
