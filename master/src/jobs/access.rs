//! Who may submit, change and see a job. A job belongs to the user that it runs as.

use std::sync::Arc;

use caprock_http::{Reply, reply};
use caprock_jobs::{Jobs, Spec};
use http::StatusCode;

use crate::acl::Acls;
use crate::context::Master;

/// Why a caller may not change a job.
#[derive(Debug, thiserror::Error)]
pub enum Forbidden {
    #[error("User 'root' is not allowed to run jobs without --root-submissions set")]
    Root,
    #[error("Not authorized to run jobs as user '{0}'")]
    User(String),
    #[error("Not authorized to replace job '{0}', which belongs to another user: use another name")]
    Name(String),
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
    pub fn new(master: &Master, principal: Option<String>) -> Self {
        Self {
            acls: Arc::clone(&master.acls),
            principal,
            root_submissions: master.config.root_submissions,
        }
    }

    /// Checks that the caller may run and change the jobs of this user.
    pub fn check_user(&self, user: &str) -> Result<(), Forbidden> {
        if matches!(user, "root" | "0") && !self.root_submissions {
            return Err(Forbidden::Root);
        }
        match self.acls.may_run_job(self.principal.as_deref(), user) {
            true => Ok(()),
            false => Err(Forbidden::User(user.to_owned())),
        }
    }

    /// Checks that the caller may change every job that these would replace.
    pub fn check_replacements(&self, jobs: &Jobs, specs: &[Spec]) -> Result<(), Forbidden> {
        let principal = self.principal.as_deref();
        let is_foreign = |spec: &&Spec| {
            let owner = jobs.user_of_replaced(spec);
            owner.is_some_and(|user| !self.acls.may_run_job(principal, user))
        };
        match specs.iter().find(is_foreign) {
            Some(spec) => Err(Forbidden::Name(spec.name.clone())),
            None => Ok(()),
        }
    }
}
