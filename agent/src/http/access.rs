//! Applies the access table to the requests of an agent. An executor may only use the containers
//! nested in its own. Operators are subject to the ACLs and to their teams (Mesos:
//! docs/authorization.md).

use caprock_auth::acl::{Action, Owner};
use caprock_auth::containers::{ContainerUse, Holder, Verb};
use caprock_auth::credentials;
use caprock_auth::policy::{self, Acl, Denied, Route, Rule};
use caprock_http::reply;
use caprock_model::host_access;
use caprock_model::owner::RunOwner;
use caprock_proto::mesos::v1::agent::Call;
use caprock_proto::mesos::v1::agent::call::Type;
use caprock_proto::mesos::v1::{ContainerId, ContainerInfo};
use caprock_tls::Peer;
use http::{Extensions, HeaderMap, HeaderValue, StatusCode};

use super::table::{CALLS, Endpoint};
use super::{Context, Refusal, nested};
use crate::acl;
use crate::auth::{Caller, ExecutorClaims};

const OUTSIDE_OF_EXECUTOR: &str = "an executor's token only allows the executor API, and calls for \
    the containers that are nested in its own; authenticate as an operator";

/// Applies the rule of a route. Returns the caller, and the context with its permissions.
pub async fn check_route(
    context: &Context,
    route: &Route<Endpoint>,
    headers: &HeaderMap,
    extensions: &Extensions,
) -> Result<(Caller, Context), Refusal> {
    let (rule, peer) = (route.rule, extensions.get::<Peer>());
    rule.check_origin(extensions)?;
    let in_plaintext = peer.filter(|it| !it.is_open() && !it.is_encrypted);
    // A challenge would make a client on another machine send its password in plaintext.
    if in_plaintext.is_some_and(|it| !it.is_local) && !may_be_of_task(route.endpoint, headers) {
        return Err(tls_required());
    }
    let (caller, context) = context.of(rule.realm, headers, extensions).await?;
    if in_plaintext.is_some() {
        check_plaintext(route.endpoint, &caller)?;
    }
    let is_api = matches!(
        route.endpoint,
        Endpoint::ExecutorApi | Endpoint::OperatorApi
    );
    allow_executor(is_api || matches!(caller, Caller::Operator(_)))?;
    check_rule(&context, rule, route.path).await?;
    Ok((caller, context))
}

/// Applies the part of a rule that does not depend on the request's objects.
pub async fn check_rule(context: &Context, rule: Rule, path: &str) -> Result<(), Refusal> {
    let is_open_to_members = match rule.acl {
        Acl::Require(action) => action.needed_in_team().is_some(),
        _ => true,
    };
    let required = context.permission.require(is_open_to_members, |acls, who| {
        Ok(rule.authorize(acls, who, path)?)
    });
    required.await
}

/// Returns whether a request may come from a container, which has its own address on a bridge.
fn may_be_of_task(to: Endpoint, headers: &HeaderMap) -> bool {
    matches!(to, Endpoint::ExecutorApi | Endpoint::TaskLookup)
        || (to == Endpoint::OperatorApi && credentials::token(headers, "bearer").is_some())
}

fn tls_required() -> Refusal {
    let text = "This port accepts only TLS: use https:// instead of http://.\n";
    let mut refusal = reply::bad_request(text);
    let code = HeaderValue::from_static("tls_required");
    refusal.headers_mut().insert("caprock-error-code", code);
    refusal.into()
}

/// Checks a plaintext request from outside the wide opening, which only containers may send.
fn check_plaintext(to: Endpoint, caller: &Caller) -> Result<(), Refusal> {
    match (to, caller) {
        (_, Caller::Executor(_))
        | (
            Endpoint::Health | Endpoint::Version | Endpoint::ExecutorApi | Endpoint::TaskLookup,
            _,
        ) => Ok(()),
        _ => {
            let text = "Only executors may use plaintext here: use https://";
            Err(reply::text(StatusCode::FORBIDDEN, text).into())
        }
    }
}

/// Applies the rule of a call of the operator API. Returns the caller, and the context with its
/// permissions.
pub async fn check_call(
    context: &Context,
    call: &Call,
    headers: &HeaderMap,
    extensions: &Extensions,
) -> Result<(Caller, Context), Refusal> {
    let name = call.r#type().as_str_name();
    let rule = policy::rule_of_call(CALLS, name)?;
    rule.check_origin(extensions)?;
    let (caller, context) = context.of(rule.realm, headers, extensions).await?;
    let usage = ContainerUse::of(call);
    if let Caller::Executor(claims) = &caller {
        check_executor(claims, usage.and_then(|usage| usage.container))?;
        if let Some(usage) =
            usage.filter(|it| matches!(it.verb, Verb::Launch | Verb::LaunchSession))
        {
            check_launch_of_executor(&context, claims, usage, launched_by(call)).await?;
        }
        return Ok((caller, context));
    }
    check_rule(&context, rule, name).await?;
    if let Some(usage) = usage {
        check_use(&context, usage, launched_by(call)).await?;
    }
    Ok((caller, context))
}

/// Authorizes the first record of ATTACH_CONTAINER_INPUT.
pub async fn check_input(
    context: &Context,
    caller: &Caller,
    container: Option<&ContainerId>,
) -> Result<(), Refusal> {
    match (caller, container) {
        (Caller::Executor(claims), _) => check_executor(claims, container),
        (Caller::Operator(_), Some(_)) => {
            check_use(
                context,
                ContainerUse::new(Verb::AttachInput, container),
                None,
            )
            .await
        }
        (Caller::Operator(_), None) => Ok(()),
    }
}

/// Authorizes a session in a container, which may be unknown.
pub async fn check_session(
    context: &Context,
    container: Option<&ContainerId>,
) -> Result<(), Refusal> {
    let usage = ContainerUse::new(Verb::LaunchSession, container);
    check_use(context, usage, None).await
}

/// Authorizes reading a sandbox, whose owner may be unknown.
pub async fn check_sandbox(context: &Context, owner: Option<RunOwner>) -> Result<(), Refusal> {
    let (permission, holder) = (&context.permission, Holder::from_iter(owner.clone()));
    let required = permission.require(owner.is_some(), |acls, who| {
        holder.check(acls, Action::AccessSandboxes, who)
    });
    required.await?;
    if let Some(owner) = owner {
        permission.sandbox_owner.get_or_init(|| owner);
    }
    Ok(())
}

/// Returns the description of the container that a call launches.
fn launched_by(call: &Call) -> Option<&ContainerInfo> {
    match call.r#type() {
        Type::LaunchContainer => call.launch_container.as_ref()?.container.as_ref(),
        Type::LaunchNestedContainer => call.launch_nested_container.as_ref()?.container.as_ref(),
        Type::LaunchNestedContainerSession => {
            let session = call.launch_nested_container_session.as_ref()?;
            session.container.as_ref()
        }
        _ => None,
    }
}

async fn check_use(
    context: &Context,
    usage: ContainerUse<'_>,
    launched: Option<&ContainerInfo>,
) -> Result<(), Refusal> {
    let holder = acl::holder_of(&*context.view().await?, usage.container);
    let (permission, has_owner) = (&context.permission, !holder.owners.is_empty());
    let needs_root = launched.and_then(host_access::privileges).is_some();
    let required = permission.require(has_owner, |acls, who| {
        usage.check(acls, who, &holder)?;
        let team = holder.owners.first().and_then(|it| it.team.as_deref());
        let action = match usage.verb {
            _ if holder.is_standalone => Action::LaunchStandaloneContainers,
            Verb::LaunchSession => Action::LaunchSessionsAsUser,
            _ => Action::LaunchNestedAsUser,
        };
        if needs_root && !acls.allows_start(action, who, Owner { team, user: "root" }) {
            return Err(Denied::in_team(who, action, team).into());
        }
        Ok(())
    });
    required.await
}

/// Checks that an executor that is not root launches nothing with more rights than its own. No ACL
/// applies to its token.
async fn check_launch_of_executor(
    context: &Context,
    claims: &ExecutorClaims,
    usage: ContainerUse<'_>,
    launched: Option<&ContainerInfo>,
) -> Result<(), Refusal> {
    let view = context.view().await?;
    let run = view.executor_of(&claims.container.as_str().into());
    let own = run.and_then(|it| Some(it.owner.as_ref()?.user.as_str()));
    if matches!(own, Some("root" | "0")) || !context.config.switch_user {
        return Ok(());
    }
    let named = usage.command.and_then(|it| it.user.as_deref());
    let other_user = named.filter(|it| Some(*it) != own).map(|_| "another user");
    let of_container = |it| host_access::privileges(it).or_else(|| host_access::files(it));
    let Some(what) = other_user.or_else(|| launched.and_then(of_container)) else {
        return Ok(());
    };
    let text = format!("Only an executor that runs as root may use {what} in a nested container");
    Err(reply::text(StatusCode::FORBIDDEN, text).into())
}

/// Checks that an executor acts only on its own nested containers (Mesos: src/slave/slave.cpp, the
/// implicit authorization of executors).
fn check_executor(claims: &ExecutorClaims, container: Option<&ContainerId>) -> Result<(), Refusal> {
    let path = container.map(nested::path_of).transpose()?;
    allow_executor(path.is_some_and(|path| path.len() > 1 && path[0] == claims.container))
}

fn allow_executor(allowed: bool) -> Result<(), Refusal> {
    match allowed {
        true => Ok(()),
        false => Err(reply::text(StatusCode::FORBIDDEN, OUTSIDE_OF_EXECUTOR).into()),
    }
}

#[cfg(test)]
mod tests {
    use caprock_proto::MesosMessage;

    use super::*;

    #[test]
    fn executor_is_authorized_only_by_the_field_of_the_calls_type() {
        let claims = ExecutorClaims {
            framework: "F0".into(),
            executor: "e1".into(),
            container: "own".into(),
        };
        let judge = |killed: &str| {
            let call = format!(
                r#"{{"type":"KILL_CONTAINER",
                "kill_container":{{"container_id":{{"value":"n","parent":{{"value":"{killed}"}}}}}},
                "wait_nested_container":{{"container_id":
                    {{"value":"n","parent":{{"value":"own"}}}}}}}}"#
            );
            let call = Call::from_json(call.as_bytes()).unwrap();
            check_executor(&claims, ContainerUse::of(&call).and_then(|it| it.container))
        };
        assert!(judge("own").is_ok());
        assert_eq!(judge("other").unwrap_err().status(), StatusCode::FORBIDDEN);
    }
}
