//! Rows for jobs, secrets and the teams themselves.

use caprock_model::tree::{Chunk, Digest, Manifest};
use http::Method;
use serde_json::{Value, json};

use super::{Aim, Key, Owner, Probe, Stage, Stranger};
use crate::two_teams::client::Request;
use crate::two_teams::objects::{Job, SCHEDULE, SERVICE, USER};

pub(super) fn of(key: Key<'_>, aim: &Aim<'_>) -> Vec<Probe> {
    let Key::Route(route) = key else {
        return Vec::new();
    };
    let (method, path) = route.split_once(' ').unwrap_or_default();
    let method: Method = method.parse().expect("a method");
    let request = |path: String, body: &str| Request::new(method.clone(), path, body);
    let team = aim.team;
    let on_jobs = |suffix: &str, body: &str, probe: &dyn Fn(Request, bool) -> Probe| {
        let mut probes = Vec::new();
        // The last job is a run of the schedule, and has its name.
        for (place, job) in team.jobs.iter().enumerate() {
            let is_run = place == team.jobs.len() - 1;
            let applies = match suffix {
                "/scale" | "/restart" | "/logs" | "/files" => job.name == SERVICE,
                "/run" | "/pause" | "/resume" | "/clean" => job.name == SCHEDULE && !is_run,
                other => other.is_empty(),
            };
            let names = aim.names(&job.name).into_iter().filter(|_| !is_run);
            for (name, query) in names.chain([(job.id.to_string(), String::new())]) {
                let path = format!("/jobs/{name}{suffix}{query}");
                probes.push(probe(request(path, body), applies));
            }
        }
        probes
    };
    let change = |request, applies| Probe::act(request).applies(applies).at(Stage::Change);
    let member = format!("/teams/{}/members/", team.name);
    match route {
        "GET /jobs" | "GET /secrets" => {
            let queries = ["all".to_owned(), format!("all&team={}", team.name)];
            let probe = |query| Probe::list(Request::get(format!("{path}?{query}")));
            queries.map(probe).into()
        }
        "POST /jobs" | "POST /job-plan" => submissions(path, aim),
        "GET /jobs/{job}" => on_jobs("", "", &|request, _| Probe::show(request)),
        "GET /jobs/{job}/logs" | "GET /jobs/{job}/files" => {
            let suffix = path.trim_start_matches("/jobs/{job}");
            let mut probes = on_jobs(suffix, "", &|it, applies| Probe::act(it).applies(applies));
            // A schedule has no task, and so no log.
            probes.retain(|it| matches!(it.owner, super::Owner::Succeeds));
            probes
        }
        "DELETE /jobs/{job}" => on_jobs("", "", &|it, _| Probe::act(it).at(Stage::Remove)),
        "POST /jobs/{job}/scale" => on_jobs("/scale", r#"{"count": 0}"#, &change),
        "POST /jobs/{job}/move" => on_jobs("/move", r#"{"team": "default"}"#, &|it, _| {
            Probe::reserved(it)
        }),
        "POST /jobs/{job}/detach" => on_jobs("/detach", r#"{"index": 0}"#, &change),
        "POST /jobs/{job}/cancel" => on_jobs("/cancel", r#"{"indexes": "7"}"#, &change),
        "POST /jobs/{job}/update" => on_jobs("/update", r#"{"priority": -1}"#, &change),
        "POST /jobs/{job}/retry"
        | "POST /jobs/{job}/clean"
        | "POST /jobs/{job}/hold"
        | "POST /jobs/{job}/release"
        | "POST /jobs/{job}/restart"
        | "POST /jobs/{job}/rollback"
        | "POST /jobs/{job}/promote"
        | "POST /jobs/{job}/run"
        | "POST /jobs/{job}/pause"
        | "POST /jobs/{job}/resume" => on_jobs(path.trim_start_matches("/jobs/{job}"), "", &change),
        "POST /trees" | "POST /trees/missing" | "PUT /chunks/{digest}" | "PUT /trees/{id}" => {
            let empty_tar = "\0".repeat(1024);
            let (digest, size) = (Digest::of(empty_tar.as_bytes()), 1024);
            let chunks = vec![Chunk { digest, size }];
            let list = json!({ "chunks": chunks }).to_string();
            let (path, body, stage) = match path {
                "/trees" => (path.to_owned(), empty_tar, Stage::Use),
                "/trees/missing" => (path.to_owned(), list, Stage::Use),
                "/chunks/{digest}" => (format!("/chunks/{digest}"), empty_tar, Stage::Use),
                _ => (
                    format!("/trees/{}", Manifest { chunks }.id()),
                    list,
                    Stage::Change,
                ),
            };
            let path = format!("{path}?team={}&user={USER}", team.name);
            vec![Probe::act(request(path, &body)).at(stage)]
        }
        "PUT /secrets/{name}" => {
            let names = ["key", "new"].into_iter().flat_map(|name| aim.names(name));
            let set = |(name, query)| request(format!("/secrets/{name}{query}"), "changed");
            names.map(|it| change(set(it), true)).collect()
        }
        "DELETE /secrets/{name}" => {
            let [(first, _), _] = aim.names(&team.secrets()[0]);
            let [_, (second, query)] = aim.names(&team.secrets()[1]);
            let paths = [format!("{first}?force"), format!("{second}{query}&force")];
            let delete = |path| Probe::act(request(format!("/secrets/{path}"), ""));
            paths.map(|path| delete(path).at(Stage::Remove)).into()
        }
        "POST /teams" => {
            let body = json!({"name": "third", "roles": [format!("{}/third", team.name)]});
            vec![Probe::reserved(Request::post(path, body))]
        }
        "PUT /teams/{team}" | "DELETE /teams/{team}" => {
            let path = format!("/teams/{}", team.name);
            vec![Probe::reserved(request(path, r#"{"users": ["root"]}"#))]
        }
        "GET /openings" | "GET /openings/callers" => {
            vec![Probe::reserved(request(path.to_owned(), ""))]
        }
        "POST /openings" | "POST /openings/close" => {
            let body = json!({"source": "192.0.2.1", "purposes": ["mesos-agents"]});
            vec![Probe::reserved(Request::post(path, body))]
        }
        "GET /settings" => vec![Probe::reserved(request(path.to_owned(), ""))],
        "POST /settings" => {
            let body = json!({"settings": {"root-submissions": "true"}});
            vec![Probe::reserved(Request::post(path, body))]
        }
        "GET /revoked-users" => vec![Probe::reserved(request(path.to_owned(), ""))],
        "PUT /revoked-users/{principal}" | "DELETE /revoked-users/{principal}" => {
            let path = "/revoked-users/oidc:ann@example.com".to_owned();
            vec![Probe::reserved(request(path, ""))]
        }
        "PUT /teams/{team}/members/{principal}" => {
            let put = |it| request(format!("{member}{it}"), r#"{"permissions": "admin"}"#);
            let principals = [aim.principal.to_owned(), team.viewer()];
            principals.map(|it| change(put(it), true)).into()
        }
        "DELETE /teams/{team}/members/{principal}" => {
            let remove = request(member + &team.viewer(), "");
            vec![Probe::act(remove).at(Stage::Remove)]
        }
        _ => Vec::new(),
    }
}

/// Returns a job of the same name and kind that never starts.
fn replacement(job: &Job) -> Value {
    let mut spec = json!({"name": job.name, "user": USER, "command": "true", "cpus": 50});
    match job.name.as_str() {
        SERVICE => spec["service"] = json!({}),
        SCHEDULE => {
            spec["schedule"] = job.spec["schedule"].clone();
            spec["overlap"] = true.into();
        }
        _ => {}
    }
    spec
}

fn submissions(path: &str, aim: &Aim<'_>) -> Vec<Probe> {
    let team = aim.team;
    let mut probes = Vec::new();
    // These jobs are in the caller's own team, and refer to an object of the other.
    let mut refer = |fields: Value, stranger, owner| {
        let name = format!("referrer-{}", probes.len());
        let mut spec = json!({"name": name, "user": USER, "command": "true", "cpus": 50});
        for (name, value) in fields.as_object().into_iter().flatten() {
            spec[name] = value.clone();
        }
        probes.push(Probe::new(Request::post(path, spec), stranger, owner).at(Stage::Use));
    };
    for role in [team.name.to_owned(), format!("{}/below", team.name)] {
        refer(json!({ "role": role }), Stranger::Refused, Owner::Succeeds);
    }
    let secret = format!("key@{}", team.name);
    let sidecar = json!({"name": "helper", "command": "true", "secrets": {"KEY": secret}});
    for fields in [
        json!({"secrets": {"KEY": secret}}),
        json!({"files": {"key": {"secret": secret}}}),
        json!({"sidecars": [sidecar]}),
        json!({"after": [format!("plain@{}", team.name)]}),
        json!({"name": format!("{SERVICE}@{}", team.name), "service": {}}),
        json!({"ports": 1, "service": {"routes": [team.host()]}}),
    ] {
        refer(fields, Stranger::Rejected, Owner::Reaches);
    }
    for fields in [
        json!({"secrets": {"KEY": team.secrets()[1]}}),
        json!({"after": [team.jobs[0].id.to_string()]}),
    ] {
        refer(fields, Stranger::Rejected, Owner::Succeeds);
    }
    for job in &team.jobs {
        let mut spec = replacement(job);
        let selected = Request::post(format!("{path}?team={}", team.name), &spec);
        spec["team"] = team.name.into();
        let requests = [selected, Request::post(path, spec)];
        probes.extend(requests.map(|request| Probe::act(request).at(Stage::Change)));
    }
    probes
}
