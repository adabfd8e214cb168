//! The only place where a bearer token becomes a principal: that of a person, a pipeline or a job.

use caprock_auth::names::PERSON;
use caprock_auth::{credentials, logout};
use caprock_login::{Caller, Refusal, is_cluster_token};
use caprock_master_access::Bearer;
use caprock_master_state::audit::Run;
use caprock_master_state::machine::Leading;
use caprock_model::team::DEFAULT;
use http::request::Parts;

use crate::secrets::SecretStore;
use crate::secrets::identity::{self, is_task_token};

/// What a route declares about tokens.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum TokenAccess {
    /// The cluster must know a person, and the team of a task must allow its jobs to use the API.
    #[default]
    Known,
    /// The route shows nothing but the caller's own objects, so any person may read it.
    AnyPerson,
    /// The route checks the token of a task itself, and needs no permission of the team.
    AnyTask,
}

/// Verifies the bearer token of a request, if it has one, and notes the result in the request.
pub async fn admit(secrets: &SecretStore, parts: &mut Parts, access: TokenAccess) {
    let Some(token) = credentials::token(&parts.headers, "bearer") else {
        return;
    };
    let is_open = access == TokenAccess::AnyPerson;
    let mut bearer = if is_task_token(token) {
        if access == TokenAccess::AnyTask {
            return;
        }
        Box::pin(when_current(secrets, || of_task(secrets, token))).await
    } else if is_cluster_token(token) {
        Box::pin(when_current(secrets, || {
            of_cluster(secrets, token, is_open)
        }))
        .await
    } else {
        match Box::pin(secrets.access.authenticator.logins.verify(token)).await {
            Ok(caller) => {
                let judge = || std::future::ready(of_caller(secrets, token, &caller, is_open));
                Box::pin(when_current(secrets, judge)).await
            }
            Err(refusal) => refusal.into(),
        }
    };
    if let Some(run) = bearer.run.take() {
        parts.extensions.insert(run);
    }
    parts.extensions.insert(bearer);
}

/// Judges a token by the registry. A follower catches up before it refuses, because the task, the
/// membership or the key may be milliseconds old.
async fn when_current<F>(secrets: &SecretStore, judge: impl Fn() -> F) -> Bearer
where
    F: Future<Output = Result<Bearer, Refusal>>,
{
    let (store, first) = (&secrets.store, judge().await);
    let is_doubtful = first.as_ref().map_or(true, |it| it.warning.is_some());
    let judged = match is_doubtful && !store.leads() {
        true if store.ensure_current().await.is_ok() => judge().await,
        true if first.is_err() && store.readiness().is_err() => Err(Refusal::Unavailable(
            "this master cannot check the token, because its state is not current".to_owned(),
        )),
        _ => first,
    };
    judged.unwrap_or_else(Bearer::from)
}

async fn of_task(secrets: &SecretStore, token: &str) -> Result<Bearer, Refusal> {
    let task = identity::verify_task(secrets, token).await?;
    let (principal, team) = (task.caller.client_name(), task.caller.team());
    if secrets
        .access
        .acls
        .common()
        .permissions(team, Some(&principal))
        .is_none()
    {
        let remedy = match team {
            Some(team) => format!(
                "an administrator can allow more with 'caprock team update {team} \
                 --jobs-submit-jobs'"
            ),
            None => format!("only a team other than '{DEFAULT}' can allow more"),
        };
        return Err(Refusal::Invalid(format!(
            "the token of this task is accepted only for service discovery: {remedy}"
        )));
    }
    let callers = &secrets.access.authenticator.logins.callers;
    callers.note_task(&principal, task.expires);
    Ok(Bearer {
        principal: Ok(principal),
        warning: None,
        run: Some(Run {
            description: format!("task {}", task.task_id),
            job: Some(task.caller.job_id()),
        }),
    })
}

async fn of_cluster(secrets: &SecretStore, token: &str, is_open: bool) -> Result<Bearer, Refusal> {
    let (keys, audience) = (
        identity::own_keys(secrets).await?,
        identity::login_audience(secrets),
    );
    let logins = &secrets.access.authenticator.logins;
    let caller = logins.verify_cluster_token(token, &keys, &audience)?;
    of_caller(secrets, token, &caller, is_open)
}

fn of_caller(
    secrets: &SecretStore,
    token: &str,
    caller: &Caller,
    is_open: bool,
) -> Result<Bearer, Refusal> {
    let (authenticator, principal) = (&secrets.access.authenticator, &caller.principal);
    authenticator.check_not_revoked(principal)?;
    authenticator.check_logged_in(principal, &logout::signed_digest(token))?;
    let is_unknown =
        principal.starts_with(PERSON) && !secrets.access.acls.common().knows(principal);
    let warning = is_unknown.then(|| explain_unknown(caller));
    // The provider may have accounts of customers, or of everybody.
    if let Some(text) = &warning
        && !is_open
        && !authenticator.logins.selects_people()
    {
        return Err(Refusal::Forbidden(text.clone()));
    }
    Ok(Bearer {
        principal: Ok(principal.clone()),
        warning,
        run: caller.run.clone().map(|description| Run {
            description,
            job: None,
        }),
    })
}

fn explain_unknown(caller: &Caller) -> String {
    let principal = &caller.principal;
    let groups = match &caller.missing_claim {
        Some(claim) => format!(
            ", and the provider sent no claim '{claim}' with groups, neither in the token nor as \
             userinfo: make it send that claim, or change groups_claim in the masters' --oidc. \
             Otherwise"
        ),
        None => " or one of its groups, which `caprock whoami` shows:".to_owned(),
    };
    format!(
        "no team and no ACL names '{principal}'{groups} ask an administrator to run 'caprock team \
         add TEAM {principal}'"
    )
}
