//! The JSON API behind `caprock user`, which ends the access of a person or a pipeline.

use std::sync::Arc;
use std::time::Duration;

use caprock_auth::names::{self, PERSON, PIPELINE};
use caprock_http::reply;
use caprock_jobs::JobId;
use caprock_master_access::Caller;
use caprock_master_api::responses::revoked_users::{ChangedUser, RevokedUser, RevokedUsers};
use caprock_master_state::audit::{self, Requester};
use caprock_process::clock;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{RestoreUser, RevokedUserRecord};
use http::StatusCode;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::api::{Answer, Json, NoQuery, Path, Query, State};
use crate::jobs::JobContext;

const PRINCIPAL_BYTES_MAX: usize = 255;
/// The response to a revocation waits this long for the job runner.
const JOBS_TIMEOUT: Duration = Duration::from_secs(3);
const NAMED_JOBS_MAX: usize = 100;

#[derive(Deserialize, JsonSchema)]
pub(crate) struct UserName {
    /// The principal of a person or a pipeline: `oidc:NAME` or `ci:NAME`.
    principal: String,
}

pub(crate) async fn list(
    State(master): State<Arc<JobContext>>,
    _: Query<NoQuery>,
) -> Answer<Json<RevokedUsers>> {
    let registry = master.published.registry();
    let users = registry.revoked_users().map(|it| RevokedUser {
        principal: it.principal.clone(),
        revoked_ms: it.revoked_ms,
        revoked_by: it.revoked_by.clone(),
    });
    Ok(Json::of(&RevokedUsers {
        users: users.collect(),
    }))
}

pub(crate) async fn revoke(
    State(master): State<Arc<JobContext>>,
    caller: Caller,
    Path(name): Path<UserName>,
) -> Answer<Json<ChangedUser>> {
    let principal = name.checked()?;
    if caller.principal() == Some(&principal) {
        let text = "You cannot revoke yourself, because you could not undo it: ask another \
                    administrator";
        return Err(Box::new(reply::text(StatusCode::CONFLICT, text)));
    }
    let warning = warning(&master, &principal);
    let command = Command::RevokeUser(RevokedUserRecord {
        principal: principal.clone(),
        revoked_ms: clock::wall().0,
        revoked_by: caller.principal().unwrap_or_default().to_owned(),
    });
    let response = |warning| ChangedUser {
        principal: principal.clone(),
        warning,
    };
    if !caller
        .teams()
        .iter()
        .any(|team| team.policy.jobs_submit_jobs)
    {
        return commit(&master, &caller, command, response(warning)).await;
    }
    // The jobs are read afterwards, so that the runner cannot delay the revocation, and so that the
    // list includes the last submission. A retry gets only the general warning.
    let list = format!("'caprock job list --submitter {principal}'");
    let general = format!("jobs with 'identity' may still change their team's jobs: see {list}");
    let general = Vec::from_iter(warning.iter().cloned().chain([general])).join("; ");
    let committed = commit(&master, &caller, command, response(Some(general))).await?;
    let name = principal.clone();
    let read = (master.jobs).read_as(&caller, None, move |jobs, _| jobs.submitting_jobs_of(&name));
    let Ok(Some(jobs)) = tokio::time::timeout(JOBS_TIMEOUT, read).await else {
        return Ok(committed);
    };
    Ok(Json::of(&response(describe_jobs(&jobs, &list).or(warning))))
}

fn describe_jobs(jobs: &[(JobId, String)], list: &str) -> Option<String> {
    let (named, rest) = jobs.split_at(jobs.len().min(NAMED_JOBS_MAX));
    let mut names = Vec::from_iter(named.iter().map(|(id, name)| format!("{id} ({name})")));
    names.extend((!rest.is_empty()).then(|| format!("and {} more", rest.len())));
    (!jobs.is_empty()).then(|| {
        format!(
            "these jobs of the user keep running, and can still change their team's jobs: {}. Stop \
             them with 'caprock job cancel ID'; {list} lists all jobs of the user",
            names.join(", ")
        )
    })
}

pub(crate) async fn restore(
    State(master): State<Arc<JobContext>>,
    caller: Caller,
    Path(name): Path<UserName>,
) -> Answer<Json<ChangedUser>> {
    let (principal, warning) = (name.checked()?, None);
    let command = Command::RestoreUser(RestoreUser {
        principal: principal.clone(),
    });
    commit(
        &master,
        &caller,
        command,
        ChangedUser { principal, warning },
    )
    .await
}

impl UserName {
    fn checked(&self) -> Answer<String> {
        let whole = &self.principal;
        let name = whole.strip_prefix(PERSON).or(whole.strip_prefix(PIPELINE));
        let is_valid = name.is_some_and(|it| !it.is_empty() && it.trim() == it)
            && whole.len() <= PRINCIPAL_BYTES_MAX
            && !whole.chars().any(char::is_control);
        let text = "Expecting oidc:NAME for a person or ci:NAME for a pipeline. End the access of \
                    a certificate with 'caprock cert revoke', and that of a password by removing \
                    it from --credentials";
        match is_valid {
            true => Ok(names::canonical(whole)),
            false => Err(Box::new(reply::bad_request(text))),
        }
    }
}

/// The cluster keeps no list of people, so a misspelled name would be revoked without any effect.
fn warning(master: &JobContext, principal: &str) -> Option<String> {
    let logins = &master.access.authenticator.logins;
    if let Some(reason) = logins.why_no_token_matches(principal) {
        return Some(format!(
            "no token can have the name '{principal}': {reason}"
        ));
    }
    let is_known = logins.callers.groups().contains_key(principal)
        || master.access.acls.common().knows(principal);
    (!is_known).then(|| {
        format!("the leader has seen no recent token of '{principal}': check the spelling")
    })
}

async fn commit(
    master: &JobContext,
    caller: &Caller,
    command: Command,
    changed: ChangedUser,
) -> Answer<Json<ChangedUser>> {
    let refuse = |status, text: String| Box::new(reply::text(status, text));
    let answer = Json::of(&changed);
    let mut entry = caprock_registry::entry(clock::now(), command);
    (caller.principal().unwrap_or_default()).clone_into(&mut entry.principal);
    let requester = Requester::current();
    requester.stamp(&mut entry);
    if let Some(claim) = requester.claim() {
        claim.bind(&mut entry, answer.text());
    }
    let proposed = master.store.propose(audit::encode(&master.store, entry));
    let applied = proposed.await.map_err(|error| {
        let text = format!("Cannot change the user's access: {error}");
        refuse(StatusCode::SERVICE_UNAVAILABLE, text)
    })?;
    match applied.outcome.rejection() {
        Some(text) => Err(refuse(StatusCode::CONFLICT, text)),
        None => Ok(answer),
    }
}
