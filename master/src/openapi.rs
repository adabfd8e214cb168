//! `GET /openapi.json`: the OpenAPI description of the routes that are not a Mesos API.
//!
//! An operation takes its summary and its access rule from the access table, and its bodies from
//! the types that its handler uses. To describe a new route, derive `JsonSchema` for those types,
//! and add the route to `jobs` or `cluster`. A test fails for a route without a description.

mod cluster;
mod components;
mod jobs;
mod operation;

use std::sync::LazyLock;

use bytes::Bytes;
use caprock_http::{Reply, accept, reply};
use caprock_process::version::CAPROCK_VERSION;
use http::request::Parts;
use serde_json::{Value, json};

use operation::Api;

const INTRODUCTION: &str = "The routes of Caprock's masters and gateways that are not a Mesos API. \
    Any master accepts any request, and forwards it to the leader if necessary. Later releases may \
    add routes, parameters, fields and values of enumerations. Times are milliseconds since 1970.";

/// It is built at the first request, so it costs a master nothing until then.
static TEXT: LazyLock<Bytes> = LazyLock::new(|| description().to_string().into());

pub(crate) fn handle(parts: &Parts) -> Reply {
    reply::ok(&parts.headers, accept::JSON, TEXT.clone())
}

/// Builds the description.
pub fn description() -> Value {
    let mut api = Api::new();
    jobs::describe(&mut api);
    cluster::describe(&mut api);
    let (paths, schemas) = api.finish();
    json!({
        "openapi": "3.1.0",
        "info": {"title": "Caprock", "version": CAPROCK_VERSION, "description": INTRODUCTION},
        "servers": [{"url": "/"}],
        "paths": paths,
        // The empty alternative is for clusters that do not authenticate.
        "security": [{"token": []}, {"password": []}, {"certificate": []}, {}],
        "components": {
            "schemas": schemas,
            "securitySchemes": {
                "token": {"type": "http", "scheme": "bearer", "bearerFormat": "JWT"},
                "password": {"type": "http", "scheme": "basic"},
                "certificate": {"type": "mutualTLS"},
            },
        },
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use caprock_master_api::route::{Endpoint as E, Route};
    use caprock_master_api::table::ROUTES;

    use super::*;

    /// Mesos documents these, including the routes of agents that a master proxies.
    #[rustfmt::skip]
    const OF_MESOS: &[E] = &[
        E::SchedulerApi, E::OperatorApi, E::Health, E::Version, E::Redirect, E::Flags,
        E::MetricsSnapshot, E::State, E::StateSummary, E::Slaves, E::Frameworks, E::Tasks, E::Roles,
        E::Weights, E::Quota, E::Teardown, E::Reserve, E::Unreserve, E::CreateVolumes,
        E::DestroyVolumes, E::MaintenanceSchedule, E::MaintenanceStatus, E::MachineDown,
        E::MachineUp, E::SystemStats, E::LoggingToggle, E::FilesBrowse, E::FilesDownload,
        E::FilesRead, E::FilesDebug, E::AgentProxy,
    ];

    /// The console ships with its master, so its routes may change in any release.
    fn is_private(route: &Route) -> bool {
        route.endpoint == E::Ui || route.path.starts_with("/console/")
    }

    #[test]
    fn every_route_is_described_unless_it_is_of_mesos_or_of_the_console() {
        let paths = &description()["paths"];
        for route in ROUTES {
            let is_exempt = OF_MESOS.contains(&route.endpoint) || is_private(route);
            let is_described = |method: &http::Method| {
                paths[route.path][method.as_str().to_lowercase()].is_object()
            };
            let is_described = !route.methods.is_empty() && route.methods.iter().all(is_described);
            let (methods, path) = (route.methods, route.path);
            assert!(
                is_described || is_exempt,
                "describe {methods:?} {path} in master/src/openapi"
            );
        }
    }

    /// Generated clients name their types and functions after these.
    #[test]
    fn names_of_schemas_and_operations_are_unique() {
        let description = description();
        for name in description["components"]["schemas"]
            .as_object()
            .unwrap()
            .keys()
        {
            let is_numbered = name.trim_end_matches("Input").ends_with(char::is_numeric);
            assert!(
                !is_numbered,
                "{name}: two types share a name; use #[schemars(rename)]"
            );
        }
        let mut seen = BTreeSet::new();
        let paths = description["paths"].as_object().unwrap().values();
        for operation in paths.flat_map(|it| it.as_object().unwrap().values()) {
            let id = operation["operationId"].as_str().unwrap();
            assert!(seen.insert(id), "two operations are named {id}");
        }
    }
}
