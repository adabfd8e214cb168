//! `GET /services` and `GET /services/NAME`, also with `@TEAM` before or after the name.

use std::sync::Arc;

use caprock_auth::acl::{Action, Owner};
use caprock_discovery::view::{Service, Services, Summary, TargetGroup};
use caprock_discovery::{Catalog, Entry};
use caprock_http::problem::{self, ErrorCode};
use caprock_http::{Reply, accept, reply};
use caprock_job_runner::job::services::{last_failure, unfinished};
use caprock_jobs::Either;
use caprock_master_access::Caller;
use caprock_master_driver::answer::mark_state;
use caprock_master_driver::discovery::Discovery;
use caprock_master_keys::secrets::identity::TaskCaller;
use caprock_master_state::published::{Published, Standing};
use caprock_model::team;
use http::{HeaderMap, StatusCode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::api::{self, Answer, FromRef, Head, Input, Operation, Output, Path, Query};
use crate::jobs::routes::ProxyRoutes;

const NOT_READY: &str = "This master has not caught up with the cluster yet: ask another master\n";
const CUT_OFF: &str = "This master is cut off or behind, so its instances may be outdated: ask \
                       another master, or add ?local for its last known state\n";

/// The forms of a response for Prometheus and for Traefik.
type ForProxies = Either<Vec<TargetGroup>, Map<String, Value>>;

#[derive(Deserialize, JsonSchema)]
pub(super) struct ServiceName {
    /// The name of the service.
    name: String,
}

/// The query for one service, or for all.
#[derive(Deserialize, JsonSchema)]
pub(super) struct Options<const IS_ONE: bool> {
    /// Includes instances that are not healthy.
    #[serde(default)]
    all: bool,
    /// The form of the response. The default is `json`.
    #[schemars(extend("enum" = formats(IS_ONE)))]
    format: Option<String>,
    /// The name of the port to use instead of the first one.
    port: Option<String>,
    /// Fails with 503 unless this master's state is current, even if no master's is.
    #[serde(default)]
    current: bool,
    /// Answers from this master's last known state, even if another master has a newer one.
    #[serde(default)]
    local: bool,
}

impl<const IS_ONE: bool> Options<IS_ONE> {
    fn accepts(&self, standing: Standing) -> bool {
        match self.current {
            true => standing == Standing::Current,
            false => self.local || !standing.defers_to_others(),
        }
    }
}

fn formats(is_one: bool) -> Vec<&'static str> {
    let all = ["json", "text", "prometheus", "traefik"].into_iter();
    all.filter(|it| is_one || *it != "text").collect()
}

/// The response about one service, or about all.
pub(super) struct Shown<const IS_ONE: bool>(Reply);

impl<const IS_ONE: bool> Output for Shown<IS_ONE> {
    fn into_reply(self, _: &HeaderMap) -> Reply {
        self.0
    }

    fn describe(operation: Operation<'_>) -> Operation<'_> {
        match IS_ONE {
            true => operation
                .returns::<Either<Service, ForProxies>>()
                .returns_text(),
            false => operation.returns::<Either<Services, ForProxies>>(),
        }
    }
}

pub(super) async fn list(
    reader: Reader,
    options: Answer<Query<Options<false>>>,
) -> Answer<Shown<false>> {
    reader.answer("", options).await
}

pub(super) async fn show(
    reader: Reader,
    Path(ServiceName { name }): Path<ServiceName>,
    options: Answer<Query<Options<true>>>,
) -> Answer<Shown<true>> {
    reader.answer(&name, options).await
}

/// A caller of the two routes.
pub(super) struct Reader {
    discovery: Arc<Discovery>,
    routes: Arc<ProxyRoutes>,
    published: Arc<Published>,
    caller: Caller,
    head: Head,
}

impl<S> Input<S> for Reader
where
    Arc<Discovery>: FromRef<S>,
    Arc<ProxyRoutes>: FromRef<S>,
    Arc<Published>: FromRef<S>,
{
    const HAS_CALLER: bool = true;

    fn extract(state: &S, request: &Arc<api::Request>) -> Answer<Self> {
        Ok(Self {
            discovery: FromRef::from_ref(state),
            routes: FromRef::from_ref(state),
            published: FromRef::from_ref(state),
            caller: Caller::extract(state, request)?,
            head: Head::extract(state, request)?,
        })
    }

    fn describe(operation: Operation<'_>) -> Operation<'_> {
        operation.in_team()
    }
}

impl Reader {
    /// Answers from this member's own state.
    async fn answer<const IS_ONE: bool>(
        self,
        name: &str,
        options: Answer<Query<Options<IS_ONE>>>,
    ) -> Answer<Shown<IS_ONE>> {
        // A member that has not caught up may not know the selected team either.
        let unavailable = |text| reply::text(StatusCode::SERVICE_UNAVAILABLE, text);
        let standing = self.discovery.standing().await;
        let age_ms = self.published.age_ms();
        let catalog = self.discovery.catalog().await;
        let catalog = catalog.ok_or_else(|| unavailable(NOT_READY))?;
        let applied = catalog.registry().applied();
        if options.as_ref().is_ok_and(|it| !it.0.accepts(standing)) {
            let mut refusal = unavailable(CUT_OFF);
            mark_state(&mut refusal, applied, age_ms);
            return Err(refusal.into());
        }
        let selection = self.caller.selection()?;
        let Query(Options {
            all, format, port, ..
        }) = options?;
        let task = self.head.extensions.get::<TaskCaller>();
        let team = match task {
            Some(task) if !selection.is_explicit() => task.team(),
            _ => selection.team(),
        };
        let request = Request {
            target: Target::parse(name, team, selection.is_explicit()),
            task: task.cloned(),
            all,
            format,
            port,
            headers: self.head.headers.clone(),
            caller: self.caller.clone(),
        };
        let built = tokio::task::spawn_blocking(move || request.answer(&catalog, &self.routes));
        let mut answer = built.await.map_err(|error| reply::unfinished(&error))?;
        mark_state(&mut answer, applied, age_ms);
        Ok(Shown(answer))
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
    all: bool,
    format: Option<String>,
    port: Option<String>,
    headers: HeaderMap,
    caller: Caller,
    /// If a task sent the request, its token decides what it sees, and not the ACLs.
    task: Option<TaskCaller>,
}

impl Request {
    fn is_for_traefik(&self) -> bool {
        self.format.as_deref() == Some("traefik")
    }

    fn answer(&self, catalog: &Catalog, routes: &ProxyRoutes) -> Reply {
        let name = self.target.name.as_str();
        if self.is_for_traefik() {
            return self.traefik(catalog, routes);
        }
        let mut entries: Vec<&Entry> = match name {
            "" => catalog.entries().collect(),
            _ => catalog.service(name, self.target.team.as_deref()).collect(),
        };
        entries.retain(|it| self.target.includes(it.team.as_deref()) && self.may_see(it));
        let selected = entries
            .iter()
            .copied()
            .filter(|it| self.all || it.is_healthy());
        let port = self.port.as_deref();
        match (self.format.as_deref(), name) {
            // Respond with an empty list, because after an error Prometheus would keep the targets
            // of a service that is gone.
            (Some("prometheus"), _) => {
                let groups = selected.filter_map(|entry| TargetGroup::of(entry, port));
                self.json(&groups.collect::<Vec<_>>())
            }
            (None | Some("json"), "") => self.json(&self.list(catalog, &entries)),
            (Some("text"), "") => {
                reply::bad_request("format=text needs a service, as in /services/web\n")
            }
            (None | Some("json" | "text"), _) if entries.is_empty() => {
                let name = self.target.qualified_name();
                let text =
                    format!("No service named '{name}' has tasks: see 'caprock service list'\n");
                problem::mark(ErrorCode::ServiceNotFound, not_found(text))
            }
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

    /// Counts the instances of each service, also of a job that has none at the moment.
    fn list(&self, catalog: &Catalog, entries: &[&Entry]) -> Services {
        let (mut services, registry) = (Services::of(entries.iter().copied()), catalog.registry());
        for job in unfinished(registry) {
            let spec = &job.spec;
            if self.target.includes(spec.team())
                && self.sees_tasks(spec.owner())
                && let Some(empty) = Summary::of_job(&spec.name, spec.team(), &spec.labels)
            {
                let (service, desired) = (services.entry(empty), job.used_runs().count());
                service.desired = Some(desired);
                // A task may discover services whose jobs it may not read.
                if service.healthy < desired && self.task.is_none() {
                    service.last_failure = last_failure(registry, &job);
                }
            }
        }
        services
    }

    fn traefik(&self, catalog: &Catalog, routes: &ProxyRoutes) -> Reply {
        let is_listed =
            |owner: Owner<'_>| self.target.includes(owner.team) && self.sees_tasks(owner);
        let may_zip = accept::allows_gzip(&self.headers);
        match routes.traefik(catalog, &self.target.name, may_zip, is_listed) {
            Ok(configuration) => configuration.reply(accept::JSON),
            // After an error, Traefik keeps the routes that it has.
            Err(error) => reply::text(
                StatusCode::INTERNAL_SERVER_ERROR,
                format!("Cannot read the stored routes: {error}\n"),
            ),
        }
    }

    fn sees_tasks(&self, owner: Owner<'_>) -> bool {
        match &self.task {
            Some(task) => task.sees(self.caller.rules(), owner),
            None => self.caller.sees_instances(owner),
        }
    }

    fn may_see(&self, entry: &Entry) -> bool {
        let team = entry.team.as_deref();
        let may_see_framework = |user| match &self.task {
            Some(task) => task.sees(self.caller.rules(), Owner { team, user }),
            None => self
                .caller
                .allows_on(Action::ViewFrameworks, Owner { team, user }),
        };
        let user = &entry.user;
        self.sees_tasks(Owner { team, user })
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
