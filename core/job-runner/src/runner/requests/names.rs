//! Finds jobs by ID or by qualified name. Each team has its own names.
//!
//! A service or a schedule has one name in its team. The name of a batch job means the caller's own
//! newest job, because colleagues choose the same names and must not cancel each other's work.

use caprock_access::Rights;
use caprock_jobs::JobId;
use caprock_jobs::spec::Spec;
use caprock_model::team;

use crate::job::Job;
use crate::runner::{JobTable, Jobs, Refusal};

/// The batch jobs that a caller's names refer to. The default is all of them, because anonymous
/// callers cannot be told apart.
#[derive(Clone, Debug, Default)]
pub(crate) struct OwnJobs {
    principal: Option<String>,
    /// If the caller is a job, the principal for which that job works.
    pub on_behalf_of: Option<String>,
}

impl OwnJobs {
    pub fn of_principal(principal: Option<&str>) -> Self {
        Self {
            principal: principal.map(str::to_owned),
            on_behalf_of: None,
        }
    }

    pub fn of(rights: &Rights, jobs: &JobTable) -> Self {
        let Some(sender) = rights.job().and_then(|id| jobs.get(&JobId(id))) else {
            return Self::of_principal(rights.submitter());
        };
        // The principal of a job is its name, which a colleague's batch job may have too.
        let is_unique = sender.has_name_of_team() || sender.submitter().is_none();
        Self {
            principal: rights.submitter().filter(|_| is_unique).map(str::to_owned),
            on_behalf_of: sender.submitter().map(str::to_owned),
        }
    }

    /// Returns whether a job's name refers to it for this caller.
    pub fn includes(&self, job: &Job) -> bool {
        self.is_anonymous() || job.has_name_of_team() || self.has_submitted(job)
    }

    /// Returns whether the caller has submitted a job of any kind. Anonymous callers count as one.
    pub fn is_submitter_of(&self, job: &Job) -> bool {
        self.has_submitted(job) || (self.is_anonymous() && job.principal.is_none())
    }

    fn is_anonymous(&self) -> bool {
        self.principal.is_none() && self.on_behalf_of.is_none()
    }

    fn has_submitted(&self, job: &Job) -> bool {
        let mut principals = self.principal.iter().chain(&self.on_behalf_of);
        principals.any(|it| job.is_from(it))
    }
}

impl Job {
    /// Returns who has submitted the job, itself or through other jobs.
    pub(crate) fn submitter(&self) -> Option<&str> {
        self.on_behalf_of.as_deref().or(self.principal.as_deref())
    }

    /// Returns whether it is a service, a schedule, or a run of one.
    fn has_name_of_team(&self) -> bool {
        !self.spec.is_batch() || self.started_by.is_some()
    }

    /// Explains that the caller has no job of this name, although this one has it.
    pub(crate) fn not_own(&self) -> Refusal {
        Refusal::NotOwn {
            name: self.spec.qualified_name(),
            id: self.id,
            submitter: self.submitter().unwrap_or_default().to_owned(),
        }
    }
}

impl JobTable {
    /// Looks up a job by its ID, or the caller's newest one with a qualified name. A job that was
    /// submitted without authentication belongs to nobody, so it is the last resort.
    pub fn find_where(
        &self,
        text: &str,
        own: &OwnJobs,
        fits: impl Fn(&Job) -> bool,
    ) -> Option<&Job> {
        let by_id = text.parse().ok().and_then(|id| self.get(&id));
        let named = || self.named(text).rev().filter(|job| fits(job));
        by_id
            .filter(|job| fits(job))
            .or_else(|| self.own_before_team(text, own, &fits))
            .or_else(|| named().find(|job| own.includes(job)))
            .or_else(|| named().find(|job| job.principal.is_none()))
    }

    /// Works like [`Self::find_where`], but the name of a schedule means the schedule and not its
    /// latest run.
    pub fn find_to_change_where(
        &self,
        text: &str,
        own: &OwnJobs,
        fits: impl Fn(&Job) -> bool,
    ) -> Option<&Job> {
        let updatable = self.updatable_named(text).filter(|job| fits(job));
        let updatable = updatable.filter(|_| self.own_before_team(text, own, &fits).is_none());
        updatable.or_else(|| self.find_where(text, own, fits))
    }

    /// Returns the caller's newest job of a name, if that is a batch job which a colleague's later
    /// service or schedule must not hide: it is unfinished, or the other one has been cancelled.
    fn own_before_team(
        &self,
        text: &str,
        own: &OwnJobs,
        fits: impl Fn(&Job) -> bool,
    ) -> Option<&Job> {
        let mut named = self.named(text).rev().filter(|job| fits(job));
        let newest = named.find(|job| own.has_submitted(job))?;
        let is_meant = !newest.phase.is_finished() || self.updatable_named(text).is_none();
        (is_meant && !newest.has_name_of_team()).then_some(newest)
    }

    /// Looks up an existing job that `after` names. Among the jobs that others have submitted to
    /// the default team, those of the same user come first.
    pub fn find_awaited(&self, waiting: &Spec, text: &str, own: &OwnJobs) -> Option<&Job> {
        let name = match text.parse::<JobId>() {
            Ok(_) => text.to_owned(),
            Err(_) => team::resolve(text, waiting.team()),
        };
        let is_near = |job: &Job| {
            job.spec.team().is_some() || job.spec.user == waiting.user || own.has_submitted(job)
        };
        let near = self.find_where(&name, own, is_near);
        near.or_else(|| self.find_where(&name, own, |_| true))
    }

    /// Returns the definition of the service or schedule that a submission would update.
    pub fn spec_replaced_by(&self, spec: &Spec) -> Option<&Spec> {
        let job = self.updatable_named(&spec.qualified_name());
        job.map(|job| &*job.spec)
    }
}

impl Jobs {
    /// Looks up a job by its ID, or the newest job with a qualified name.
    ///
    /// # Errors
    /// There is no such job.
    pub fn find(&self, text: &str) -> Result<JobId, Refusal> {
        let job = self.jobs.find_where(text, &OwnJobs::default(), |_| true);
        job.map(|job| job.id)
            .ok_or_else(|| Refusal::Unknown(text.to_owned()))
    }

    /// Looks up the job that a change applies to. Unlike with [`Jobs::find`], the name of a
    /// schedule means the schedule and not its latest run.
    ///
    /// # Errors
    /// There is no such job.
    pub fn find_to_change(&self, text: &str) -> Result<JobId, Refusal> {
        let job = self
            .jobs
            .find_to_change_where(text, &OwnJobs::default(), |_| true);
        job.map(|job| job.id)
            .ok_or_else(|| Refusal::Unknown(text.to_owned()))
    }

    /// Returns the current definition of a job.
    pub fn spec(&self, id: JobId) -> Option<&Spec> {
        self.jobs.get(&id).map(|job| &*job.spec)
    }

    /// Returns whether a team has jobs, files or usage, which a team of that name could read.
    pub fn remembers_team(&self, team: &str) -> bool {
        self.ledger.has_team(team)
            || self.store.has_team(team)
            || self.jobs.values().any(|job| job.spec.team() == Some(team))
    }

    /// Returns one of a team's unfinished jobs.
    pub fn unfinished_of_team(&self, team: &str) -> Option<JobId> {
        let mut unfinished = self.jobs.unfinished();
        let job = unfinished.find(|job| job.spec.team() == Some(team));
        job.map(|job| job.id)
    }
}
