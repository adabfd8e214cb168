//! Rows that list or explain objects of several kinds.

use serde_json::json;

use super::{Aim, Key, Probe};
use crate::two_teams::client::{Reads, Request, To};
use crate::two_teams::objects::SERVICE;

fn path(route: &str) -> &str {
    route.rsplit(' ').next().unwrap_or_default()
}

/// Marks a list of roles or teams.
fn named(probe: Probe) -> Probe {
    Probe {
        is_about_name: true,
        ..probe
    }
}

pub(super) fn of(key: Key<'_>, aim: &Aim<'_>) -> Vec<Probe> {
    let agent = &aim.world.agent_id;
    let nested = json!({"show_nested": true, "show_standalone": true});
    let probe = match key {
        Key::Route("GET /events") => return events(aim),
        Key::Route("GET /services") => return services(aim),
        Key::Route("GET /services/{name}") => return instances(aim),
        Key::Route("GET /explain") => return explanations(aim),
        Key::Route(route @ ("GET /usage" | "GET /job-storage")) => {
            let path = route.trim_start_matches("GET ");
            let paths = [path.to_owned(), format!("{path}?team={}", aim.team.name)];
            return paths
                .map(|path| named(Probe::list(Request::get(path))))
                .into();
        }
        Key::Route(route) if route.starts_with("GET /console/") => return console(route, aim),
        Key::Route(
            route @ ("ANY /state"
            | "ANY /state-summary"
            | "ANY /slaves"
            | "ANY /frameworks"
            | "ANY /tasks"
            | "GET /allocation"
            | "GET /agents/{agent_id}/containers"
            | "GET /agents/{agent_id}/disk"
            | "GET /agents/{agent_id}/monitor/statistics"),
        ) => Probe::list(Request::get(path(route).replace("{agent_id}", agent))),
        Key::Route(route @ ("ANY /roles" | "GET /weights" | "GET /quota" | "GET /teams")) => {
            named(Probe::list(Request::get(path(route))))
        }
        Key::Route(
            route @ ("GET /metrics"
            | "ANY /metrics/snapshot"
            | "GET /status"
            | "GET /agent-problems"
            | "GET /drains"
            | "GET /job-queue"),
        ) => Probe::summary(Request::get(path(route))),
        Key::Route("POST /simulate") => Probe::summary(Request::post("/simulate", "{}")),
        Key::Call(
            kind @ ("GET_STATE" | "GET_AGENTS" | "GET_FRAMEWORKS" | "GET_EXECUTORS" | "GET_TASKS"),
        ) => Probe::list(Request::call(kind, &json!({}))),
        Key::Call(kind @ "SUBSCRIBE") => {
            Probe::list(Request::call(kind, &json!({})).reads(Reads::FirstRecord))
        }
        Key::Call(kind @ ("GET_ROLES" | "GET_WEIGHTS" | "GET_QUOTA")) => {
            named(Probe::list(Request::call(kind, &json!({}))))
        }
        Key::Call(kind @ ("GET_METRICS" | "GET_OPERATIONS")) => {
            Probe::summary(Request::call(kind, &json!({})))
        }
        Key::AgentRoute(
            route @ ("GET /state" | "GET /containers" | "GET /monitor/statistics" | "GET /disk"),
        ) => Probe::list(Request::get(path(route)).to(To::Agent)),
        Key::AgentRoute(route @ ("GET /metrics" | "GET /metrics/snapshot")) => {
            Probe::summary(Request::get(path(route)).to(To::Agent))
        }
        Key::AgentCall(
            kind @ ("GET_STATE" | "GET_FRAMEWORKS" | "GET_EXECUTORS" | "GET_TASKS"
            | "GET_CONTAINERS"),
        ) => Probe::list(Request::call(kind, &nested).to(To::Agent)),
        Key::AgentCall(kind @ ("GET_METRICS" | "GET_OPERATIONS")) => {
            Probe::summary(Request::call(kind, &json!({})).to(To::Agent))
        }
        _ => return Vec::new(),
    };
    vec![probe]
}

fn events(aim: &Aim<'_>) -> Vec<Probe> {
    let team = aim.team;
    let mut queries = vec![
        String::new(),
        format!("?search={}", team.marker),
        format!("?framework={}", team.framework.id),
    ];
    // The runs of a schedule have no event before they finish.
    let submitted = &team.jobs[..team.jobs.len() - 1];
    queries.extend(submitted.iter().map(|job| format!("?job={}", job.id)));
    let probe = |query| Probe::list(Request::get(format!("/events{query}")));
    queries.into_iter().map(probe).collect()
}

fn services(aim: &Aim<'_>) -> Vec<Probe> {
    let team = aim.team.name;
    let mut probes = Vec::new();
    for format in ["json", "prometheus", "traefik"] {
        for query in [String::new(), format!("&team={team}")] {
            let path = format!("/services?all&format={format}{query}");
            probes.push(Probe::list(Request::get(path)));
        }
    }
    probes
}

fn instances(aim: &Aim<'_>) -> Vec<Probe> {
    let mut probes = Vec::new();
    for (name, query) in aim.names(SERVICE) {
        let get = |format: &str| {
            let query = query.replace('?', "&");
            Request::get(format!("/services/{name}?format={format}{query}"))
        };
        probes.extend([Probe::show(get("json")), Probe::act(get("text"))]);
        probes.push(Probe::list(get("prometheus")));
    }
    probes
}

fn explanations(aim: &Aim<'_>) -> Vec<Probe> {
    let (team, get) = (aim.team, |it| Request::get(format!("/explain?{it}")));
    let mut probes = vec![
        Probe::summary(get(format!("agent={}", aim.world.agent_id))),
        Probe::show(get(format!("role={}", team.name))),
        Probe::show(get(format!("framework={}", team.framework.id))),
        Probe::show(get(format!("framework={}", team.framework_name()))),
    ];
    for task in &team.tasks {
        let query = format!("task={}&framework={}", task.id, task.framework);
        probes.push(Probe::show(get(query)));
    }
    // Both teams have a task with this ID.
    probes.push(Probe::summary(get("task=solo".to_owned())));
    probes
}

fn console(route: &str, aim: &Aim<'_>) -> Vec<Probe> {
    let (team, agent, page) = (aim.team, &aim.world.agent_id, path(route));
    let get = |query: &str| Request::get(format!("{page}?{query}"));
    let pages = |probe: fn(Request) -> Probe, query: &str| {
        let selected = format!("{query}&team={}", team.name);
        vec![probe(get(query)), probe(get(&selected))]
    };
    let framework = &team.framework.id;
    let mut probes = match page.trim_start_matches("/console/") {
        "overview" => pages(Probe::summary, ""),
        "roles" => pages(|request| named(Probe::list(request)), ""),
        "agents" => pages(Probe::list, "map"),
        "jobs" => pages(Probe::list, "runs"),
        "frameworks" | "tasks" | "secrets" | "volumes" => pages(Probe::list, ""),
        "effects" => pages(Probe::list, &format!("remove={agent}")),
        _ => return Vec::new(),
    };
    match page.trim_start_matches("/console/") {
        "agents" => probes.push(Probe::summary(get(&format!("id={agent}")))),
        "frameworks" => probes.push(Probe::show(get(&format!("id={framework}")))),
        "effects" => probes.push(Probe::act(get(&format!("teardown={framework}")))),
        "tasks" => probes.extend(team.tasks.iter().map(|task| {
            let query = format!("id={}&framework={}", task.id, task.framework);
            Probe::show(get(&query))
        })),
        "jobs" => probes.extend(team.jobs.iter().flat_map(|job| {
            let named = aim
                .names(&job.name)
                .map(|it| it.0 + &it.1.replace('?', "&"));
            let all = named.into_iter().chain([job.id.to_string()]);
            all.map(|id| Probe::show(get(&format!("id={id}"))))
        })),
        _ => {}
    }
    probes
}
