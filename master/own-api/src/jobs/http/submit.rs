//! Submissions and their dry runs.

use std::sync::Arc;

use bytes::Bytes;
use caprock_http::problem::{self, ErrorCode};
use caprock_http::{Reply, reply};
use caprock_job_file::Found;
use caprock_job_runner::access::Judge;
use caprock_job_runner::scripts;
use caprock_jobs::api::Submitted;
use caprock_jobs::spec::say_unknown;
use caprock_jobs::view::dry_run::DryRun;
use caprock_jobs::{Either, JobId, Spec};
use caprock_master_access::check_exists;
use caprock_master_keys::secrets::{SecretStore, environments};
use caprock_model::team;
use caprock_process::json_keys;
use schemars::JsonSchema;
use serde::Deserialize;

use super::{Request, oversized, rejected};
use crate::api::{Answer, Body, Condition, Json, MayCreate, NoQuery, Query, State};
use crate::jobs::actions::Audited;
use crate::jobs::{limits, networks};

/// This many jobs of one submission get an audit record of their own, and so an event. More would
/// displace too much of the history.
const RECORDED_JOBS_MAX: usize = 1_000;

/// One job, or a list of jobs that are accepted together or not at all.
type Definitions = Body<Either<Spec, Vec<Spec>>>;

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct SubmitQuery {
    /// Updates stop each old instance first, without waiting until its successor has room, and may
    /// change the persistent volume at a path.
    force: bool,
}

impl Request {
    /// Parses a submission, and makes the checks that do not need the runner's state.
    async fn admit(&self, body: &Bytes) -> Result<Vec<Spec>, Box<Reply>> {
        let config = self.master.published.config();
        oversized::check(body, config.admission.max_queued_jobs)?;
        let mut specs = specs(body)?;
        self.keep_users(&mut specs).await?;
        let judge = Judge {
            rights: &self.caller,
            registry: &self.master.published.registry(),
            root_submissions: config.root_submissions,
        };
        for spec in &mut specs {
            self.assign_team(spec)?;
            judge.constrain_host_paths(spec);
            spec.require_attributes();
            judge
                .check_owner(spec.owner())
                .map_err(|it| rejected(&it.into()))?;
        }
        Ok(specs)
    }

    /// Applies the partitions of scripts, and returns the warnings about each job.
    fn match_agents(&self, specs: &mut [Spec]) -> Result<Vec<Vec<String>>, Box<Reply>> {
        let registry = self.master.published.registry();
        let agents = || registry.agents().map(|it| (&*it.info, &it.total));
        let of_job = |spec: &mut Spec| {
            let matched = scripts::match_agents(spec, agents);
            matched.map_err(|problem| invalid(format!("job '{}': {problem}", spec.name)))
        };
        specs.iter_mut().map(of_job).collect()
    }

    /// Gives each update that names no user the one that its service or schedule has.
    async fn keep_users(&self, specs: &mut [Spec]) -> Result<(), Box<Reply>> {
        let lacks_user = |spec: &&mut Spec| spec.user.is_empty() && !spec.is_batch();
        let updates: Vec<&mut Spec> = specs.iter_mut().filter(lacks_user).collect();
        if updates.is_empty() {
            return Ok(());
        }
        let name = |spec: &Spec| {
            let own = spec.team.as_deref();
            team::qualify(&spec.name, own.map_or(self.selection.team(), team::stored))
        };
        let names: Vec<String> = updates.iter().map(|spec| name(spec)).collect();
        let users = self.ask(move |jobs, _| {
            let users = names.iter().map(|name| jobs.user_to_keep(name));
            Ok(users.collect::<Vec<_>>())
        });
        let users = users.await?;
        for (spec, user) in updates.into_iter().zip(users) {
            spec.user = user.unwrap_or_default();
        }
        Ok(())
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
        check_exists(self.caller.teams(), name)?;
        let team = self.caller.teams().get(name);
        spec.team = name.map(str::to_owned);
        if let Some(team) = team {
            spec.role = spec.role.take().or_else(|| team.roles.first().cloned());
            if spec.user.is_empty() {
                spec.user = team.users.first().cloned().unwrap_or_default();
            }
        }
        Ok(())
    }

    pub async fn dry_run(
        self,
        _: Query<NoQuery>,
        MayCreate(Condition(precondition)): MayCreate,
        body: Definitions,
    ) -> Answer<Json<Vec<DryRun>>> {
        let mut specs = self.admit(body.bytes()).await?;
        let notes = self.match_agents(&mut specs)?;
        specs.iter_mut().for_each(Spec::hide_environment);
        let forecast = self.ask(|jobs, now| Ok(jobs.forecast(now))).await?;
        let network = |spec: &Spec| spec.own_network().map(str::to_owned);
        let networks: Vec<Option<String>> = specs.iter().map(network).collect();
        let published = &self.master.published;
        let (registry, view) = (published.registry_to_keep(), published.view());
        let submitted = specs.clone();
        let predicted = tokio::task::spawn_blocking(move || {
            forecast.dry_run((&registry, &view), specs, &precondition)
        });
        let predicted = predicted
            .await
            .map_err(|error| Box::new(reply::unfinished(&error)))?;
        let mut dry_runs = predicted.map_err(|it| rejected(&it))?;
        let request = (&*self.master, &self.caller, &*self.parts);
        Box::pin(networks::check(request, &mut dry_runs, &networks)).await;
        for ((dry_run, spec), notes) in dry_runs.iter_mut().zip(&submitted).zip(notes) {
            let agents = dry_run.starts.iter().map(|agent| agent.agent_id.as_str());
            let note = limits::note(&self.master, spec, agents);
            dry_run.notes.extend(notes.into_iter().chain(note));
        }
        Ok(Json::of(&dry_runs))
    }

    pub async fn submit(
        self,
        State(secrets): State<Arc<SecretStore>>,
        Query(query): Query<SubmitQuery>,
        MayCreate(Condition(precondition)): MayCreate,
        body: Definitions,
    ) -> Answer<Json<Submitted>> {
        let mut specs = self.admit(body.bytes()).await?;
        let unmatched = self.match_agents(&mut specs)?;
        let stored = environments::store(&secrets, self.caller.principal(), &mut specs).await?;
        let mut warnings = Vec::from_iter(stored.warning.clone());
        if let Some((spec, texts)) = specs.iter().zip(unmatched).find(|it| !it.1.is_empty()) {
            warnings.push(format!("job '{}': {}", spec.name, texts.join("; ")));
        }
        let mut edit = self.edit(precondition);
        edit.is_forced = query.force;
        self.change(move |jobs, now| {
            let mut answer = jobs.submit(now, specs, &edit)?;
            warnings.extend(answer.warning.take());
            let warning = (!warnings.is_empty()).then(|| warnings.join("; "));
            Ok((
                describe_submission(&answer.ids),
                Submitted { warning, ..answer },
            ))
        })
        .await
    }
}

pub(super) fn invalid(text: impl Into<String>) -> Box<Reply> {
    Box::new(problem::mark(
        ErrorCode::InvalidJob,
        reply::bad_request(text),
    ))
}

fn describe_submission(ids: &[JobId]) -> Vec<Audited> {
    let (each, rest) = ids.split_at(ids.len().min(RECORDED_JOBS_MAX));
    let mut changes = Vec::from_iter(each.iter().map(|id| Audited::job("submitted", *id, "")));
    if !rest.is_empty() {
        let rest: Vec<String> = rest.iter().map(ToString::to_string).collect();
        changes.push(Audited::Other(format!("submitted {}", rest.join(", "))));
    }
    changes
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
    if let Some(repeated) = json_keys::repeated(&String::from_utf8_lossy(body)).first() {
        return Err(invalid(format!("Expecting a job in JSON: {repeated}")));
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
    fn body_is_one_job_or_a_list_without_unknown_or_repeated_fields() {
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
            r#"{"name":"a","command":"b","env":{"A":"1","A":"2"}}"#,
        ] {
            let refused = count(text.to_owned()).unwrap_err();
            assert_eq!(refused.status(), StatusCode::BAD_REQUEST, "{text}");
        }
    }
}
