//! Decides who may submit, change and see a job. A job belongs to the user that it runs as.

use std::sync::Arc;

use caprock_auth::acl::Action;
use caprock_http::{Reply, reply};
use caprock_jobs::view::Queue;
use caprock_jobs::{Jobs, Spec};
use http::StatusCode;

use super::JobContext;
use crate::acl::Acls;

/// Why a caller may not change a job.
#[derive(Debug, thiserror::Error)]
pub enum Forbidden {
    #[error("User 'root' is not allowed to run jobs without --root-submissions set")]
    Root,
    #[error("Not authorized to run jobs as user '{0}'")]
    User(String),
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
    #[error("Not authorized to use the secret '{0}': ask for the ACL action 'use_secrets'")]
    Secret(String),
    #[error("Not authorized to use priority {0}: ask for the ACL action 'use_priorities'")]
    Priority(i32),
    #[error("Not authorized to use role '{0}': ask for the ACL action 'register_frameworks'")]
    Role(String),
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
            principal == Some(user.as_str()) || self.acls.common.may_view_task(principal, user)
        });
        queue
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

    /// Checks that the caller may use the job's secrets, priority, role and volumes, and may take
    /// over anything that the job would replace. The runner has no principal, so the leader does
    /// not check the runner's calls.
    pub fn check_spec(&self, jobs: &Jobs, spec: &Spec) -> Result<(), Forbidden> {
        // The pattern has no `..`, so that a new field forces a decision about its ACL.
        let Spec {
            name,
            image_user,
            priority,
            // `check_user` covers this field.
            user: _,
            // These are checked below, through `role_of`, `is_stateful` and `secret_names`.
            role: _,
            volumes: _,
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
            env: _,
            fetch: _,
            labels: _,
            retries: _,
            backoff: _,
            time_limit: _,
            duration: _,
            lost_after: _,
            after: _,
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
        } = spec;
        let principal = self.principal.as_deref();
        let denies =
            |action, object: &str| !self.acls.common.allows(action, principal, Some(object));
        let mut owners = jobs.users_of_replaced(spec).into_iter();
        if owners.any(|user| !self.acls.may_run_job(principal, user)) {
            return Err(Forbidden::Name(name.clone()));
        }
        if *image_user && self.check_user("root").is_err() {
            return Err(Forbidden::ImageUser);
        }
        let mut secrets = spec.secret_names().map(|(_, name)| name);
        if let Some(name) = secrets.find(|name| denies(Action::UseSecrets, name)) {
            return Err(Forbidden::Secret(name.to_owned()));
        }
        if *priority > 0 && denies(Action::UsePriorities, &priority.to_string()) {
            return Err(Forbidden::Priority(*priority));
        }
        let role = jobs.role_of(spec);
        if role != jobs.default_role() && denies(Action::RegisterFrameworks, role) {
            return Err(Forbidden::Role(role.to_owned()));
        }
        let mut actions = [Action::ReserveResources, Action::CreateVolumes].into_iter();
        match actions.find(|action| spec.is_stateful() && denies(*action, role)) {
            Some(action) => Err(Forbidden::Volumes(role.to_owned(), action)),
            None => Ok(()),
        }
    }
}
