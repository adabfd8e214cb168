//! Caprock's own routes. Each is declared once, here: dispatch, the OpenAPI description and the API
//! reference are derived from these declarations and from the [types](crate::api) of the handlers.
//! The routes of Mesos are in `caprock-master-api`.
//!
//! To add a route, declare it in `jobs`, `teams`, `cluster` or `console`, and regenerate the
//! references with `CAPROCK_WRITE_DOCS=1 script/test reference`. The end-to-end tests
//! `access_table` and `two_teams` send every row of `api.md` to real processes, and name a route
//! that has no sample request.

mod cluster;
mod console;
mod jobs;
pub mod openapi;
mod router;
mod serve;
mod teams;
mod uploads;

use std::sync::{Arc, LazyLock};

use caprock_http::tally::Tally;
use caprock_master_access::admission::Admission;
use caprock_master_driver::DriverHandle;
use caprock_master_driver::discovery::Discovery;
use caprock_master_driver::jobs::JobsHandle;
use caprock_master_keys::secrets::SecretStore;
use caprock_master_monitoring::metrics::MetricSources;
use caprock_master_state::published::Published;
use caprock_master_store::Store;

use crate::api::{self, FromRef};
use crate::cluster::migration::Migration;
use crate::console::Console;
use crate::events::Timeline;
use crate::jobs::JobContext;
use crate::jobs::routes::ProxyRoutes;
use crate::teams::TeamChanges;

pub use router::{Found, find};
pub use serve::{Accepted, serve};

pub type Route = api::Route<OwnRoutes>;

static ALL: LazyLock<Vec<Route>> = LazyLock::new(|| {
    let groups = [
        jobs::routes(),
        uploads::routes(),
        teams::routes(),
        cluster::routes(),
        console::routes(),
    ];
    groups.into_iter().flatten().collect()
});

/// Renders the sections of `docs/reference/api.md` that describe masters and gateways.
pub fn api_reference() -> String {
    caprock_master_api::api_reference(ALL.iter().map(|route| route.declaration.row))
}

macro_rules! parts {
    ($($field:ident: $part:ty),+) => {
        /// The parts that handlers take as `State`.
        #[derive(Debug)]
        pub struct OwnRoutes {
            $(pub $field: $part,)+
            /// The idempotency keys of the requests in progress.
            pub open_keys: Tally<String>,
        }

        $(impl FromRef<OwnRoutes> for $part {
            fn from_ref(parts: &OwnRoutes) -> Self {
                parts.$field.clone()
            }
        })+
    };
}

parts! {
    admission: Arc<Admission>,
    console: Arc<Console>,
    discovery: Arc<Discovery>,
    driver: DriverHandle,
    job_context: Arc<JobContext>,
    jobs: JobsHandle,
    metrics: Arc<MetricSources>,
    migration: Arc<Migration>,
    proxy_routes: Arc<ProxyRoutes>,
    published: Arc<Published>,
    secrets: Arc<SecretStore>,
    team_changes: Arc<TeamChanges>,
    timeline: Arc<Timeline>,
    trees: Arc<Store>
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use caprock_master_api::route;
    use caprock_master_keys::bearer::TokenAccess;

    use super::*;
    use crate::api::Declaration;

    /// Fails with the names of the routes that break a rule.
    fn assert_all(rule: &str, holds: impl Fn(&Declaration) -> bool) {
        let declarations = ALL.iter().map(|route| &route.declaration);
        let broken = declarations.filter(|it| !holds(it));
        let names = Vec::from_iter(broken.map(|it| (it.row.methods, it.row.path)));
        assert!(names.is_empty(), "{rule}: {names:?}");
    }

    /// The console ships with its master, so its routes may change in any release.
    #[test]
    fn every_route_is_described_unless_it_is_of_the_console() {
        assert_all("name the operation", |route| {
            route.id.is_some() != route.row.path.starts_with("/console/")
        });
    }

    #[test]
    fn only_reads_accept_the_tokens_of_unknown_callers() {
        assert_all("a change needs a known caller", |route| {
            route.tokens == TokenAccess::Known
                || route.row.methods.iter().all(http::Method::is_safe)
        });
    }

    #[test]
    fn no_route_is_hidden_by_another() {
        let is_of_mesos = |path| route::find(path).is_ok();
        assert_all("Mesos has this path", |it| !is_of_mesos(it.row.path));
        let mut seen = BTreeSet::new();
        for row in ALL.iter().map(|route| &route.declaration.row) {
            for method in row.methods {
                let route = format!("{method} {}", row.path);
                assert!(seen.insert(route.clone()), "{route} is declared twice");
            }
        }
    }
}
