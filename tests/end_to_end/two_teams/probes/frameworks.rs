//! Rows for frameworks, their tasks and their executors.

use serde_json::{Value, json};

use super::{Aim, Key, Owner, Probe, Stage, Stranger};
use crate::two_teams::client::{Reads, Request, To};
use crate::two_teams::objects::{EXECUTOR, framework_info, id};

pub(super) fn of(key: Key<'_>, aim: &Aim<'_>) -> Vec<Probe> {
    let team = aim.team;
    let teardown = |request: &dyn Fn(&str) -> Request, own: &str| {
        let of_team = Probe::act(request(own)).at(Stage::Remove);
        vec![of_team, Probe::reserved(request(&team.runner))]
    };
    match key {
        Key::Route("POST /api/v1/scheduler") => {
            let request = |call| Request::post("/api/v1/scheduler", call);
            let mut probes = calls(aim);
            probes.extend(subscriptions(aim, request));
            probes
        }
        Key::Message("mesos.scheduler.Call") => subscriptions(aim, |call| {
            Request::post("/master/mesos.scheduler.Call", call).to(To::Driver)
        }),
        Key::Message(name @ "DeactivateFrameworkMessage") => {
            let path = format!("/master/mesos.internal.{name}");
            let request = Request::post(path, &team.framework.id).to(To::Driver);
            let request = request.reads(Reads::Headers);
            vec![Probe::new(request, Stranger::Ignored, Owner::LikeStranger)]
        }
        Key::Route("POST /teardown") => {
            let request = |id: &str| Request::post("/teardown", format!("frameworkId={id}"));
            teardown(&request, &team.framework.id)
        }
        Key::Call(kind @ "TEARDOWN") => {
            let request = |it: &str| Request::call(kind, &json!({"framework_id": id(it)}));
            teardown(&request, &team.spare_frameworks[0].id)
        }
        Key::Route("POST /kill-task") => {
            let kills = team.tasks.iter().map(|task| {
                let body = json!({"framework_id": task.framework, "task_id": task.id});
                // The other tasks may have finished, or have been stopped with their group.
                let applies = task.id.starts_with("plain") || task.id == "solo";
                let probe = Probe::act(Request::post("/kill-task", body));
                probe.applies(applies).at(Stage::Kill)
            });
            kills.collect()
        }
        Key::AgentRoute("POST /api/v1/executor") => executor_calls(aim),
        _ => Vec::new(),
    }
}

/// Builds subscriptions in the team's roles, and with the IDs of its frameworks.
fn subscriptions(aim: &Aim<'_>, request: impl Fn(Value) -> Request) -> Vec<Probe> {
    let team = aim.team;
    let subscribe = |role: &str, framework: Option<&str>| {
        let mut info = framework_info("newcomer", role);
        info["principal"] = aim.principal.into();
        let mut call = json!({"type": "SUBSCRIBE"});
        if let Some(framework) = framework {
            (info["id"], call["framework_id"]) = (id(framework), id(framework));
        }
        call["subscribe"] =
            json!({"framework_info": info, "suppressed_roles": [role], "force": true});
        request(call).reads(Reads::FirstRecord)
    };
    let own = Some(team.framework.id.as_str());
    let requests = [
        subscribe(team.name, None),
        subscribe(&format!("{}/below", team.name), None),
        subscribe(team.name, own),
        subscribe(aim.own_role(), own),
    ];
    let probes = requests.map(|request| Probe::act(request).at(Stage::Change));
    let runner = Probe::reserved(subscribe(aim.own_role(), Some(&team.runner)));
    probes.into_iter().chain([runner]).collect()
}

/// Builds calls that have the ID of the team's own stream. As in Mesos, another principal gets 400.
fn calls(aim: &Aim<'_>) -> Vec<Probe> {
    let framework = &aim.team.framework;
    let mut info = framework_info("renamed", aim.team.name);
    (info["id"], info["principal"]) = (id(&framework.id), aim.principal.into());
    // These are the fields of all calls. Each call ignores those of the others.
    let fields = json!({
        "agent_id": id(&aim.world.agent_id), "task_id": id("member"), "executor_id": id("pod"),
        "data": "", "framework_info": info, "suppressed_roles": [aim.team.name],
    });
    let kinds = [
        "RECONCILE",
        "REVIVE",
        "SUPPRESS",
        "MESSAGE",
        "KILL",
        "SHUTDOWN",
    ];
    let kinds = kinds.into_iter().chain(["UPDATE_FRAMEWORK"]);
    let requests = kinds.map(|kind| framework.call(kind, &fields));
    let requests = requests.chain([aim.team.spare_frameworks[1].call("TEARDOWN", &fields)]);
    let probe = |request| Probe::new(request, Stranger::Rejected, Owner::Succeeds).at(Stage::Kill);
    requests.map(probe).collect()
}

/// Builds calls of the team's executor, with the token of the caller's own executor.
fn executor_calls(aim: &Aim<'_>) -> Vec<Probe> {
    let probe = |(kind, reads): (&str, Reads)| {
        let call = json!({
            "type": kind, kind.to_lowercase(): {"data": ""},
            "framework_id": id(&aim.team.framework.id), "executor_id": id(EXECUTOR),
        });
        let request = Request::post("/api/v1/executor", call).to(To::ExecutorApi);
        let mut request = request.reads(reads);
        if let Some(own) = aim.own {
            request = request.header("authorization", format!("Bearer {}", own.token));
        }
        Probe::new(request, Stranger::Unauthenticated, Owner::Succeeds).at(Stage::Use)
    };
    let calls = [("SUBSCRIBE", Reads::FirstRecord), ("MESSAGE", Reads::Body)];
    calls.map(probe).into()
}
