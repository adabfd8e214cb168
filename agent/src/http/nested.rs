//! LAUNCH_CONTAINER, WAIT_CONTAINER, KILL_CONTAINER, REMOVE_CONTAINER, and their older forms for
//! nested containers (Mesos: src/slave/http.cpp `_launchContainer`, `_waitContainer`).

use caprock_agent_core::Input;
use caprock_http::{Reply, reply};
use caprock_model::validate;
use caprock_proto::mesos::v1::agent::call::{LaunchContainer, Type};
use caprock_proto::mesos::v1::agent::response::{self, Type as Answer};
use caprock_proto::mesos::v1::agent::{Call, Response};
use caprock_proto::mesos::v1::{ContainerId, ContainerInfo};
use http::StatusCode;
use rustix::process::Signal;

use super::{Context, Refusal};
use crate::containerizer::ContainerPath;
use crate::containerizer::nested::{Launched, NestedSpec};

/// Maximum length of an ID.
const ID_BYTES_MAX: usize = 242;

/// Maximum number of IDs in a `ContainerID`, including the top-level container.
const DEPTH_MAX: usize = 32;

/// Launches a container. Responds with 200, or with 202 if an earlier call has launched it.
pub async fn launch(context: &Context, call: Call) -> Result<Reply, Refusal> {
    let wanted = match call.r#type() {
        Type::LaunchContainer => call.launch_container.unwrap_or_default(),
        _ => {
            let nested = call.launch_nested_container.unwrap_or_default();
            if nested.container_id.parent.is_none() {
                let text = "Expecting 'launch_nested_container.container_id.parent' to be present";
                return Err(invalid(text));
            }
            LaunchContainer {
                container_id: nested.container_id,
                command: nested.command,
                container: nested.container,
                ..LaunchContainer::default()
            }
        }
    };
    let id = path_of(&wanted.container_id)?;
    check(&wanted, id.len()).map_err(|error| invalid(&error.to_string()))?;
    let spec = NestedSpec {
        id,
        command: wanted.command.unwrap_or_default(),
        container: wanted.container,
    };
    let launched = context.containerizer.launch_nested(spec).await;
    let launched = launched.map_err(|error| {
        tracing::warn!(%error, "cannot launch a container for an API call");
        reply::bad_request(error.to_string())
    })?;
    Ok(reply::empty(match launched {
        Launched::Now => StatusCode::OK,
        Launched::Before => StatusCode::ACCEPTED,
    }))
}

/// A launch call is invalid.
#[derive(Debug, thiserror::Error)]
enum InvalidLaunch {
    #[error(transparent)]
    Model(#[from] validate::Invalid),
    #[error("'resources' and 'limits' are only for containers with their own cgroups")]
    SharedCgroups,
    #[error("Standalone containers can only use unreserved resources")]
    Reserved,
}

/// Validates a launch as Mesos does (Mesos: src/slave/validation.cpp).
fn check(wanted: &LaunchContainer, depth: usize) -> Result<(), InvalidLaunch> {
    if let Some(command) = &wanted.command {
        validate::environment::command(command)?;
    }
    if let Some(container) = &wanted.container {
        validate::container::container(container)?;
    }
    let has_resources = !wanted.resources.is_empty() || !wanted.limits.is_empty();
    let shares = |info: &ContainerInfo| info.linux_info.as_ref()?.share_cgroups;
    let own_cgroups = wanted.container.as_ref().and_then(shares) == Some(false);
    if depth > 1 && has_resources && !(depth == 2 && own_cgroups) {
        return Err(InvalidLaunch::SharedCgroups);
    }
    validate::resources::resources(&wanted.resources)?;
    let reserved = |resource: &caprock_proto::mesos::v1::Resource| {
        !resource.reservations.is_empty() || resource.role() != "*"
    };
    if depth == 1 && wanted.resources.iter().any(reserved) {
        return Err(InvalidLaunch::Reserved);
    }
    Ok(())
}

/// Responds when the container has exited.
pub async fn wait(context: &Context, call: &Call) -> Result<Response, Refusal> {
    let of_nested = call.wait_nested_container.as_ref();
    let of_any = call.wait_container.as_ref();
    let nested = call.r#type() == Type::WaitNestedContainer;
    let id = match nested {
        true => of_nested.map(|wanted| &wanted.container_id),
        false => of_any.map(|wanted| &wanted.container_id),
    };
    let id = id.cloned().unwrap_or_default();
    let ended = context.containerizer.wait_for_end(&path_of(&id)?).await;
    let exit_status = ended.ok_or_else(|| not_found(&id))?;
    let mut response = Response::default();
    if nested {
        response.r#type = Some(Answer::WaitNestedContainer.into());
        response.wait_nested_container = Some(response::WaitNestedContainer {
            exit_status,
            ..Default::default()
        });
    } else {
        response.r#type = Some(Answer::WaitContainer.into());
        response.wait_container = Some(response::WaitContainer {
            exit_status,
            ..Default::default()
        });
    }
    Ok(response)
}

/// Signals a container, with SIGKILL if the call names no signal.
pub async fn kill(context: &Context, call: &Call) -> Result<Reply, Refusal> {
    let of_nested = call.kill_nested_container.as_ref();
    let of_any = call.kill_container.as_ref();
    let wanted = match call.r#type() {
        Type::KillNestedContainer => of_nested.map(|kill| (&kill.container_id, kill.signal)),
        _ => of_any.map(|kill| (&kill.container_id, kill.signal)),
    };
    let Some((id, number)) = wanted else {
        return Err(invalid("Expecting 'container_id' to be present"));
    };
    let number = number.unwrap_or(Signal::KILL.as_raw());
    let Some(signal) = Signal::from_named_raw(number) else {
        return Err(invalid(&format!("There is no signal {number}")));
    };
    let path = path_of(id)?;
    if let Ok(signal) = u8::try_from(number) {
        let principal = context.permission.principal().unwrap_or_default();
        let input = Input::ContainerSignalled {
            container: id.value.as_str().into(),
            signal,
            principal: principal.to_owned(),
        };
        context.inbox.input(input).await;
    }
    match context.containerizer.signal_any(&path, signal) {
        true => Ok(reply::empty(StatusCode::OK)),
        false => Err(not_found(id).into()),
    }
}

/// Forgets a terminated container, and deletes its sandbox.
pub async fn remove(context: &Context, call: &Call) -> Result<Reply, Refusal> {
    let of_nested = call.remove_nested_container.as_ref();
    let of_any = call.remove_container.as_ref();
    let id = match call.r#type() {
        Type::RemoveNestedContainer => of_nested.map(|wanted| &wanted.container_id),
        _ => of_any.map(|wanted| &wanted.container_id),
    };
    let id = id.cloned().unwrap_or_default();
    match context.containerizer.remove_nested(&path_of(&id)?).await {
        Ok(true) => Ok(reply::empty(StatusCode::OK)),
        Ok(false) => Err(not_found(&id).into()),
        Err(error) => Err(reply::text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into()),
    }
}

/// Returns the IDs from the outermost container to this one.
pub fn path_of(id: &ContainerId) -> Result<ContainerPath, Refusal> {
    let mut ids = Vec::new();
    let mut next = Some(id);
    while let Some(id) = next {
        let is_bad = |letter: char| matches!(letter, '.' | '/' | ' ' | '\0');
        if id.value.is_empty() || id.value.len() > ID_BYTES_MAX || id.value.contains(is_bad) {
            return Err(invalid(&format!(
                "'ContainerID.value' '{}' is invalid",
                id.value
            )));
        }
        if ids.len() == DEPTH_MAX {
            return Err(invalid(&format!(
                "'ContainerID' is nested more than {DEPTH_MAX} levels deep"
            )));
        }
        ids.push(id.value.clone());
        next = id.parent.as_deref();
    }
    ids.reverse();
    Ok(ids)
}

/// Converts a path of IDs to a nested `ContainerID`.
pub fn to_proto(path: &[String]) -> ContainerId {
    let mut id: Option<ContainerId> = None;
    for value in path {
        id = Some(ContainerId {
            value: value.clone(),
            parent: id.map(Box::new),
        });
    }
    id.unwrap_or_default()
}

fn invalid(text: &str) -> Refusal {
    reply::bad_request(format!("Failed to validate agent::Call: {text}")).into()
}

/// Returns the response for an unknown container.
pub fn not_found(id: &ContainerId) -> Reply {
    let text = format!("Container '{id}' cannot be found");
    reply::text(StatusCode::NOT_FOUND, text)
}

#[cfg(test)]
mod tests {
    use caprock_proto::mesos::v1::{LinuxInfo, container_info};

    use super::*;

    fn nested(values: &[&str]) -> ContainerId {
        let (own, parents) = values.split_last().unwrap();
        let parent = (!parents.is_empty()).then(|| Box::new(nested(parents)));
        ContainerId {
            value: (*own).to_string(),
            parent,
        }
    }

    #[test]
    fn container_ids_are_listed_outermost_first() {
        assert_eq!(
            path_of(&nested(&["pod", "task", "s"])).unwrap(),
            ["pod", "task", "s"]
        );
        let ids = ["pod", "task"].map(str::to_owned);
        assert_eq!(to_proto(&ids), nested(&["pod", "task"]));
        for bad in ["", "a.b", "a/b", "a b", &"x".repeat(243)] {
            assert!(path_of(&nested(&["pod", bad])).is_err(), "{bad}");
        }
    }

    #[test]
    fn resources_require_a_separate_cgroup() {
        let resources = caprock_model::Resources::parse("cpus:1", "*").unwrap();
        let mut wanted = LaunchContainer {
            resources: resources.to_protos(),
            ..LaunchContainer::default()
        };
        assert!(check(&wanted, 1).is_ok());
        assert!(check(&wanted, 2).is_err());
        wanted.container = Some(ContainerInfo {
            r#type: container_info::Type::Mesos.into(),
            linux_info: Some(LinuxInfo {
                share_cgroups: Some(false),
                ..LinuxInfo::default()
            }),
            ..ContainerInfo::default()
        });
        assert!(check(&wanted, 2).is_ok());
        assert!(check(&wanted, 3).is_err());
    }
}
