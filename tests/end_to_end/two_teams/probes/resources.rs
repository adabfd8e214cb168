//! Rows for the quota, the weight, the reservations and the volumes of a team's role.

use http::Method;
use serde_json::{Value, json};

use super::{Aim, Key, Probe, Stage};
use crate::two_teams::client::Request;
use crate::two_teams::objects::{ADMIN, id, reserved_disk, scalar, volume, volume_id};

pub(super) fn of(key: Key<'_>, aim: &Aim<'_>) -> Vec<Probe> {
    let role = aim.team.name;
    let quota = json!({"role": role, "guarantee": [scalar("cpus", 1.0)]});
    let weights = json!([{"role": role, "weight": 9}]);
    let request = match key {
        Key::Route("PUT /weights") => Request::new(Method::PUT, "/weights", weights),
        Key::Route("POST /quota") => Request::post("/quota", quota),
        Key::Route("DELETE /quota") => Request::new(Method::DELETE, format!("/quota/{role}"), ""),
        Key::Call(kind @ ("UPDATE_WEIGHTS" | "UPDATE_QUOTA" | "SET_QUOTA" | "REMOVE_QUOTA")) => {
            let fields = json!({
                "weight_infos": weights, "quota_configs": [{"role": role}],
                "quota_request": quota, "role": role,
            });
            Request::call(kind, &fields)
        }
        _ => return operations(key, aim),
    };
    vec![Probe::reserved(request)]
}

fn operations(key: Key<'_>, aim: &Aim<'_>) -> Vec<Probe> {
    let (team, agent) = (aim.team, &aim.world.agent_id);
    let held = reserved_disk(1.0, team.name, ADMIN);
    // Each of these has the fields of a request, and whether the owner's request must succeed.
    let on_volumes = |spare: &str, fields: &dyn Fn(&Value) -> Value| {
        let mut spares = team
            .volumes
            .iter()
            .filter(|it| volume_id(it).ends_with(spare));
        let mut used = team
            .volumes
            .iter()
            .filter(|it| volume_id(it).starts_with("jobs."));
        let both = [(spares.next(), true), (used.next(), false)];
        both.map(|(it, applies)| (fields(it.expect("a volume")), applies))
            .to_vec()
    };
    let (name, kind) = match key {
        Key::Route(route) => (route.trim_start_matches("POST "), "route"),
        Key::Call(name) => (name, "call"),
        _ => return Vec::new(),
    };
    let requests = match name {
        "/reserve" | "RESERVE_RESOURCES" => {
            let new = reserved_disk(1.0, team.name, aim.principal);
            let moved = reserved_disk(1.0, &format!("{}/moved", aim.own_role()), aim.principal);
            vec![
                (json!({"resources": [new]}), true),
                (json!({"source": [held], "resources": [moved]}), true),
            ]
        }
        "/unreserve" | "UNRESERVE_RESOURCES" => vec![(json!({"resources": [held]}), true)],
        "/create-volumes" | "CREATE_VOLUMES" => {
            let new = volume(held, &format!("new-{kind}"), aim.principal);
            vec![(json!({"volumes": [new]}), true)]
        }
        "/destroy-volumes" | "DESTROY_VOLUMES" => on_volumes(kind, &|it| json!({"volumes": [it]})),
        "GROW_VOLUME" => on_volumes("grow", &|it| json!({"volume": it, "addition": held})),
        "SHRINK_VOLUME" => on_volumes(
            "shrink",
            &|it| json!({"volume": it, "subtract": {"value": 1}}),
        ),
        _ => return Vec::new(),
    };
    let probe = |(mut fields, applies): (Value, bool)| {
        let request = if kind == "route" {
            let pairs = fields.as_object().into_iter().flatten();
            let form: String = pairs.map(|(name, it)| format!("&{name}={it}")).collect();
            Request::post(name, format!("slaveId={agent}{form}"))
        } else {
            fields["agent_id"] = id(agent);
            Request::call(name, &fields)
        };
        match name {
            // No quota limits a reservation without an offer, so a member may not make one.
            "/reserve" | "RESERVE_RESOURCES" => Probe::reserved(request),
            _ => Probe::act(request).applies(applies).at(Stage::Use),
        }
    };
    requests.into_iter().map(probe).collect()
}
