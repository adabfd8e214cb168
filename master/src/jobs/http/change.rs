//! Requests that change an existing job: cancellation and actions.

use bytes::Bytes;
use caprock_auth::acl::{self, Owner};
use caprock_http::Reply;
use caprock_jobs::api::{Affected, Cancelled};
use caprock_jobs::{Action, JobId, Spec};

use super::{Answered, Request, bad, refused, unmet};
use crate::access::owners;
use crate::jobs::actions;

impl Request<'_> {
    pub(super) async fn cancel(&self, name: String) -> Answered {
        let (precondition, by_name) = (self.precondition()?, name.parse::<JobId>().is_err());
        let id = self.job_to_change(name, None).await?;
        self.change(move |jobs, now| {
            jobs.check_change(id, &precondition, "")
                .map_err(|it| unmet(&it))?;
            let already_finished = jobs.state(id).filter(|state| state.is_finished());
            jobs.cancel_id(now, id, by_name);
            let text = already_finished
                .is_none()
                .then(|| format!("cancelled {id}"));
            let kept_volumes = jobs.volumes_of_service(id).len();
            Ok((
                Vec::from_iter(text),
                Cancelled {
                    id,
                    kept_volumes,
                    already_finished,
                },
            ))
        })
        .await
    }

    pub(super) async fn act(&self, path: &str, body: &Bytes) -> Answered {
        let (name, action) = path.rsplit_once('/').unwrap_or_default();
        let action = match action {
            "cancel" => return self.cancel_tasks(name, body).await,
            "retry" => return self.retry(name, body).await,
            other => actions::parse(other, body),
        };
        let (key, precondition) = (self.stored_key()?, self.precondition()?);
        let parsed = action.as_ref().ok().copied();
        let id = self.job_to_change(name.to_owned(), parsed).await?;
        let action = action.map_err(|error| bad(error.to_string()))?;
        if let Action::Rollback(version) = action {
            self.check_rollback(id, version).await?;
        }
        self.change(move |jobs, now| {
            jobs.check_change(id, &precondition, &key)
                .map_err(|it| unmet(&it))?;
            let is_retry = jobs.has_acted(&key);
            let affected = jobs.act(now, id, action, &key).map_err(|it| refused(&it))?;
            let mut answer = Affected {
                id: affected,
                version: None,
                restores: None,
                revision: jobs.revision(id).filter(|_| !is_retry),
            };
            if let Action::Rollback(requested) = action
                && let Some((version, original)) = jobs.deployed_version(id)
            {
                answer.version = Some(version);
                answer.restores = requested.or(original).or(Some(version));
            }
            Ok((vec![actions::describe(action, id)], answer))
        })
        .await
    }

    /// Checks the target of a rollback. An earlier version may use secrets that have been deleted,
    /// or that the caller may not use.
    async fn check_rollback(&self, id: JobId, version: Option<u32>) -> Result<(), Box<Reply>> {
        let access = self.access();
        let target = self.ask(move |jobs, _| {
            let spec = jobs.rollback_spec(id, version);
            spec.map(|spec| {
                access.check_user(owners::of_spec(&spec))?;
                access.check_spec(jobs, &spec).map(|()| spec)
            })
        });
        let target = target.await?.transpose()?;
        target.map_or(Ok(()), |spec| self.check_secrets_exist(&spec))
    }

    /// Finds a job and checks that the caller may change it. The change then uses the ID, because
    /// another job may take the name in the meantime.
    pub(super) async fn job_to_change(
        &self,
        name: String,
        action: Option<Action>,
    ) -> Result<JobId, Box<Reply>> {
        let (access, name) = (self.access(), self.qualify(name, acl::Action::RunTasks)?);
        let found = self.ask(move |jobs, _| -> Result<JobId, Box<Reply>> {
            let id = access
                .find_to_change(jobs, &name)
                .map_err(|it| refused(&it))?;
            let team = jobs.spec(id).and_then(Spec::team);
            let mut users = jobs.users_of(id, action).into_iter();
            // Other actions start tasks, which a team may do only as its current users.
            let only_stops = matches!(action, None | Some(Action::Pause | Action::Scale(0)));
            users.try_for_each(|user| {
                let owner = Owner { team, user: &user };
                access.check_change(owner)?;
                if only_stops {
                    Ok(())
                } else {
                    access.check_user(owner)
                }
            })?;
            Ok(id)
        });
        found.await?
    }
}
