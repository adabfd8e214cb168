//! Joins the routes of services with their instances, for `GET /services?format=traefik`.

use caprock_auth::acl::Owner;
use caprock_discovery::Catalog;
use caprock_discovery::view::Instance;
use caprock_jobs::routes::Published;
use caprock_jobs::routes::traefik::{Backend, Configuration};
use caprock_model::job_task::JobTask;
use caprock_model::team;
use serde_json::Value;

struct Healthy<'a>(&'a Instance);

impl Backend for Healthy<'_> {
    fn task_id(&self) -> &str {
        &self.0.task_id
    }

    fn version(&self) -> Option<u32> {
        JobTask::decode_map(&self.0.labels).version
    }

    fn endpoint(&self, port: Option<&str>) -> Option<String> {
        self.0.port(port).and_then(|_| self.0.endpoint(port))
    }
}

/// Returns Traefik's configuration for one service, or for all if `name` is empty. It contains only
/// the services and instances of the owners that `is_listed` accepts.
pub fn traefik(
    catalog: &Catalog,
    name: &str,
    is_listed: impl Fn(Owner<'_>) -> bool,
) -> serde_json::Result<Value> {
    let mut configuration = Configuration::default();
    for (id, service) in Published::read_all(catalog.registry())? {
        let team = service.team.as_deref();
        let may_see = |user: &str| is_listed(Owner { team, user });
        if may_see(&service.user) && (name.is_empty() || name == service.name) {
            let former = service.former_team.as_deref().map(team::stored);
            let teams = [team].into_iter().chain(former);
            let entries = teams.flat_map(|team| catalog.service(&service.name, team));
            let entries = entries.filter(|it| it.is_healthy() && may_see(&it.user));
            let backends: Vec<_> = entries.map(|it| Healthy(&it.instance)).collect();
            configuration.add(id, &service, &backends);
        }
    }
    Ok(configuration.into_json())
}
