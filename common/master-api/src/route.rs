//! Finds the row of the access table for a request path (Mesos: src/master/master.cpp, the routes
//! of `Master::initialize`).

use caprock_auth::policy;
use caprock_http::path::{self, BadPath};
use caprock_http::{Reply, reply};
use http::StatusCode;

use crate::table::ROUTES;

/// The libprocess actor name of the master, which may precede each path.
const ACTOR: &str = "master";

/// The handlers of the routes in [`ROUTES`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Endpoint {
    SchedulerApi,
    OperatorApi,
    Health,
    Version,
    Redirect,
    Flags,
    MetricsSnapshot,
    State,
    StateSummary,
    Slaves,
    Frameworks,
    Tasks,
    Roles,
    Weights,
    Quota,
    Teardown,
    Reserve,
    Unreserve,
    CreateVolumes,
    DestroyVolumes,
    MaintenanceSchedule,
    MaintenanceStatus,
    MachineDown,
    MachineUp,
    SystemStats,
    LoggingToggle,
    FilesBrowse,
    FilesDownload,
    FilesRead,
    FilesDebug,
    Ui,
    AgentProxy,
}

/// A row of the access table.
pub type Route = policy::Route<Endpoint>;

/// Why a path matches no endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoRoute {
    /// The path does not start with a slash.
    Relative,
    /// There is no such endpoint, although the path may be that of one of Caprock's own routes.
    Unknown,
}

impl From<NoRoute> for Box<Reply> {
    fn from(no_route: NoRoute) -> Self {
        Box::new(match no_route {
            NoRoute::Relative => reply::bad_request("Request URL path must start with '/'"),
            NoRoute::Unknown => reply::status_line(StatusCode::NOT_FOUND),
        })
    }
}

/// Converts the request path to the form that the access table uses.
pub fn normalize(request_path: &str) -> Result<String, NoRoute> {
    path::normalize(request_path, ACTOR).map_err(|bad| match bad {
        BadPath::Relative => NoRoute::Relative,
        BadPath::Upwards => NoRoute::Unknown,
    })
}

/// Finds the first row of the longest declared path that the request path starts with.
pub fn find(request_path: &str) -> Result<&'static Route, NoRoute> {
    let normal = normalize(request_path)?;
    let found = policy::find(ROUTES, &normal);
    // Mesos rejects paths below /redirect (Mesos: src/master/http.cpp `redirect`).
    let refused = |route: &&Route| route.endpoint == Endpoint::Redirect && normal != route.path;
    found
        .filter(|route| !refused(route))
        .ok_or(NoRoute::Unknown)
}

/// Returns the path for a redirect, which starts with the actor's name as in libprocess.
pub fn delegated_path(path_and_query: &str) -> String {
    let path = path_and_query.split('?').next().unwrap_or_default();
    if path::names_actor(path, ACTOR) {
        path_and_query.to_owned()
    } else {
        format!("/{ACTOR}{path_and_query}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoint(path: &str) -> Result<Endpoint, NoRoute> {
        find(path).map(|route| route.endpoint)
    }

    #[test]
    fn actor_prefix_and_trailing_segments_are_ignored() {
        for path in [
            "/api/v1/scheduler",
            "/master/api/v1/scheduler",
            "/api/v1/scheduler/",
            "/api/v1/scheduler/x",
            "//api/v1/scheduler",
            "/master//api/v1/scheduler",
        ] {
            assert_eq!(endpoint(path), Ok(Endpoint::SchedulerApi), "{path}");
        }
        assert_eq!(endpoint("/api/v1/operator"), Ok(Endpoint::OperatorApi));
        assert_eq!(endpoint("/master/state/anything"), Ok(Endpoint::State));
        assert_eq!(endpoint("//state"), Ok(Endpoint::State));
        assert_eq!(endpoint("/quota/role"), Ok(Endpoint::Quota));
        assert_eq!(endpoint("/metrics/snapshot"), Ok(Endpoint::MetricsSnapshot));
        assert_eq!(endpoint("/master/redirect"), Ok(Endpoint::Redirect));
    }

    #[test]
    fn undeclared_paths_match_no_route() {
        for path in ["/", "//", "/master", "/master/"] {
            assert_eq!(endpoint(path), Ok(Endpoint::Ui), "{path}");
        }
        for path in [
            "/no/such/endpoint",
            "/state.json",
            "/state/../flags",
            "/master/master/state",
            "/redirect/x",
            "/api",
        ] {
            assert_eq!(endpoint(path), Err(NoRoute::Unknown), "{path}");
        }
        assert_eq!(endpoint("*"), Err(NoRoute::Relative));
    }

    #[test]
    fn a_redirect_names_the_actor() {
        assert_eq!(delegated_path("/api/v1"), "/master/api/v1");
        assert_eq!(delegated_path("/master/state"), "/master/state");
        assert_eq!(delegated_path("//master//state?x"), "//master//state?x");
        assert_eq!(delegated_path("/master?x"), "/master?x");
        assert_eq!(delegated_path("/masterful"), "/master/masterful");
    }
}
