//! Rows that concern the whole cluster: those that anyone may use, and those that no team may.

use serde_json::json;

use super::{Aim, Key, Owner, Probe, Stranger};
use crate::access_table::page::Row;
use crate::access_table::samples;
use crate::two_teams::client::{Request, To};
use crate::two_teams::objects::id;

pub(super) fn of(key: Key<'_>, row: &Row, aim: &Aim<'_>) -> Option<Probe> {
    let agent = &aim.world.agent_id;
    let machines = json!([{"hostname": "localhost", "ip": "127.0.0.1"}]);
    let stranger = match key {
        Key::Call(
            kind @ ("DRAIN_AGENT" | "DEACTIVATE_AGENT" | "REACTIVATE_AGENT" | "MARK_AGENT_GONE"
            | "START_MAINTENANCE" | "STOP_MAINTENANCE"),
        ) => {
            let fields = json!({"agent_id": id(agent), "machines": machines});
            return Some(Probe::reserved(Request::call(kind, &fields)));
        }
        Key::Route(route @ ("POST /machine/down" | "POST /machine/up")) => {
            let path = route.trim_start_matches("POST ");
            return Some(Probe::reserved(Request::post(path, machines)));
        }
        Key::AgentCall(kind @ ("LAUNCH_CONTAINER" | "WAIT_CONTAINER" | "KILL_CONTAINER")) => {
            let fields = json!({"container_id": id("standalone"), "command": {"value": "true"}});
            return Some(Probe::reserved(Request::call(kind, &fields).to(To::Agent)));
        }
        _ => expected(key)?,
    };
    let sample = match key {
        Key::MesosAgentMessage(name) => samples::message(name),
        _ => samples::of(row, &aim.world.work_dir()),
    };
    let headers = sample.headers.iter();
    let mut request = Request {
        headers: headers.map(|it| (it.0, it.1.to_owned())).collect(),
        body: sample.body,
        path: sample
            .path
            .replace("/agents/a/", &format!("/agents/{agent}/")),
        ..Request::new(sample.method, "", "")
    };
    if let Key::Message(_) | Key::MesosAgentMessage(_) | Key::AgentMessage(_) = key {
        let port = aim.world.silent_port.local_addr().expect("a bound port");
        request = request.header("libprocess-from", format!("test@{port}"));
    }
    let to = match key {
        Key::Grpc(_) => To::Grpc,
        Key::MesosAgentMessage(_) => To::Leader,
        Key::AgentRoute(_) | Key::AgentCall(_) | Key::AgentMessage(_) => To::Agent,
        _ => To::Masters,
    };
    Some(Probe::new(request.to(to), stranger, Owner::LikeStranger))
}

fn expected(key: Key<'_>) -> Option<Stranger> {
    Some(match key {
        Key::Route(
            "GET /" | "ANY /health" | "GET /ready" | "GET /version" | "ANY /redirect"
            | "ANY /system/stats.json" | "GET /flags" | "GET /files/browse"
            | "GET /files/download" | "GET /files/read" | "GET /agents/{agent_id}/health"
            | "POST /api/v1" | "GET /console/assets" | "GET /console/session"
            | "POST /console/session" | "GET /console/members" | "POST /console/job-file"
            | "GET /console/figures" | "POST /console/logout"
            | "GET /login" | "POST /login" | "PUT /login" | "GET /openapi.json"
            | "GET /.well-known/openid-configuration" | "GET /.well-known/jwks.json"
            | "GET /agent-versions" | "GET /maintenance/schedule" | "ANY /maintenance/status",
        )
        | Key::Call(
            "GET_HEALTH" | "GET_VERSION" | "GET_MASTER" | "GET_FLAGS" | "GET_LOGGING_LEVEL"
            | "LIST_FILES" | "READ_FILE" | "GET_MAINTENANCE_SCHEDULE" | "GET_MAINTENANCE_STATUS",
        )
        | Key::Grpc(
            "/caprock.admin.Admin/QuorumStatus" | "/caprock.admin.Admin/WatchLeader"
            | "/caprock.admin.Admin/Digest" | "/caprock.identity.Identities/Trust"
            | "/caprock.identity.Identities/Join" | "/caprock.identity.Identities/Renew"
            | "/caprock.identity.Identities/JoinQuorum",
        )
        | Key::Message(
            "AuthenticateMessage" | "AuthenticationStartMessage" | "AuthenticationStepMessage",
        )
        | Key::MesosAgentMessage(
            "AuthenticateMessage" | "AuthenticationStartMessage" | "AuthenticationStepMessage",
        )
        | Key::AgentRoute(
            "ANY /" | "ANY /health" | "GET /version" | "GET /system/stats.json" | "GET /flags"
            | "POST /api/v1" | "ANY /api/v1/resource_provider" | "GET /networks",
        )
        | Key::AgentCall(
            "GET_HEALTH" | "GET_VERSION" | "GET_AGENT" | "GET_FLAGS" | "GET_LOGGING_LEVEL"
            | "GET_RESOURCE_PROVIDERS",
        ) => Stranger::Any,
        Key::Route(
            "GET /log" | "POST /logging/toggle" | "GET /files/debug" | "PUT /job-queue"
            | "GET /audit" | "GET /clients" | "GET /console/log" | "POST /quorum/transfer-leader"
            | "GET /migration" | "POST /migration-import" | "POST /migration-finish"
            | "GET /restore" | "POST /restore" | "POST /maintenance/schedule",
        )
        | Key::Call("SET_LOGGING_LEVEL" | "READ_LOG" | "UPDATE_MAINTENANCE_SCHEDULE")
        | Key::AgentRoute(
            "POST /logging/toggle" | "GET /containerizer/debug" | "GET /files/debug"
            | "GET /task-lookup",
        )
        | Key::AgentCall(
            "SET_LOGGING_LEVEL" | "READ_LOG" | "PRUNE_IMAGES" | "MARK_RESOURCE_PROVIDER_GONE",
        )
        // The other methods and messages are for masters, agents and administrators.
        | Key::Grpc(_)
        | Key::MesosAgentMessage(_) => Stranger::Forbidden,
        Key::AgentMessage(
            "RegisterExecutorMessage"
            | "ReregisterExecutorMessage"
            | "StatusUpdateMessage"
            | "ExecutorToFrameworkMessage",
        ) => Stranger::Unauthenticated,
        _ => return None,
    })
}
