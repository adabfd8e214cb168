//! Submissions and their plans.

use bytes::Bytes;
use caprock_auth::acl::Owner;
use caprock_http::problem::ErrorCode;
use caprock_http::{Reply, reply};
use caprock_jobs::api::Submitted;
use caprock_jobs::registry::AgentTracker;
use caprock_jobs::spec::say_unknown;
use caprock_jobs::{JobId, Spec, Submission};
use caprock_model::team;

use super::{Answered, Request, refused, unmet};
use crate::access::owners;
use crate::access::selection::check_exists;
use crate::job_file::Found;
use crate::jobs::{limits, networks};
use crate::secrets::{SecretStore, environments};

/// This many jobs of one submission get an audit record of their own, and so an event. More would
/// displace too much of the history.
const RECORDED_JOBS_MAX: usize = 1_000;

impl Request<'_> {
    /// Parses a submission, and makes the checks that do not need the runner's state.
    fn admit(&self, body: &Bytes) -> Result<Vec<Spec>, Box<Reply>> {
        let mut specs = specs(body)?;
        let access = self.access();
        for spec in &mut specs {
            self.assign_team(spec)?;
            access.check_user(owners::of_spec(spec))?;
            self.check_secrets_exist(spec)?;
        }
        self.check_revision()?;
        Ok(specs)
    }

    /// Stores the job's team in it, and the team's role and user unless it names its own.
    fn assign_team(&self, spec: &mut Spec) -> Result<(), Box<Reply>> {
        let selected = self.selection.team();
        if spec.team.is_some() && self.selection.is_explicit() && spec.team() != selected {
            let [own, selected] = [spec.team(), selected].map(|it| it.unwrap_or(team::DEFAULT));
            return Err(invalid(format!(
                "job '{}': team: the job names the team '{own}', but '{selected}' is selected: \
                 remove the field, or select its team",
                spec.name
            )));
        }
        let name = spec.team.as_deref().map_or(selected, team::stored);
        let acls = self.master.acls.common();
        check_exists(acls.teams(), name)?;
        let team = acls.teams().get(name);
        spec.team = name.map(str::to_owned);
        if let Some(team) = team {
            spec.role = spec.role.take().or_else(|| team.roles.first().cloned());
            if spec.user.is_empty() {
                spec.user = team.users.first().cloned().unwrap_or_default();
            }
        }
        Ok(())
    }

    /// Checks that the job's secrets exist. A secret that the caller may not use is left to the
    /// access check, so that the response does not reveal whether it exists.
    pub(super) fn check_secrets_exist(&self, spec: &Spec) -> Result<(), Box<Reply>> {
        let (registry, acls) = (self.master.published.registry(), &self.master.acls);
        let mut missing = spec.secret_names().filter(|(_, name)| {
            let name = spec.qualified_secret(name);
            registry.secret(&name).is_none()
                && acls.may_use_secret(self.principal.as_deref(), &name)
        });
        missing.next().map_or(Ok(()), |(field, name)| {
            let name = spec.qualified_secret(name);
            Err(invalid(format!(
                "job '{}': {field}: there is no secret '{name}'; create it with 'caprock secret \
                 set {name}'",
                spec.name
            )))
        })
    }

    pub(super) async fn plan(&self, body: &Bytes) -> Answered {
        let (precondition, mut specs) = (self.precondition()?, self.admit(body)?);
        specs.iter_mut().for_each(Spec::hide_environment);
        let (mut jobs, now) = self.ask(|jobs, now| (jobs.clone(), now)).await?;
        let access = self.access();
        let mut hidden = Vec::new();
        access.check_specs(&jobs, &specs)?;
        jobs.check_submission(&specs, &precondition)
            .map_err(|it| unmet(&it))?;
        for spec in &specs {
            let (mut users, team) = (jobs.users_of_replaced(spec).into_iter(), spec.team());
            hidden.push(users.any(|user| !access.may_see(Owner { team, user })));
        }
        let network = |spec: &Spec| spec.own_network().map(str::to_owned);
        let networks: Vec<Option<String>> = specs.iter().map(network).collect();
        let published = &self.master.published;
        let (registry, view) = (published.registry_to_keep(), published.view());
        let (submitted, principal) = (specs.clone(), self.principal.clone());
        let planned = tokio::task::spawn_blocking(move || {
            // An idle runner does not track which agents are silent.
            AgentTracker::default().refresh(&mut jobs, (&*registry, &*view), now);
            jobs.plan_as(now, principal, specs)
        });
        let planned = planned
            .await
            .map_err(|error| Box::new(reply::unfinished(&error)))?;
        let mut plans = planned.map_err(|refusal| refused(&refusal))?;
        let request = (&**self.master, self.principal.as_deref(), self.parts);
        Box::pin(networks::check(request, &mut plans, &networks)).await;
        for (plan, spec) in plans.iter_mut().zip(&submitted) {
            let agents = plan.starts.iter().map(|agent| agent.agent_id.as_str());
            let note = limits::note(self.master, spec, agents);
            plan.notes.extend(note);
        }
        for (plan, _) in plans.iter_mut().zip(hidden).filter(|(_, hidden)| *hidden) {
            plan.changes.clear();
            plan.notes
                .push("the changes are hidden by the ACL action 'view_tasks'".to_owned());
        }
        Ok(self.json(&plans))
    }

    pub(super) async fn submit(&self, secrets: &SecretStore, body: &Bytes) -> Answered {
        let (precondition, mut specs) = (self.precondition()?, self.admit(body)?);
        let stored = environments::store(secrets, self.principal.as_deref(), &mut specs).await?;
        let warning = stored.warning.clone();
        let submission = Submission {
            specs,
            principal: self.principal.clone(),
            key: self.stored_key()?,
        };
        let access = self.access();
        self.change(move |jobs, now| {
            access.check_specs(jobs, &submission.specs)?;
            // The receipt of a late retry has expired. Others may have changed its jobs since.
            let is_retry = jobs.has_submitted(&submission.key);
            if !is_retry {
                jobs.check_submission(&submission.specs, &precondition)
                    .map_err(|it| unmet(&it))?;
            }
            let specs = submission.specs.iter();
            let count_changes = specs.filter_map(|spec| jobs.count_change(spec)).collect();
            let ids = jobs.submit(now, submission).map_err(|it| refused(&it))?;
            let texts = describe_submission(&ids);
            let is_lasting = |spec: &Spec| spec.service.is_some() || spec.schedule.is_some();
            let lasting = ids
                .iter()
                .filter(|id| !is_retry && jobs.spec(**id).is_some_and(is_lasting));
            let revisions = lasting.filter_map(|id| jobs.revision(*id)).collect();
            Ok((
                texts,
                Submitted {
                    ids,
                    count_changes,
                    revisions,
                    warning,
                },
            ))
        })
        .await
    }
}

fn invalid(text: impl Into<String>) -> Box<Reply> {
    Box::new(ErrorCode::InvalidJob.mark(reply::bad_request(text)))
}

fn describe_submission(ids: &[JobId]) -> Vec<String> {
    let (each, rest) = ids.split_at(ids.len().min(RECORDED_JOBS_MAX));
    let mut texts: Vec<String> = each.iter().map(|id| format!("submitted {id}")).collect();
    if !rest.is_empty() {
        let rest: Vec<String> = rest.iter().map(ToString::to_string).collect();
        texts.push(format!("submitted {}", rest.join(", ")));
    }
    texts
}

/// Parses a request body that holds one job or a list of jobs.
fn specs(body: &Bytes) -> Result<Vec<Spec>, Box<Reply>> {
    let unreadable =
        |error: serde_json::Error| invalid(format!("Expecting a job in JSON: {error}"));
    // A `Value` would lose the order of the named ports.
    let jobs: Result<Vec<Found>, _> = match body.trim_ascii_start().starts_with(b"[") {
        true => serde_json::from_slice(body),
        false => serde_json::from_slice(body).map(|one| vec![one]),
    };
    let jobs = jobs.map_err(unreadable)?;
    if jobs.is_empty() {
        return Err(invalid("Expecting a job in JSON: the list is empty"));
    }
    let spec = |Found { spec, unknown }| match unknown.first() {
        Some(field) => Err(invalid(format!(
            "job '{}': {}",
            spec.name,
            say_unknown(field)
        ))),
        None => Ok(spec),
    };
    jobs.into_iter().map(spec).collect()
}

#[cfg(test)]
mod tests {
    use http::StatusCode;

    use super::*;

    #[test]
    fn body_is_one_job_or_a_list_without_unknown_fields() {
        let job = r#"{"name":"a","command":"true"}"#;
        let count = |text: String| specs(&Bytes::from(text)).map(|specs| specs.len());
        assert_eq!(count(job.to_owned()).ok(), Some(1));
        assert_eq!(count(format!("[{job},{job}]")).ok(), Some(2));
        for text in [
            "",
            "[]",
            "3",
            r#"{"name":"a"}"#,
            r#"{"name":"a","command":"b","cpu":1}"#,
        ] {
            let refused = count(text.to_owned()).unwrap_err();
            assert_eq!(refused.status(), StatusCode::BAD_REQUEST, "{text}");
        }
    }
}
