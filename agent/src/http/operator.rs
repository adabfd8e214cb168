//! `POST /api/v1` on the agent: the calls of operators and tools
//! (Mesos: src/slave/http.cpp `Http::api`).

use std::time::Duration;

use caprock_agent_core::view::AgentView;
use caprock_auth::acl::Action::{
    ViewContainers, ViewExecutors, ViewFrameworks, ViewRoles, ViewTasks,
};
use caprock_auth::{policy, standing};
use caprock_http::{Reply, accept, call, reply};
use caprock_process::version;
use caprock_proto::mesos::v1::agent::call::Type;
use caprock_proto::mesos::v1::agent::response::{self, Type as Answer};
use caprock_proto::mesos::v1::agent::{Call, Response};
use caprock_proto::mesos::v1::{Flag, Metric, Resource};
use caprock_proto::{MediaType, MesosMessage};
use http::{HeaderMap, Request, StatusCode};
use hyper::body::Incoming;

use super::table::CALLS;
use super::{
    Context, Refusal, access, audit, clusterd, container_io, containers, files, metrics, nested,
    output, recovering,
};
use crate::acl::Viewer;
use crate::auth::Caller;

/// Handles one call.
pub async fn handle(context: &Context, caller: Caller, request: Request<Incoming>) -> Reply {
    respond(context, caller, request)
        .await
        .unwrap_or_else(|refused| *refused)
}

async fn respond(
    context: &Context,
    caller: Caller,
    request: Request<Incoming>,
) -> Result<Reply, Refusal> {
    if !context.is_recovered() {
        return Err(recovering().into());
    }
    if accept::content_type(request.headers()) == Some(accept::RECORDIO) {
        let rule = policy::rule_of_call(CALLS, Type::AttachContainerInput.as_str_name())?;
        rule.check_origin(request.extensions())?;
        let input = container_io::attach_input(context, &caller, request);
        if matches!(caller, Caller::Executor(_)) {
            return input.await;
        }
        return tokio::select! {
            ended = Box::pin(input) => ended,
            () = context.permission.lost() => {
                Err(reply::text(StatusCode::FORBIDDEN, standing::LOST).into())
            }
        };
    }
    refuse_message_type(request.headers())?;
    let extensions = request.extensions().clone();
    let (headers, call) = call::post::<Call, _>(request, &context.config.limits).await?;
    validate(&call).map_err(|message| {
        reply::bad_request(format!("Failed to validate agent::Call: {message}"))
    })?;
    let (caller, context) = &access::check_call(context, &call, &headers, &extensions).await?;
    refuse_message_accept(&headers, call.r#type())?;
    let record = audit::of_call(caller, &extensions, &call);
    let mut reply = Box::pin(carry_out(context, &headers, call)).await?;
    audit::note_call(context, record, &mut reply);
    Ok(match caller {
        Caller::Operator(_) => context.permission.limit(reply),
        Caller::Executor(_) => reply,
    })
}

async fn carry_out(context: &Context, headers: &HeaderMap, call: Call) -> Result<Reply, Refusal> {
    match call.r#type() {
        Type::LaunchNestedContainerSession => container_io::launch(context, headers, &call).await,
        Type::AttachContainerOutput => output::attach(context, headers, &call).await,
        Type::AttachContainerInput => {
            let text = "Expecting 'Content-Type' of application/recordio for this call";
            Err(reply::text(StatusCode::UNSUPPORTED_MEDIA_TYPE, text).into())
        }
        Type::LaunchContainer | Type::LaunchNestedContainer => nested::launch(context, call).await,
        Type::KillContainer | Type::KillNestedContainer => nested::kill(context, &call).await,
        Type::RemoveContainer | Type::RemoveNestedContainer => nested::remove(context, &call).await,
        Type::SetLoggingLevel => set_logging_level(context, &call),
        Type::UpdateContainerMemoryLimit => {
            let wanted = call.update_container_memory_limit.unwrap_or_default();
            clusterd::limit_memory(context, wanted).await
        }
        Type::PruneImages => {
            let kept = call.prune_images.unwrap_or_default().excluded_images;
            let pruned = context.containerizer.prune_images(&kept).await;
            pruned.map_err(|error| {
                reply::text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
            })?;
            Ok(reply::empty(StatusCode::OK))
        }
        Type::MarkResourceProviderGone => {
            let gone = call.mark_resource_provider_gone.as_ref();
            let id = gone.map_or("", |gone| &gone.resource_provider_id.value);
            let text = format!("No resource provider found with ID {id}");
            Err(reply::text(StatusCode::NOT_FOUND, text).into())
        }
        _ => {
            let media = call::answer_media(headers)?;
            let response = answer(context, &call).await?;
            Ok(encode(headers, media, &response))
        }
    }
}

/// Rejects `Message-Content-Type`, which applies only to streamed request bodies.
fn refuse_message_type(headers: &HeaderMap) -> Result<(), Refusal> {
    if headers.contains_key(container_io::MESSAGE_CONTENT_TYPE) {
        let text = "Expecting 'Message-Content-Type' to be not set for non-streaming requests";
        return Err(reply::text(StatusCode::UNSUPPORTED_MEDIA_TYPE, text).into());
    }
    Ok(())
}

/// Rejects `Message-Accept`, which applies only to streamed responses.
fn refuse_message_accept(headers: &HeaderMap, kind: Type) -> Result<(), Refusal> {
    let is_streamed = matches!(
        kind,
        Type::LaunchNestedContainerSession | Type::AttachContainerOutput
    );
    if !is_streamed && headers.contains_key(container_io::MESSAGE_ACCEPT) {
        let text = "Expecting 'Message-Accept' to be not set for non-streaming responses";
        return Err(reply::text(StatusCode::NOT_ACCEPTABLE, text).into());
    }
    Ok(())
}

#[derive(Debug, thiserror::Error)]
#[error("Expecting '{0}' to be present")]
struct MissingField(&'static str);

fn validate(call: &Call) -> Result<(), MissingField> {
    if call.r#type.is_none() {
        return Err(MissingField("type"));
    }
    let (field, present) = match call.r#type() {
        Type::SetLoggingLevel => ("set_logging_level", call.set_logging_level.is_some()),
        Type::ListFiles => ("list_files", call.list_files.is_some()),
        Type::ReadFile => ("read_file", call.read_file.is_some()),
        Type::ReadLog => ("read_log", call.read_log.is_some()),
        Type::UpdateContainerMemoryLimit => (
            "update_container_memory_limit",
            call.update_container_memory_limit.is_some(),
        ),
        Type::GetMetrics => ("get_metrics", call.get_metrics.is_some()),
        Type::LaunchNestedContainer => (
            "launch_nested_container",
            call.launch_nested_container.is_some(),
        ),
        Type::LaunchNestedContainerSession => (
            "launch_nested_container_session",
            call.launch_nested_container_session.is_some(),
        ),
        Type::WaitNestedContainer => (
            "wait_nested_container",
            call.wait_nested_container.is_some(),
        ),
        Type::KillNestedContainer => (
            "kill_nested_container",
            call.kill_nested_container.is_some(),
        ),
        Type::RemoveNestedContainer => (
            "remove_nested_container",
            call.remove_nested_container.is_some(),
        ),
        Type::AttachContainerOutput => (
            "attach_container_output",
            call.attach_container_output.is_some(),
        ),
        Type::LaunchContainer => ("launch_container", call.launch_container.is_some()),
        Type::WaitContainer => ("wait_container", call.wait_container.is_some()),
        Type::KillContainer => ("kill_container", call.kill_container.is_some()),
        Type::RemoveContainer => ("remove_container", call.remove_container.is_some()),
        Type::MarkResourceProviderGone => (
            "mark_resource_provider_gone",
            call.mark_resource_provider_gone.is_some(),
        ),
        _ => return Ok(()),
    };
    match present {
        true => Ok(()),
        false => Err(MissingField(field)),
    }
}

/// Sets the logging level, which is restored after the given duration.
fn set_logging_level(context: &Context, call: &Call) -> Result<Reply, Refusal> {
    let wanted = call.set_logging_level.unwrap_or_default();
    let Ok(nanoseconds) = u64::try_from(wanted.duration.nanoseconds) else {
        return Err(reply::bad_request("Expecting 'duration' not to be negative").into());
    };
    let lasting = Duration::from_nanos(nanoseconds);
    context.logging_level.set(wanted.level, lasting);
    Ok(reply::empty(StatusCode::OK))
}

async fn answer(context: &Context, call: &Call) -> Result<Response, Refusal> {
    match call.r#type() {
        Type::GetHealth => Ok(Response {
            get_health: Some(response::GetHealth { healthy: true }),
            ..of(Answer::GetHealth)
        }),
        Type::GetFlags => Ok(Response {
            get_flags: Some(flags(context)),
            ..of(Answer::GetFlags)
        }),
        Type::GetVersion => Ok(Response {
            get_version: Some(response::GetVersion {
                version_info: version::info(),
            }),
            ..of(Answer::GetVersion)
        }),
        Type::GetLoggingLevel => Ok(Response {
            get_logging_level: Some(response::GetLoggingLevel {
                level: context.logging_level.get(),
            }),
            ..of(Answer::GetLoggingLevel)
        }),
        Type::ListFiles => list_files(context, call).await,
        Type::ReadLog => {
            let log = clusterd::read_log(context, call.read_log.clone().unwrap_or_default());
            Ok(Response {
                read_log: Some(log.await?),
                ..of(Answer::ReadLog)
            })
        }
        Type::ReadFile => read_file(context, call).await,
        Type::GetState | Type::GetFrameworks | Type::GetExecutors | Type::GetTasks => {
            let view = context.view().await?;
            let hiding = [ViewFrameworks, ViewTasks, ViewExecutors];
            let viewer = context.permission.viewer(&hiding).await?;
            Ok(seen_from(&viewer, &view, call.r#type()))
        }
        Type::GetMetrics
        | Type::GetContainers
        | Type::GetOperations
        | Type::GetAgent
        | Type::GetResourceProviders => {
            let view = context.view().await?;
            answer_from(context, &view, call).await
        }
        Type::WaitContainer | Type::WaitNestedContainer => nested::wait(context, call).await,
        _ => Err(reply::status_line(StatusCode::NOT_IMPLEMENTED).into()),
    }
}

/// Filters the state to what the caller may see.
fn seen_from(viewer: &Viewer<'_>, view: &AgentView, kind: Type) -> Response {
    let mut seen = viewer.without_hidden(view);
    // Filter tasks first, because a visible task may have a hidden executor.
    let get_tasks = Some(seen.get_tasks());
    viewer.hide_executors(&mut seen);
    let get_executors = Some(seen.get_executors());
    let get_frameworks = Some(seen.get_frameworks());
    match kind {
        Type::GetTasks => Response {
            get_tasks,
            ..of(Answer::GetTasks)
        },
        Type::GetExecutors => Response {
            get_executors,
            ..of(Answer::GetExecutors)
        },
        Type::GetFrameworks => Response {
            get_frameworks,
            ..of(Answer::GetFrameworks)
        },
        _ => Response {
            get_state: Some(response::GetState {
                get_tasks,
                get_executors,
                get_frameworks,
            }),
            ..of(Answer::GetState)
        },
    }
}

async fn answer_from(
    context: &Context,
    view: &AgentView,
    call: &Call,
) -> Result<Response, Refusal> {
    // The file shows the roles of teams only to a principal that sees all tasks.
    let viewer_of_roles = || context.permission.viewer(&[ViewRoles, ViewTasks]);
    Ok(match call.r#type() {
        Type::GetMetrics => Response {
            get_metrics: Some(get_metrics(context, view)),
            ..of(Answer::GetMetrics)
        },
        Type::GetContainers => {
            let viewer = context.permission.viewer(&[ViewContainers]).await?;
            let wanted = call.get_containers.unwrap_or_default();
            let mut found = view.get_containers(wanted.show_nested());
            containers::add_statistics(context, view, &mut found).await;
            containers::add_nested(context, wanted, &mut found).await;
            let rows = &mut found.containers;
            rows.retain(|row| viewer.sees_container(view, &row.container_id));
            Response {
                get_containers: Some(found),
                ..of(Answer::GetContainers)
            }
        }
        Type::GetOperations => {
            let (viewer, mut operations) = (viewer_of_roles().await?, view.operations.clone());
            operations.retain(|operation| viewer.sees_operation(operation));
            Response {
                get_operations: Some(response::GetOperations { operations }),
                ..of(Answer::GetOperations)
            }
        }
        Type::GetAgent => {
            let mut info = view.info.clone();
            if info.resources.iter().any(is_reserved) {
                let viewer = viewer_of_roles().await?;
                info.resources.retain(|it| viewer.sees_resource(it));
            }
            Response {
                get_agent: Some(response::GetAgent {
                    agent_info: Some(info),
                    drain_config: view.drain.map(|drain| drain.config),
                    estimated_drain_start_time: view.drain.map(|it| it.started_at.to_proto()),
                }),
                ..of(Answer::GetAgent)
            }
        }
        _ => Response {
            get_resource_providers: Some(response::GetResourceProviders::default()),
            ..of(Answer::GetResourceProviders)
        },
    })
}

fn is_reserved(resource: &Resource) -> bool {
    !resource.reservations.is_empty() || resource.role() != "*"
}

fn of(kind: Answer) -> Response {
    Response {
        r#type: Some(kind.into()),
        ..Response::default()
    }
}

fn flags(context: &Context) -> response::GetFlags {
    let flags = context.config.flags().into_iter();
    let flags = flags
        .map(|(name, value)| Flag {
            name,
            value: Some(value),
        })
        .collect();
    response::GetFlags { flags }
}

fn get_metrics(context: &Context, view: &AgentView) -> response::GetMetrics {
    let metrics = metrics::of(context, view).named.into_iter();
    let metrics = metrics
        .map(|(name, value)| Metric {
            name,
            value: Some(value),
        })
        .collect();
    response::GetMetrics { metrics }
}

async fn list_files(context: &Context, call: &Call) -> Result<Response, Refusal> {
    let path = call
        .list_files
        .as_ref()
        .map(|wanted| wanted.path.clone())
        .unwrap_or_default();
    let file_infos = files::list(context, path).await?;
    Ok(Response {
        list_files: Some(response::ListFiles { file_infos }),
        ..of(Answer::ListFiles)
    })
}

async fn read_file(context: &Context, call: &Call) -> Result<Response, Refusal> {
    let wanted = call.read_file.clone().unwrap_or_default();
    let part = files::part(context, wanted.path, Some(wanted.offset), wanted.length).await?;
    Ok(Response {
        read_file: Some(response::ReadFile {
            size: part.size,
            data: part.data.into(),
        }),
        ..of(Answer::ReadFile)
    })
}

fn encode(headers: &HeaderMap, media: MediaType, response: &impl MesosMessage) -> Reply {
    let mut bytes = Vec::new();
    caprock_proto::encode(media, response, &mut bytes);
    reply::ok(headers, media.as_str(), bytes)
}
