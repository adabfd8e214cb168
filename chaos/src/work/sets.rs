//! An operator who reserves ports and creates volumes, and releases some of them. They form sets in
//! which every acknowledged element must be present at the end.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::time::MissedTickBehavior;

use super::operators::PATH;
use crate::history::{Fact, Op, Outcome};
use crate::http::{Answer, Http};
use crate::security::PRINCIPAL;
use crate::world::World;

const NAME: &str = "reserver";
const ROLE: &str = "kept";
const PERIOD: Duration = Duration::from_millis(1000);
const FIRST_PORT: u64 = 31_000;
const PORTS: u64 = 9_000;
const DISK_MB: f64 = 4_000.0;
/// The maximum number of elements. Further ones are released.
const KEPT: usize = 200;

/// An element of one of the sets.
#[derive(Debug, Clone)]
struct Element {
    name: String,
    agent: String,
    resource: Value,
    is_volume: bool,
}

/// Adds and removes elements until it is stopped.
pub async fn run(world: Arc<World>, stop: Arc<AtomicBool>) {
    let http = Http::default();
    let mut random = StdRng::seed_from_u64(world.settings.seed ^ 77);
    let agents = loop {
        let agents = agents(&world, &http).await;
        if agents.len() >= world.settings.agents || stop.load(Ordering::Relaxed) {
            break agents;
        }
        tokio::time::sleep(PERIOD).await;
    };
    for agent in &agents {
        reserve_disk(&world, &http, agent, &stop).await;
    }
    let mut ticks = tokio::time::interval(PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut there: Vec<Element> = Vec::new();
    let mut number = 0;
    while !stop.load(Ordering::Relaxed) && !agents.is_empty() {
        ticks.tick().await;
        let address = any_front(&world, &mut random);
        let takes = there.len() > KEPT || (!there.is_empty() && random.random_bool(0.4));
        if takes {
            let element = there.swap_remove(random.random_range(0..there.len()));
            let op = Op::Take {
                element: element.name.clone(),
            };
            let kind = if element.is_volume {
                "DESTROY_VOLUMES"
            } else {
                "UNRESERVE_RESOURCES"
            };
            let outcome = change(&world, &http, &address, op, kind, &element).await;
            // If the removal was rejected, for example because the element was on offer, it is
            // still present.
            if outcome == Outcome::Fail {
                there.push(element);
            }
            continue;
        }
        number += 1;
        let agent = &agents[random.random_range(0..agents.len())];
        let element = element(agent, number, random.random_bool(0.5));
        let op = Op::Add {
            element: element.name.clone(),
        };
        let kind = if element.is_volume {
            "CREATE_VOLUMES"
        } else {
            "RESERVE_RESOURCES"
        };
        if change(&world, &http, &address, op, kind, &element).await == Outcome::Ok {
            there.push(element);
        }
    }
}

fn any_front(world: &World, random: &mut StdRng) -> String {
    let fronts = world.fronts();
    fronts[random.random_range(0..fronts.len())].clone()
}

fn element(agent: &str, number: u64, is_volume: bool) -> Element {
    if is_volume {
        let id = format!("volume-{number}");
        let mut resource = reserved(json!({
            "name": "disk", "type": "SCALAR", "scalar": {"value": 1.0},
        }));
        resource["disk"] = json!({
            "persistence": {"id": id, "principal": PRINCIPAL},
            "volume": {"mode": "RW", "container_path": "data"},
        });
        return Element {
            name: format!("volumes/{agent}/{id}"),
            agent: agent.to_owned(),
            resource,
            is_volume,
        };
    }
    let port = FIRST_PORT + number % PORTS;
    let resource = reserved(json!({
        "name": "ports", "type": "RANGES", "ranges": {"range": [{"begin": port, "end": port}]},
    }));
    Element {
        name: format!("ports/{agent}/{port}"),
        agent: agent.to_owned(),
        resource,
        is_volume,
    }
}

fn reserved(mut resource: Value) -> Value {
    resource["reservations"] = json!([{"type": "DYNAMIC", "role": ROLE, "principal": PRINCIPAL}]);
    resource
}

async fn change(
    world: &World,
    http: &Http,
    address: &str,
    op: Op,
    kind: &str,
    element: &Element,
) -> Outcome {
    let call = world.history.invoke(NAME, op);
    let field = if element.is_volume {
        "volumes"
    } else {
        "resources"
    };
    let answer = post(
        http,
        address,
        kind,
        &element.agent,
        field,
        &element.resource,
    )
    .await;
    world.history.complete(NAME, call, &answer.end, None);
    answer.end.outcome
}

async fn post(
    http: &Http,
    address: &str,
    kind: &str,
    agent: &str,
    field: &str,
    resource: &Value,
) -> Answer {
    let mut call = json!({"type": kind});
    let mut body = json!({"agent_id": {"value": agent}});
    body[field] = json!([resource]);
    call[kind.to_lowercase()] = body;
    http.call(address, PATH, None, &call).await
}

/// Reserves the disk space that volumes need. It runs once, before any checked operation.
async fn reserve_disk(world: &World, http: &Http, agent: &str, stop: &AtomicBool) {
    let disk = reserved(json!({
        "name": "disk", "type": "SCALAR", "scalar": {"value": DISK_MB},
    }));
    while !stop.load(Ordering::Relaxed) {
        for address in world.fronts() {
            let kind = "RESERVE_RESOURCES";
            let answer = post(http, &address, kind, agent, "resources", &disk).await;
            if answer.end.outcome == Outcome::Ok {
                return;
            }
        }
        tokio::time::sleep(PERIOD).await;
    }
}

async fn get_agents(world: &World, http: &Http) -> Vec<Value> {
    for address in world.fronts() {
        let answer = http
            .call(&address, PATH, None, &json!({"type": "GET_AGENTS"}))
            .await;
        if answer.end.outcome == Outcome::Ok
            && let Some(body) = answer.body
        {
            let agents = body["get_agents"]["agents"].as_array();
            return agents.cloned().unwrap_or_default();
        }
    }
    Vec::new()
}

async fn agents(world: &World, http: &Http) -> Vec<String> {
    let agents = get_agents(world, http).await;
    // Skip the shared agents and the spare agent of a fault, which have only reserved resources.
    let infos = agents.iter().map(|agent| &agent["agent_info"]);
    let infos = infos.filter(|info| info["resources"][0]["reservations"].is_null());
    let ids = infos.map(|info| &info["id"]["value"]);
    ids.filter_map(|id| id.as_str().map(str::to_owned))
        .collect()
}

/// Records the agents' final elements, as reported by the leader.
pub async fn note_elements(world: &World) {
    let http = Http::default();
    let agents = get_agents(world, &http).await;
    let inactive = agents.iter().filter(|a| a["active"] != true).count();
    let expected = world.settings.agents + world.settings.shared_agents();
    let ok = inactive == 0 && agents.len() == expected;
    let detail = format!("{} agents, {inactive} of them inactive", agents.len());
    world.history.fact("agents", Fact::Settled { ok, detail });
    let mut elements = Vec::new();
    for agent in &agents {
        let id = agent["agent_info"]["id"]["value"]
            .as_str()
            .unwrap_or_default();
        for resource in agent["total_resources"].as_array().into_iter().flatten() {
            elements_of(id, resource, &mut elements);
        }
    }
    for family in ["ports", "volumes"] {
        let of_family = elements.iter().filter(|e| e.starts_with(family));
        let elements = of_family.cloned().collect();
        let family = family.to_owned();
        world
            .history
            .fact(NAME, Fact::Elements { family, elements });
    }
}

fn elements_of(agent: &str, resource: &Value, elements: &mut Vec<String>) {
    if resource["reservations"][0]["role"] != ROLE {
        return;
    }
    if let Some(id) = resource["disk"]["persistence"]["id"].as_str() {
        elements.push(format!("volumes/{agent}/{id}"));
    }
    if resource["name"] == "ports" {
        for range in resource["ranges"]["range"].as_array().into_iter().flatten() {
            let (begin, end) = (range["begin"].as_u64(), range["end"].as_u64());
            for port in begin.unwrap_or(1)..=end.unwrap_or(0) {
                elements.push(format!("ports/{agent}/{port}"));
            }
        }
    }
}
