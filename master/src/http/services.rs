//! `GET /services` and `GET /services/NAME`, also with `@TEAM` before or after the name.

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_auth::acl::{Common, Owner};
use caprock_discovery::view::{Service, Services, TargetGroup};
use caprock_discovery::{Catalog, Entry};
use caprock_http::{Reply, query, reply};
use caprock_model::team;
use http::request::Parts;
use http::{HeaderMap, StatusCode};
use percent_encoding::percent_decode_str;
use serde::Serialize;

use super::answer::mark_state;
use crate::access::Acls;
use crate::discovery::Discovery;
use crate::published::Published;
use crate::secrets::identity::TaskCaller;

const NOT_READY: &str = "This master has not caught up with the cluster yet: ask another master\n";
const CUT_OFF: &str = "This master is cut off and has outdated routes: ask another master\n";
const PARAMETERS: [&str; 4] = ["all", "format", "port", "team"];

/// Answers from this member's own state.
pub async fn handle(
    discovery: &Discovery,
    published: &Published,
    acls: &Arc<Acls>,
    principal: Option<String>,
    parts: &Parts,
) -> Reply {
    let Some(catalog) = discovery.catalog().await else {
        return reply::text(StatusCode::SERVICE_UNAVAILABLE, NOT_READY);
    };
    let path = percent_decode_str(parts.uri.path()).decode_utf8_lossy();
    let name = path.split_once("services").map_or("", |(_, name)| name);
    let selection = match acls.selected_team(principal.as_deref(), parts) {
        Ok(selection) => selection,
        Err(refusal) => return *refusal,
    };
    let task = parts.extensions.get::<TaskCaller>();
    let team = match task {
        Some(task) if !selection.is_explicit() => task.team(),
        _ => selection.team(),
    };
    let request = Request {
        target: Target::parse(name, team, selection.is_explicit()),
        task: task.cloned(),
        parameters: query::parse(parts.uri.query().unwrap_or_default()),
        headers: parts.headers.clone(),
        acls: Arc::clone(acls),
        principal,
    };
    // Traefik cannot check the age of a response, but after an error it keeps its routes.
    if request.is_for_traefik() && discovery.is_superseded() {
        return reply::text(StatusCode::SERVICE_UNAVAILABLE, CUT_OFF);
    }
    let applied = catalog.registry().applied();
    match tokio::task::spawn_blocking(move || request.answer(&catalog)).await {
        Ok(mut answer) => {
            mark_state(&mut answer, applied, published.age_ms());
            answer
        }
        Err(error) => reply::unfinished(&error),
    }
}

/// The services that a request asks for.
#[derive(Debug, PartialEq, Eq)]
struct Target {
    /// The service's name in its team, or an empty string for all services.
    name: String,
    team: Option<String>,
    /// Whether the request is for a list, and names no team.
    is_for_all_teams: bool,
}

impl Target {
    /// Parses what follows `/services`: `NAME`, `NAME@TEAM`, `@TEAM`, `@TEAM/NAME` or nothing. The
    /// last team in the path counts, so that a task can append `db@default` to its URL.
    fn parse(path: &str, selected: Option<&str>, is_explicit: bool) -> Self {
        let path = path.trim_matches('/');
        let (team, name) = match path.strip_prefix('@') {
            Some(rest) => {
                let (team, name) = rest.split_once('/').unwrap_or((rest, ""));
                (team::stored(team), name)
            }
            None => (selected, path),
        };
        let qualified = team::resolve(name, team);
        let (name, team) = team::split(&qualified);
        Self {
            name: name.to_owned(),
            team: team.map(str::to_owned),
            is_for_all_teams: path.is_empty() && !is_explicit,
        }
    }

    fn includes(&self, team: Option<&str>) -> bool {
        self.is_for_all_teams || self.team.as_deref() == team
    }

    fn qualified_name(&self) -> String {
        team::qualify(&self.name, self.team.as_deref())
    }
}

struct Request {
    target: Target,
    parameters: BTreeMap<String, String>,
    headers: HeaderMap,
    acls: Arc<Acls>,
    principal: Option<String>,
    /// If a task sent the request, its token decides what it sees, and not the ACLs.
    task: Option<TaskCaller>,
}

impl Request {
    fn is_for_traefik(&self) -> bool {
        self.parameters
            .get("format")
            .is_some_and(|it| it == "traefik")
    }

    fn answer(&self, catalog: &Catalog) -> Reply {
        let mut names = self.parameters.keys();
        if let Some(unknown) = names.find(|name| !PARAMETERS.contains(&name.as_str())) {
            let known = PARAMETERS.join(", ");
            return reply::bad_request(format!("Unknown parameter '{unknown}': use {known}\n"));
        }
        let name = self.target.name.as_str();
        if self.is_for_traefik() {
            return self.traefik(catalog);
        }
        let mut entries: Vec<&Entry> = match name {
            "" => catalog.entries().collect(),
            _ => catalog.service(name, self.target.team.as_deref()).collect(),
        };
        let acls = self.acls.common();
        entries.retain(|it| self.target.includes(it.team.as_deref()) && self.may_see(&acls, it));
        let all = self.parameters.get("all").is_some_and(|it| it != "false");
        let selected = entries.iter().copied().filter(|it| all || it.is_healthy());
        let port = self.parameters.get("port").map(String::as_str);
        match (self.parameters.get("format").map(String::as_str), name) {
            // Respond with an empty list, because after an error Prometheus would keep the targets
            // of a service that is gone.
            (Some("prometheus"), _) => {
                let groups = selected.filter_map(|entry| TargetGroup::of(entry, port));
                self.json(&groups.collect::<Vec<_>>())
            }
            (None | Some("json"), "") => self.json(&Services::of(entries.iter().copied())),
            (Some("text"), "") => {
                reply::bad_request("format=text needs a service, as in /services/web\n")
            }
            (None | Some("json" | "text"), _) if entries.is_empty() => not_found(format!(
                "No service named '{}' has tasks: see 'caprock service list'\n",
                self.target.qualified_name()
            )),
            (None | Some("json"), _) => {
                let instances = selected.map(|entry| &entry.instance);
                let instances = instances.filter(|it| port.is_none() || it.port(port).is_some());
                self.json(&Service {
                    name: name.to_owned(),
                    team: self.target.team.clone(),
                    instances: instances.cloned().collect(),
                })
            }
            (Some("text"), _) => {
                let endpoints = selected.filter_map(|entry| entry.instance.endpoint(port));
                self.text(endpoints.map(|endpoint| endpoint + "\n").collect(), port)
            }
            (Some(other), _) => reply::bad_request(format!(
                "Unknown format '{other}': use json, text or prometheus, or traefik for routes\n"
            )),
        }
    }

    fn traefik(&self, catalog: &Catalog) -> Reply {
        let acls = self.acls.common();
        let is_listed =
            |owner: Owner<'_>| self.target.includes(owner.team) && self.sees_tasks(&acls, owner);
        match crate::jobs::routes::traefik(catalog, &self.target.name, is_listed) {
            Ok(configuration) => self.json(&configuration),
            // After an error, Traefik keeps the routes that it has.
            Err(error) => reply::text(
                StatusCode::INTERNAL_SERVER_ERROR,
                format!("Cannot read the stored routes: {error}\n"),
            ),
        }
    }

    fn sees_tasks(&self, acls: &Common, owner: Owner<'_>) -> bool {
        match &self.task {
            Some(task) => task.sees(acls, owner),
            None => acls.may_view_task(self.principal.as_deref(), owner),
        }
    }

    fn may_see(&self, acls: &Common, entry: &Entry) -> bool {
        let (team, principal) = (entry.team.as_deref(), self.principal.as_deref());
        let may_see_framework = |user| match &self.task {
            Some(task) => task.sees(acls, Owner { team, user }),
            None => acls.may_view_framework(principal, Owner { team, user }),
        };
        let user = &entry.user;
        self.sees_tasks(acls, Owner { team, user })
            && entry
                .framework_user
                .as_deref()
                .is_none_or(may_see_framework)
    }

    /// Responds with these lines. An empty list is an error, so that a script does not continue
    /// without an address.
    fn text(&self, lines: String, port: Option<&str>) -> Reply {
        if !lines.is_empty() {
            return reply::text(StatusCode::OK, lines);
        }
        let name = self.target.qualified_name();
        let with_port = port.map(|port| format!(" with a port named '{port}'"));
        let with_port = with_port.unwrap_or_default();
        not_found(format!(
            "Service '{name}' has no healthy instance{with_port}: \
             see 'caprock service show {name}'\n"
        ))
    }

    fn json(&self, value: &impl Serialize) -> Reply {
        let text = serde_json::to_string(value).expect("all keys are strings");
        reply::json(&self.headers, None, text)
    }
}

fn not_found(text: String) -> Reply {
    reply::text(StatusCode::NOT_FOUND, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn team_in_the_path_overrides_the_selection() {
        for (path, qualified, includes_others) in [
            ("", "@blog", true),
            ("/db", "db@blog", false),
            ("/db@shop", "db@shop", false),
            ("/@shop", "@shop", false),
            ("/@shop/db/", "db@shop", false),
            ("/@default/db", "db", false),
            ("/@shop/db@default", "db", false),
        ] {
            let target = Target::parse(path, Some("blog"), false);
            assert_eq!(target.qualified_name(), qualified);
            assert_eq!(target.includes(Some("other")), includes_others, "{path}");
        }
        assert!(!Target::parse("", None, true).includes(Some("other")));
    }
}
