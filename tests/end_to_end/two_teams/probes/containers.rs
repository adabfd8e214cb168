//! Rows for sandboxes and containers, at the agent and through a master's proxy.

use caprock_tests::process::Signal;
use serde_json::{Value, json};

use super::{Aim, Key, Probe, Stage};
use crate::two_teams::client::{Request, To};
use crate::two_teams::objects::{REMOVALS, SESSION, launch_in, streamed};

const PROXIED: [&str; 5] = [
    "LAUNCH_NESTED_CONTAINER_SESSION",
    "ATTACH_CONTAINER_INPUT",
    "ATTACH_CONTAINER_OUTPUT",
    "WAIT_NESTED_CONTAINER",
    "KILL_CONTAINER",
];

pub(super) fn of(key: Key<'_>, aim: &Aim<'_>) -> Vec<Probe> {
    let (tasks, agent) = (&aim.team.tasks, &aim.world.agent_id);
    let containers = || tasks.iter().filter_map(|task| task.container.as_ref());
    let proxied = |mut probe: Probe| {
        probe.request.path = format!("/agents/{agent}{}", probe.request.path);
        probe.request.to = To::Masters;
        probe
    };
    let sandboxes = || tasks.iter().map(|task| task.sandbox.clone());
    // The agent also serves a sandbox under its path in the file system.
    let directory = aim.world.work_dir().join("slaves").join(agent);
    let paths = || sandboxes().flat_map(|it| [format!("{}{it}", directory.display()), it]);
    let forwards = || {
        let running = tasks.iter().filter(|task| task.container.is_some());
        running.map(|task| {
            let (framework, task) = (&task.framework, &task.id);
            let path = format!("/port-forward?framework={framework}&task={task}&port=9");
            // The port is not the task's, so the owner's request fails after the authorization.
            Probe::act(Request::post(path, "").to(To::Agent)).applies(false)
        })
    };
    match key {
        Key::Route("POST /agents/{agent_id}/port-forward") => forwards().map(proxied).collect(),
        Key::AgentRoute("POST /port-forward") => forwards().collect(),
        Key::Route("POST /agents/{agent_id}/api/v1") => {
            let calls = PROXIED.into_iter();
            let calls =
                calls.flat_map(|kind| containers().filter_map(|it| call(kind, it, "proxied")));
            calls.map(proxied).collect()
        }
        Key::Route(route) => {
            let name = route
                .strip_prefix("GET /agents/{agent_id}")
                .unwrap_or_default();
            let probes = sandboxes().filter_map(|path| file(name, &path));
            probes.map(proxied).collect()
        }
        Key::AgentRoute(route) => {
            let name = route.trim_start_matches("GET ");
            paths().filter_map(|path| file(name, &path)).collect()
        }
        Key::AgentCall(kind) => {
            let files = paths().filter_map(|path| file(kind, &path));
            let calls = containers().filter_map(|it| call(kind, it, kind));
            files.chain(calls).collect()
        }
        _ => Vec::new(),
    }
}

fn file(name: &str, sandbox: &str) -> Option<Probe> {
    let stdout = format!("{sandbox}/stdout");
    let get = |path: &str| Request::get(format!("{name}?path={path}")).to(To::Agent);
    let call = |path: &str| Request::call(name, &json!({"path": path, "offset": 0})).to(To::Agent);
    Some(match name {
        "/files/browse" => Probe::show(get(sandbox)),
        "/files/read" => Probe::show(get(&format!("{stdout}&offset=0"))),
        "/files/download" | "/files/archive" => Probe::show(get(&stdout)),
        "/files/logs" => Probe::show(Request::get(format!("{name}?log=0:{stdout}")).to(To::Agent)),
        "LIST_FILES" => Probe::show(call(sandbox)),
        "READ_FILE" => Probe::act(call(&stdout)),
        _ => return None,
    })
}

/// Builds a call on a container. If it launches another one, that gets the ID `new`.
fn call(kind: &str, container: &Value, new: &str) -> Option<Probe> {
    let on = |id: &Value| {
        // These are the fields of all calls. The signal does not affect a running process.
        let fields = json!({
            "container_id": id, "signal": Signal::CONT.as_raw(), "source": "CONTAINER",
            "memory_limit": {"value": 512}, "type": "CONTAINER_ID",
        });
        Request::call(kind, &fields).to(To::Agent)
    };
    let child = |name: &str| json!({"value": name, "parent": container});
    let (request, stage) = match kind {
        "LAUNCH_CONTAINER" | "LAUNCH_NESTED_CONTAINER" => {
            (launch_in(kind, container, new, "true"), Stage::Use)
        }
        "LAUNCH_NESTED_CONTAINER_SESSION" => (
            streamed(launch_in(kind, container, new, "true")),
            Stage::Use,
        ),
        "ATTACH_CONTAINER_INPUT" => {
            let mut request = on(&child(SESSION));
            let record = std::mem::take(&mut request.body);
            caprock_proto::recordio::encode(&record, &mut request.body);
            let request = request.header("content-type", "application/recordio");
            (
                request.header("message-content-type", "application/json"),
                Stage::Read,
            )
        }
        "ATTACH_CONTAINER_OUTPUT" => (streamed(on(container)), Stage::Read),
        "READ_LOG" | "KILL_CONTAINER" | "KILL_NESTED_CONTAINER" => (on(container), Stage::Read),
        "WAIT_CONTAINER" | "WAIT_NESTED_CONTAINER" => (on(&child(REMOVALS[0])), Stage::Read),
        "REMOVE_CONTAINER" | "REMOVE_NESTED_CONTAINER" => (on(&child(kind)), Stage::Use),
        // The agent of this test enforces no limits, so it cannot change one.
        "UPDATE_CONTAINER_MEMORY_LIMIT" => {
            let outermost = container.get("parent").unwrap_or(container);
            return Some(Probe::act(on(outermost)).applies(false));
        }
        _ => return None,
    };
    Some(Probe::act(request).at(stage))
}
