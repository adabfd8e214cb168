//! Applies the access table to the requests of an agent. An executor may only use the containers
//! nested in its own. Operators are subject to `--acls` and to their teams (Mesos:
//! docs/authorization.md).

use caprock_auth::acl::Action;
use caprock_auth::containers::{ContainerUse, Holder, Verb};
use caprock_auth::policy::{self, Acl, Route, Rule};
use caprock_http::reply;
use caprock_model::owner::RunOwner;
use caprock_proto::mesos::v1::ContainerId;
use caprock_proto::mesos::v1::agent::Call;
use caprock_tls::{Mode, Peer};
use http::{Extensions, HeaderMap, StatusCode};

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
    let (rule, authenticator) = (route.rule, &context.guard.authenticator);
    rule.check_origin(extensions)?;
    let caller = authenticator.authenticate(rule.realm, headers, extensions)?;
    check_transport(extensions.get::<Peer>(), route.endpoint, &caller)?;
    let is_api = matches!(
        route.endpoint,
        Endpoint::ExecutorApi | Endpoint::OperatorApi
    );
    allow_executor(is_api || matches!(caller, Caller::Operator(_)))?;
    let context = context.of(&caller, headers);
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

/// Checks the transport of a request. With `--tls require`, only executors may use plaintext: from
/// this machine, or with a token.
fn check_transport(peer: Option<&Peer>, to: Endpoint, caller: &Caller) -> Result<(), Refusal> {
    let Some(peer) = peer.filter(|peer| peer.mode == Mode::Require) else {
        return Ok(());
    };
    let refused = match (to, caller) {
        (_, Caller::Executor(_)) | (Endpoint::Health | Endpoint::Version, _) => return Ok(()),
        (Endpoint::ExecutorApi, _) if peer.is_local => return Ok(()),
        (Endpoint::ExecutorApi, _) => "Executors on other machines need a token",
        _ if peer.is_encrypted => return Ok(()),
        _ => "Only executors may use plaintext here: use https://",
    };
    Err(reply::text(StatusCode::FORBIDDEN, refused).into())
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
    let caller = (context.guard.authenticator).authenticate(rule.realm, headers, extensions)?;
    let (context, usage) = (context.of(&caller, headers), ContainerUse::of(call));
    if let Caller::Executor(claims) = &caller {
        check_executor(claims, usage.and_then(|usage| usage.container))?;
        return Ok((caller, context));
    }
    check_rule(&context, rule, name).await?;
    if let Some(usage) = usage {
        check_use(&context, usage).await?;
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
            check_use(context, ContainerUse::new(Verb::AttachInput, container)).await
        }
        (Caller::Operator(_), None) => Ok(()),
    }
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

async fn check_use(context: &Context, usage: ContainerUse<'_>) -> Result<(), Refusal> {
    let holder = acl::holder_of(&*context.view().await?, usage.container);
    let (permission, has_owner) = (&context.permission, !holder.owners.is_empty());
    let required = permission.require(has_owner, |acls, who| usage.check(acls, who, &holder));
    required.await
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
