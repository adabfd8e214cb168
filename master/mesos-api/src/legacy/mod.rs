//! The endpoints older than the v1 API, in their own JSON (Mesos: src/master/http.cpp,
//! src/master/readonly_handler.cpp). mesos-dns, exporters, the CLI and web pages read them.

mod frameworks;
mod local;
mod maintenance;
mod operations;
mod quota;
mod resources;
mod roles;
mod slaves;
mod state;
mod summary;
mod tasks;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use caprock_auth::acl::Action;
use caprock_http::{Reply, accept, query, reply};
use caprock_master_access::Caller;
use caprock_master_access::reads::Snapshot;
use caprock_master_api::route::Endpoint;
use caprock_process::host;
use caprock_proto::call::OperatorChange;
use caprock_proto::mesos::v1::master::call;
use futures::future::BoxFuture;
use http::StatusCode;
use http::request::Parts;
use serde_json::Value;

use crate::operator::OperatorApi;
use crate::operator::asker::Asker;
use crate::operator::change::submit;
use crate::operator::state_read::answer;
use crate::reads::Question;

/// Decoded query parameters.
type Parameters = BTreeMap<String, String>;

/// Answers a request to one of these endpoints.
pub fn handle<'a>(
    api: &'a Arc<OperatorApi>,
    endpoint: Endpoint,
    caller: &'a Caller,
    parts: &'a Parts,
    body: Bytes,
) -> BoxFuture<'a, Reply> {
    Box::pin(dispatch(api, endpoint, caller, parts, body))
}

async fn dispatch(
    api: &Arc<OperatorApi>,
    endpoint: Endpoint,
    caller: &Caller,
    parts: &Parts,
    body: Bytes,
) -> Reply {
    let parameters = query::parse(parts.uri.query().unwrap_or_default());
    let asker = match Asker::new(caller, &parts.headers) {
        Ok(asker) => asker,
        Err(refused) => return *refused,
    };
    match endpoint {
        Endpoint::Health => reply::empty(StatusCode::OK),
        Endpoint::Redirect => local::redirect(api),
        Endpoint::Version => json(parts, &parameters, &local::version()),
        Endpoint::Flags => json(parts, &parameters, &local::flags(api)),
        Endpoint::MetricsSnapshot => {
            local::metrics_snapshot(&api.metrics, caller.clone(), parts, &parameters).await
        }
        Endpoint::SystemStats => json(parts, &parameters, &host::stats()),
        Endpoint::LoggingToggle => local::logging_toggle(api, &parameters),
        Endpoint::FilesDebug => json(parts, &parameters, &serde_json::json!({})),
        Endpoint::FilesBrowse | Endpoint::FilesDownload | Endpoint::FilesRead => {
            local::files(&parameters)
        }
        Endpoint::Teardown => teardown_form(api, asker, &body).await,
        Endpoint::Reserve
        | Endpoint::Unreserve
        | Endpoint::CreateVolumes
        | Endpoint::DestroyVolumes => {
            Box::pin(operations::handle(api, asker, endpoint, &body)).await
        }
        Endpoint::Weights => quota::weights(api, asker, parts, &parameters, &body).await,
        Endpoint::Quota => quota::quota(api, asker, parts, &parameters, body).await,
        Endpoint::MaintenanceSchedule => {
            maintenance::schedule(api, asker, parts, &parameters, body).await
        }
        Endpoint::MaintenanceStatus => maintenance::status(api, caller, parts, &parameters),
        Endpoint::MachineDown => maintenance::down(api, asker, &body).await,
        Endpoint::MachineUp => maintenance::up(api, asker, &body).await,
        Endpoint::State
        | Endpoint::StateSummary
        | Endpoint::Slaves
        | Endpoint::Frameworks
        | Endpoint::Tasks
        | Endpoint::Roles => state_read(api, endpoint, caller, parts, parameters).await,
        Endpoint::Ui | Endpoint::SchedulerApi | Endpoint::OperatorApi | Endpoint::AgentProxy => {
            reply::status_line(StatusCode::NOT_FOUND)
        }
    }
}

fn json(parts: &Parts, parameters: &Parameters, value: &Value) -> Reply {
    let jsonp = parameters.get("jsonp").map(String::as_str);
    reply::json(&parts.headers, jsonp, value.to_string())
}

/// Builds a response from one snapshot of the state, on a separate thread.
async fn state_read(
    api: &Arc<OperatorApi>,
    endpoint: Endpoint,
    caller: &Caller,
    parts: &Parts,
    parameters: Parameters,
) -> Reply {
    let question = Question {
        kind: format!("{endpoint:?}"),
        details: format!("{parameters:?} {}", caller.rules_version()),
        principal: caller.principal().map(str::to_owned),
        zip: accept::allows_gzip(&parts.headers),
    };
    let jsonp = parameters.get("jsonp").cloned();
    let content_type = jsonp.as_ref().map_or(accept::JSON, |_| reply::JAVASCRIPT);
    let reader = Arc::clone(api);
    let write = move |snapshot: &Snapshot, caller: &Caller, out: &mut Vec<u8>| {
        if let Some(function) = &jsonp {
            out.extend_from_slice(format!("{function}(").as_bytes());
        }
        write(&reader, endpoint, snapshot, caller, &parameters, out)?;
        out.extend(jsonp.map(|_| b')'));
        Ok(())
    };
    answer(api, caller, question, content_type, write).await
}

fn write(
    api: &OperatorApi,
    endpoint: Endpoint,
    snapshot: &Snapshot,
    caller: &Caller,
    parameters: &Parameters,
    out: &mut Vec<u8>,
) -> anyhow::Result<()> {
    match endpoint {
        Endpoint::StateSummary => {
            summary::state_summary(&api.published.config(), &api.member, snapshot, out);
        }
        Endpoint::Slaves => slaves::slaves(snapshot, parameters.get("slave_id"), out),
        Endpoint::Frameworks => {
            frameworks::frameworks(snapshot, parameters.get("framework_id"), out);
        }
        Endpoint::Tasks => tasks::page(snapshot, parameters, out)?,
        Endpoint::Roles => {
            let may_see = |role: &str| caller.sees_role(role);
            let config = api.published.config();
            let whitelist = config.roles.as_deref();
            serde_json::to_writer(out, &roles::roles(snapshot, whitelist, may_see))?;
        }
        _ => state::state(api, snapshot, caller.allows(Action::ViewFlags, None), out),
    }
    Ok(())
}

async fn teardown_form(api: &OperatorApi, asker: Asker<'_>, body: &Bytes) -> Reply {
    let form = query::parse(&String::from_utf8_lossy(body));
    match form.get("frameworkId") {
        Some(framework_id) => {
            let framework_id = framework_id.as_str().into();
            let change = OperatorChange::Teardown(call::Teardown { framework_id });
            submit(api, asker, Box::new(change)).await
        }
        None => reply::bad_request("Missing 'frameworkId' query parameter in the request body"),
    }
}
