//! The calls that clusterd, a fork of Mesos, has added to the agent's API.

use caprock_auth::acl::Action;
use caprock_auth::policy::{Acl, Realm, Rule};
use caprock_http::{Reply, reply};
use caprock_process::log_tail;
use caprock_proto::mesos::v1::agent::call::read_log::Source;
use caprock_proto::mesos::v1::agent::{call, response};
use http::StatusCode;

use super::nested::{not_found, path_of};
use super::{Context, Refusal, access, files};

/// The minimum memory limit of a cgroup.
const MEMORY_MB_MIN: f64 = 32.0;

/// Handles READ_LOG for the agent's log or a container's output.
pub async fn read_log(
    context: &Context,
    wanted: call::ReadLog,
) -> Result<response::ReadLog, Refusal> {
    match (wanted.source(), &wanted.container_id) {
        (Source::Agent, _) => {
            let acl = Acl::Require(Action::AccessMesosLogs);
            let realm = Realm::Query;
            access::check_rule(context, Rule { realm, acl }, "").await?;
            let (size, data) = log_tail::read(wanted.stdout_offset(), wanted.length);
            Ok(response::ReadLog {
                stdout: Some(response::ReadFile { size, data }),
                stderr: None,
            })
        }
        (Source::Container, Some(id)) => {
            let sandbox = context.containerizer.sandbox_of(&path_of(id)?);
            let sandbox = sandbox.ok_or_else(|| not_found(id))?;
            let part = |name, offset| {
                let path = sandbox.join(name).to_string_lossy().into_owned();
                files::part(context, path, Some(offset), wanted.length)
            };
            let shown = |part: files::Part| {
                Some(response::ReadFile {
                    size: part.size,
                    data: part.data.into(),
                })
            };
            Ok(response::ReadLog {
                stdout: shown(part("stdout", wanted.stdout_offset()).await?),
                stderr: shown(part("stderr", wanted.stderr_offset()).await?),
            })
        }
        _ => {
            let text = "Expecting 'source' to be AGENT, or CONTAINER with a 'container_id'";
            Err(reply::bad_request(text).into())
        }
    }
}

/// Handles UPDATE_CONTAINER_MEMORY_LIMIT. The master's accounting for the container does not
/// change.
pub async fn limit_memory(
    context: &Context,
    wanted: call::UpdateContainerMemoryLimit,
) -> Result<Reply, Refusal> {
    let (id, megabytes) = (&wanted.container_id, wanted.memory_limit.value);
    if !(MEMORY_MB_MIN..f64::INFINITY).contains(&megabytes) {
        let text = format!("Expecting 'memory_limit' to be {MEMORY_MB_MIN} MB or more");
        return Err(reply::bad_request(text).into());
    }
    if id.parent.is_some() {
        return Err(reply::bad_request("Expecting a container that is not nested").into());
    }
    if context.containerizer.sandbox_of(&path_of(id)?).is_none() {
        return Err(not_found(id).into());
    }
    let limited = context
        .containerizer
        .limit_memory(&id.value.as_str().into(), megabytes)
        .await;
    limited.map_err(|why| {
        reply::text(
            StatusCode::CONFLICT,
            format!("Cannot change the limit: {why}"),
        )
    })?;
    Ok(reply::empty(StatusCode::OK))
}
