//! Finds jobs by ID or by qualified name. Each team has its own names.

use caprock_jobs::JobId;
use caprock_jobs::spec::Spec;
use caprock_model::team;

use crate::runner::{JobTable, Jobs, Refusal};

impl JobTable {
    /// Works like [`Jobs::find`] among some jobs, such as those of one user.
    pub fn find_where(&self, text: &str, fits: impl Fn(&Spec) -> bool) -> Option<JobId> {
        let named = self.named(text).rev().map(|job| job.id);
        let mut ids = text.parse().ok().into_iter().chain(named);
        ids.find(|id| self.get(id).is_some_and(|job| fits(&job.spec)))
    }

    /// Works like [`Jobs::find_to_change`] among some jobs.
    pub fn find_to_change_where(&self, text: &str, fits: impl Fn(&Spec) -> bool) -> Option<JobId> {
        match self.updatable_named(text).filter(|job| fits(&job.spec)) {
            Some(job) => Some(job.id),
            None => self.find_where(text, fits),
        }
    }

    /// Looks up an existing job that `after` names. All users of the default team share its names,
    /// so their own jobs come first there.
    pub fn find_awaited(&self, waiting: &Spec, text: &str) -> Option<JobId> {
        let name = match text.parse::<JobId>() {
            Ok(_) => text.to_owned(),
            Err(_) => team::resolve(text, waiting.team()),
        };
        let own = self.find_where(&name, |it| it.team().is_some() || it.user == waiting.user);
        own.or_else(|| self.find_where(&name, |_| true))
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
        let id = self.jobs.find_where(text, |_| true);
        id.ok_or_else(|| Refusal::Unknown(text.to_owned()))
    }

    /// Looks up the job that a change applies to. Unlike with [`Jobs::find`], the name of a
    /// schedule means the schedule and not its latest run.
    ///
    /// # Errors
    /// There is no such job.
    pub fn find_to_change(&self, text: &str) -> Result<JobId, Refusal> {
        let id = self.jobs.find_to_change_where(text, |_| true);
        id.ok_or_else(|| Refusal::Unknown(text.to_owned()))
    }

    /// Returns the current definition of a job.
    pub fn spec(&self, id: JobId) -> Option<&Spec> {
        self.jobs.get(&id).map(|job| &*job.spec)
    }

    /// Returns whether a team has jobs or recorded usage, which a team of that name could read.
    pub fn remembers_team(&self, team: &str) -> bool {
        self.ledger.has_team(team) || self.jobs.values().any(|job| job.spec.team() == Some(team))
    }

    /// Returns one of a team's unfinished jobs.
    pub fn unfinished_of_team(&self, team: &str) -> Option<JobId> {
        let mut unfinished = self.jobs.unfinished();
        let job = unfinished.find(|job| job.spec.team() == Some(team));
        job.map(|job| job.id)
    }
}
