//! The JSON API behind `caprock job`.
//!
//! | | |
//! |---|---|
//! | `GET /jobs`, `GET /jobs?all` | unfinished jobs, or all |
//! | `GET /jobs/JOB` | one job by ID or name, with its tasks |
//! | `POST /jobs` | submits one job, or a list of them: all or none |
//! | `POST /job-plan` | what that submission would do |
//! | `POST /jobs/JOB/ACTION` | changes a service or a schedule; see `actions` |
//! | `DELETE /jobs/JOB` | cancels it |
//! | `GET /job-queue`, `PUT /job-queue` | the policy of the queue |

use std::sync::Arc;

use bytes::Bytes;
use caprock_auth::acl::{self, Owner};
use caprock_auth::policy::Denied;
use caprock_http::{Reply, path, query, reply};
use caprock_jobs::registry::AgentTracker;
use caprock_jobs::spec::say_unknown;
use caprock_jobs::{Action, JobId, Jobs, Refusal, Rules, Spec, Submission};
use caprock_master_api::headers::idempotency_key;
use caprock_master_api::route::Endpoint;
use caprock_model::team;
use caprock_registry::{JOBS_REVISION, RECEIPTS_REVISION};
use http::request::Parts;
use http::{Method, StatusCode};
use percent_encoding::percent_decode_str;
use serde::Serialize;
use serde_json::{Value, json};

use super::access::JobAccess;
use super::{JobContext, Trace};
use crate::acl::selection::check_exists;
use crate::acl::{Selection, owners};
use crate::audit::{Kind, Requester};
use crate::idempotency::Claim;
use crate::job_file::Found;

const NOT_READY: &str = "The job runner is not ready because there is no leader, or the leader has \
                         just changed: try again";
const TOO_OLD: &str = "A master runs an older release that does not support jobs: submit them when \
                       all masters are upgraded";

/// This many jobs of one submission get an audit record of their own, and so an event. More would
/// displace too much of the history.
const RECORDED_JOBS_MAX: usize = 1_000;

type Answered = Result<Reply, Box<Reply>>;
type Changed = Result<(Vec<String>, Value), Box<Reply>>;

/// Answers a request about jobs.
pub async fn handle(
    master: &Arc<JobContext>,
    endpoint: Endpoint,
    principal: Option<String>,
    parts: &Parts,
    body: Bytes,
) -> Reply {
    let selection = match master.acls.selected_team(principal.as_deref(), parts) {
        Ok(selection) => selection,
        Err(refused) => return *refused,
    };
    let request = Request {
        selection,
        master,
        principal,
        parts,
    };
    let answer = match endpoint {
        Endpoint::JobQueue => request.queue(&body).await,
        Endpoint::JobPlan => request.plan(&body).await,
        _ => request.jobs(&body).await,
    };
    answer.unwrap_or_else(|refused| *refused)
}

struct Request<'a> {
    master: &'a Arc<JobContext>,
    principal: Option<String>,
    parts: &'a Parts,
    selection: Selection,
}

impl Request<'_> {
    async fn jobs(&self, body: &Bytes) -> Answered {
        let name = job_of(self.parts.uri.path());
        match (&self.parts.method, name) {
            (&Method::POST, None) => self.submit(body).await,
            (&Method::POST, Some(path)) if path.contains('/') => self.act(&path, body).await,
            (&Method::DELETE, Some(name)) => self.cancel(name).await,
            (&Method::GET | &Method::HEAD, Some(name)) => self.show(name).await,
            (&Method::GET | &Method::HEAD, None) => self.list().await,
            (&Method::DELETE, None) => Err(bad("Expecting a job, as in DELETE /jobs/17")),
            _ => Err(bad("Expecting POST /jobs, without a job in the path")),
        }
    }

    async fn list(&self) -> Answered {
        let parameters = query::parse(self.parts.uri.query().unwrap_or_default());
        let all = parameters.contains_key("all");
        let mut jobs = self.ask(move |jobs, _| jobs.list(all)).await?;
        let access = self.access();
        jobs.retain(|it| {
            self.selection.lists(it.team.as_deref()) && access.may_see(owners::of_job(it))
        });
        Ok(self.json(&jobs))
    }

    async fn show(&self, name: String) -> Answered {
        let (access, name) = (self.access(), self.qualify(name, acl::Action::ViewTasks)?);
        let detail = self.ask(move |jobs, _| jobs.detail(&access.find(jobs, &name)?.to_string()));
        let mut detail = detail.await?.map_err(|refusal| refused(&refusal))?;
        super::limits::annotate(self.master, &mut detail);
        let (owner, principal) = (owners::of_job(&detail.summary), self.principal.as_deref());
        match self.access().may_see(owner) {
            true => Ok(self.json(&detail)),
            false => Err(Denied::in_team(principal, acl::Action::ViewTasks, owner.team).into()),
        }
    }

    /// Returns the ID or the qualified name of the job in a path. Access to another team than the
    /// default one is checked first, so that the response does not reveal which names it has.
    fn qualify(&self, text: String, action: acl::Action) -> Result<String, Box<Reply>> {
        if text.parse::<JobId>().is_ok() {
            return Ok(text);
        }
        let (name, principal) = (self.selection.resolve(&text), self.principal.as_deref());
        let (acls, team) = (self.master.acls.common(), team::split(&name).1);
        if team.is_none() {
            self.access().check_default_team()?;
        }
        match team.is_none() || acls.allows_in(action, principal, team, None) {
            true => Ok(name),
            false => Err(Denied::in_team(principal, action, team).into()),
        }
    }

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
            return Err(bad(format!(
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
    fn check_secrets_exist(&self, spec: &Spec) -> Result<(), Box<Reply>> {
        let (registry, acls) = (self.master.published.registry(), &self.master.acls);
        let mut missing = spec.secret_names().filter(|(_, name)| {
            let name = spec.qualified_secret(name);
            registry.secret(&name).is_none()
                && acls.may_use_secret(self.principal.as_deref(), &name)
        });
        missing.next().map_or(Ok(()), |(field, name)| {
            let name = spec.qualified_secret(name);
            Err(bad(format!(
                "job '{}': {field}: there is no secret '{name}'; create it with 'caprock secret \
                 set {name}'",
                spec.name
            )))
        })
    }

    async fn plan(&self, body: &Bytes) -> Answered {
        let specs = self.admit(body)?;
        let (mut jobs, now) = self.ask(|jobs, now| (jobs.clone(), now)).await?;
        let access = self.access();
        let mut hidden = Vec::new();
        access.check_specs(&jobs, &specs)?;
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
        let planned = planned.await.map_err(|error| {
            let text = format!("Cannot compute the plan: {error}");
            Box::new(reply::text(StatusCode::INTERNAL_SERVER_ERROR, text))
        })?;
        let mut plans = planned.map_err(|refusal| refused(&refusal))?;
        let request = (&**self.master, self.principal.as_deref(), self.parts);
        Box::pin(super::networks::check(request, &mut plans, &networks)).await;
        for (plan, spec) in plans.iter_mut().zip(&submitted) {
            let agents = plan.starts.iter().map(|agent| agent.agent_id.as_str());
            let note = super::limits::note(self.master, spec, agents);
            plan.notes.extend(note);
        }
        for (plan, _) in plans.iter_mut().zip(hidden).filter(|(_, hidden)| *hidden) {
            plan.changes.clear();
            plan.notes
                .push("the changes are hidden by the ACL action 'view_tasks'".to_owned());
        }
        Ok(self.json(&plans))
    }

    async fn submit(&self, body: &Bytes) -> Answered {
        let submission = Submission {
            specs: self.admit(body)?,
            principal: self.principal.clone(),
            key: self.stored_key()?,
        };
        let access = self.access();
        self.change(move |jobs, now| {
            access.check_specs(jobs, &submission.specs)?;
            let specs = submission.specs.iter();
            let counts: Vec<_> = specs.filter_map(|spec| jobs.count_change(spec)).collect();
            let ids = jobs.submit(now, submission).map_err(|it| refused(&it))?;
            let mut answer = json!({ "ids": ids });
            if !counts.is_empty() {
                answer["count_changes"] = json!(counts);
            }
            Ok((describe_submission(&ids), answer))
        })
        .await
    }

    async fn cancel(&self, name: String) -> Answered {
        let by_name = name.parse::<JobId>().is_err();
        let id = self.job_to_change(name, None).await?;
        self.change(move |jobs, now| {
            jobs.cancel_id(now, id, by_name);
            let mut answer = json!({ "id": id });
            if let kept @ 1.. = jobs.volumes_of_service(id).len() {
                answer["kept_volumes"] = kept.into();
            }
            Ok((vec![format!("cancelled {id}")], answer))
        })
        .await
    }

    async fn act(&self, path: &str, body: &Bytes) -> Answered {
        let (name, action) = path.rsplit_once('/').unwrap_or_default();
        let action = super::actions::parse(action, body);
        let key = self.stored_key()?;
        let parsed = action.as_ref().ok().copied();
        let id = self.job_to_change(name.to_owned(), parsed).await?;
        let action = action.map_err(|error| bad(error.to_string()))?;
        if let Action::Rollback(version) = action {
            self.check_rollback(id, version).await?;
        }
        self.change(move |jobs, now| {
            let affected = jobs.act(now, id, action, &key).map_err(|it| refused(&it))?;
            let mut answer = json!({ "id": affected });
            if let Action::Rollback(requested) = action
                && let Some((version, original)) = jobs.deployed_version(id)
            {
                answer["version"] = version.into();
                answer["restores"] = requested.or(original).unwrap_or(version).into();
            }
            Ok((vec![super::actions::describe(action, id)], answer))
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
    async fn job_to_change(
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

    async fn queue(&self, body: &Bytes) -> Answered {
        let access = self.access();
        if self.parts.method == Method::PUT {
            let rules: Rules = serde_json::from_slice(body).map_err(|error| {
                let example = r#"{"order": "sjf", "backfill": true}"#;
                bad(format!("Expecting {example}: {error}"))
            })?;
            self.check_revision()?;
            let text = format!("set the policy {}", json!(rules));
            let set = self.change(move |jobs, _| {
                jobs.set_rules(rules).map_err(|it| refused(&it))?;
                Ok((vec![text], json!(access.visible_queue(jobs))))
            });
            return set.await;
        }
        let queue = self.ask(move |jobs, _| access.visible_queue(jobs)).await?;
        Ok(self.json(&queue))
    }

    async fn ask<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Jobs, caprock_model::Millis) -> T + Send + 'static,
    ) -> Result<T, Box<Reply>> {
        let answer = self.master.jobs.ask(work, |_| None);
        answer.await.ok_or_else(not_ready)
    }

    /// Makes a change, unless its idempotency key has been used. `work` returns the texts for the
    /// audit trail and the response, which are written to the log together with the change.
    async fn change(
        &self,
        work: impl FnOnce(&mut Jobs, caprock_model::Millis) -> Changed + Send + 'static,
    ) -> Answered {
        let (requester, master) = (Requester::current(), Arc::clone(self.master));
        let (sender, principal) = (Arc::clone(&requester), self.principal.clone());
        let once = move |jobs: &mut Jobs, now| {
            // Only the runner is sure to have seen the outcome of its earlier writes.
            match requester
                .claim()
                .is_some_and(|it| it.is_used(&master.published))
            {
                true => Err(not_ready()),
                false => work(jobs, now),
            }
        };
        let trace = move |changed: &Changed| {
            let (texts, answer) = changed.as_ref().ok()?;
            let record = |text: &String| sender.record(principal.as_deref(), Kind::Job, text);
            Some(Trace {
                audit: texts.iter().map(record).collect(),
                receipt: sender.claim().map(|it| it.receipt(answer.to_string())),
            })
        };
        let changed = self.master.jobs.ask(once, trace).await;
        let (_, answer) = changed.ok_or_else(not_ready)??;
        Ok(self.json(&answer))
    }

    /// Returns the key to store in a job's record, which recognises a retry after its receipt has
    /// expired. Older masters look for the key as the client sent it.
    fn stored_key(&self) -> Result<String, Box<Reply>> {
        if self.master.store.common_revision() >= RECEIPTS_REVISION {
            let key = Requester::current().claim().map(Claim::lasting_key);
            return Ok(key.unwrap_or_default());
        }
        let key = idempotency_key(&self.parts.headers)?;
        Ok(key.unwrap_or_default().to_owned())
    }

    /// Checks that all members support jobs. A member that runs an older release would stop when it
    /// reads a job record.
    fn check_revision(&self) -> Result<(), Box<Reply>> {
        match self.master.store.common_revision() >= JOBS_REVISION {
            true => Ok(()),
            false => Err(Box::new(reply::text(StatusCode::CONFLICT, TOO_OLD))),
        }
    }

    fn access(&self) -> JobAccess {
        JobAccess::new(self.master, self.principal.clone())
    }

    fn json(&self, value: &impl Serialize) -> Reply {
        let text = serde_json::to_string(value);
        let text = text.expect("the answers are plain data with text as keys");
        reply::json(&self.parts.headers, None, text)
    }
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

fn not_ready() -> Box<Reply> {
    Box::new(reply::text(StatusCode::SERVICE_UNAVAILABLE, NOT_READY))
}

fn bad(text: impl Into<String>) -> Box<Reply> {
    Box::new(reply::bad_request(text))
}

fn refused(refusal: &Refusal) -> Box<Reply> {
    let status = match refusal {
        Refusal::Unknown(_) => StatusCode::NOT_FOUND,
        Refusal::Conflict(_) | Refusal::Full { .. } => StatusCode::CONFLICT,
        Refusal::Invalid { .. } | Refusal::UnknownAwaited { .. } => StatusCode::BAD_REQUEST,
    };
    Box::new(reply::text(status, refusal.to_string()))
}

/// Returns the part of the path after `/jobs/`.
fn job_of(full_path: &str) -> Option<String> {
    let normal = path::normalize(full_path, "master").ok()?;
    let name = normal.strip_prefix("/jobs/")?;
    let name = percent_decode_str(name).decode_utf8_lossy().into_owned();
    (!name.is_empty()).then_some(name)
}

/// Parses a request body that holds one job or a list of jobs.
fn specs(body: &Bytes) -> Result<Vec<Spec>, Box<Reply>> {
    let unreadable = |error: serde_json::Error| bad(format!("Expecting a job in JSON: {error}"));
    // A `Value` would lose the order of the named ports.
    let jobs: Result<Vec<Found>, _> = match body.trim_ascii_start().starts_with(b"[") {
        true => serde_json::from_slice(body),
        false => serde_json::from_slice(body).map(|one| vec![one]),
    };
    let jobs = jobs.map_err(unreadable)?;
    if jobs.is_empty() {
        return Err(bad("Expecting a job in JSON: the list is empty"));
    }
    let spec = |Found { spec, unknown }| match unknown.first() {
        Some(field) => Err(bad(format!("job '{}': {}", spec.name, say_unknown(field)))),
        None => Ok(spec),
    };
    jobs.into_iter().map(spec).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_name_is_decoded_from_the_path() {
        assert_eq!(job_of("/master/jobs/17").as_deref(), Some("17"));
        assert_eq!(
            job_of("//jobs/nightly%2Dreport").as_deref(),
            Some("nightly-report")
        );
        assert_eq!(job_of("/jobs"), None);
        assert_eq!(job_of("/jobs/"), None);
    }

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
