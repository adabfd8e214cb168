//! Joins the routes of services with their instances, for `GET /services?format=traefik`.
//!
//! A proxy on every agent polls twice a second, so a response is kept until a route or an instance
//! changes. Callers share it if they may see the same owners, which is checked at every request.

use std::collections::{BTreeMap, BTreeSet};

use caprock_auth::acl::Owner;
use caprock_discovery::view::Instance;
use caprock_discovery::{Catalog, Entry, InstancesVersion};
use caprock_http::reply::Content;
use caprock_jobs::JobId;
use caprock_jobs::record::ROUTES_PREFIX;
use caprock_jobs::routes::Published;
use caprock_jobs::routes::traefik::{Backend, Configuration};
use caprock_model::job_task::JobTask;
use caprock_model::team;
use caprock_registry::LogIndex;
use parking_lot::Mutex;

/// The limits of the kept responses. They allow for a proxy of each team.
const RESPONSES_MAX: usize = 2_048;
const BYTES_MAX: usize = 32 << 20;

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

/// The responses to proxies. It is locked while one is built, so that the others wait for that.
#[derive(Debug, Default)]
pub struct ProxyRoutes(Mutex<Option<Table>>);

impl ProxyRoutes {
    /// Returns Traefik's configuration for one service, or for all if `name` is empty. It contains
    /// only the services and instances of the owners that `is_listed` accepts.
    pub fn traefik(
        &self,
        catalog: &Catalog,
        name: &str,
        may_zip: bool,
        is_listed: impl Fn(Owner<'_>) -> bool,
    ) -> serde_json::Result<Content> {
        let mut kept = self.0.lock();
        let table = match kept.take().filter(|table| table.is_as_new_as(catalog)) {
            Some(table) => kept.insert(table),
            None => kept.insert(Table::of(catalog)?),
        };
        table.applied = table.applied.max(catalog.registry().applied());
        let visible = table.owners.iter().map(|(team, user)| {
            let team = team.as_deref();
            is_listed(Owner { team, user })
        });
        let question = (name.to_owned(), may_zip, visible.collect());
        if let Some(content) = table.responses.get(&question) {
            return Ok(content.clone());
        }
        let json = table.configuration(name, is_listed).into_json();
        let content = Content::new(serde_json::to_vec(&json)?, may_zip);
        if table.responses.len() >= RESPONSES_MAX || table.bytes >= BYTES_MAX {
            (table.responses, table.bytes) = Default::default();
        }
        table.bytes += name.len() + table.owners.len() + content.size();
        table.responses.insert(question, content.clone());
        Ok(content)
    }
}

/// The routes and the healthy instances of one state.
#[derive(Debug)]
struct Table {
    applied: LogIndex,
    instances: InstancesVersion,
    records: Vec<(String, Vec<u8>)>,
    services: Vec<(JobId, Published, Vec<Entry>)>,
    /// The team and the user of every service and instance.
    owners: BTreeSet<(Option<String>, String)>,
    /// By the name of the service, the compression, and which of the owners are visible.
    responses: BTreeMap<(String, bool, Vec<bool>), Content>,
    bytes: usize,
}

impl Table {
    fn of(catalog: &Catalog) -> serde_json::Result<Self> {
        let (registry, mut services, mut owners) = (catalog.registry(), vec![], BTreeSet::new());
        for (id, service) in Published::read_all(registry)? {
            let former = service.former_team.as_deref().map(team::stored);
            let teams = [service.team.as_deref()].into_iter().chain(former);
            let entries = teams.flat_map(|team| catalog.service(&service.name, team));
            let entries = Vec::from_iter(entries.filter(|it| it.is_healthy()).cloned());
            let users = entries.iter().map(|it| &it.user).chain([&service.user]);
            owners.extend(users.map(|user| (service.team.clone(), user.clone())));
            services.push((id, service, entries));
        }
        let records = registry.job_records_under(ROUTES_PREFIX);
        Ok(Self {
            applied: registry.applied(),
            instances: catalog.instances_version().clone(),
            records: records.map(|(key, it)| (key.into(), it.into())).collect(),
            services,
            owners,
            responses: BTreeMap::new(),
            bytes: 0,
        })
    }

    fn is_as_new_as(&self, catalog: &Catalog) -> bool {
        let records = self.records.iter().map(|(key, it)| (&key[..], &it[..]));
        self.applied >= catalog.registry().applied()
            || (self.instances == *catalog.instances_version()
                && records.eq(catalog.registry().job_records_under(ROUTES_PREFIX)))
    }

    fn configuration(&self, name: &str, is_listed: impl Fn(Owner<'_>) -> bool) -> Configuration {
        let mut configuration = Configuration::default();
        for (id, service, entries) in &self.services {
            let team = service.team.as_deref();
            let may_see = |user: &str| is_listed(Owner { team, user });
            if (name.is_empty() || name == service.name) && may_see(&service.user) {
                let entries = entries.iter().filter(|it| may_see(&it.user));
                let backends: Vec<_> = entries.map(|it| Healthy(&it.instance)).collect();
                configuration.add(*id, service, &backends);
            }
        }
        configuration
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use caprock_jobs::record::Stored;
    use caprock_model::Millis;
    use caprock_proto::caprock::registry::entry::Command;
    use caprock_proto::caprock::registry::{CreateCluster, JobRecord, WriteJobs};
    use caprock_registry::{Limits, Registry, entry};
    use http_body_util::BodyExt;

    use super::*;

    fn apply(catalog: &mut Catalog, command: Command) {
        let mut registry = Registry::clone(catalog.registry());
        registry
            .apply(registry.applied() + 1, &entry(Millis(0), command))
            .unwrap();
        *catalog = catalog.updated(Arc::new(registry));
    }

    fn write(catalog: &mut Catalog, key: &str, user: &str, host: &str) {
        let service = Published {
            name: "web".to_owned(),
            team: None,
            former_team: None,
            user: user.to_owned(),
            version: 1,
            routes: vec![serde_json::from_value(serde_json::json!({ "host": host })).unwrap()],
            previous: None,
        };
        let (key, value) = (key.to_owned(), service.encode().into());
        let records = vec![JobRecord { key, value }];
        apply(
            catalog,
            Command::WriteJobs(WriteJobs {
                records,
                ..WriteJobs::default()
            }),
        );
    }

    async fn poll(routes: &ProxyRoutes, catalog: &Catalog, user: &str) -> Bytes {
        let content = routes.traefik(catalog, "", false, |it| it.user == user);
        let body = content.unwrap().reply("application/json").into_body();
        body.collect().await.unwrap().to_bytes()
    }

    #[tokio::test]
    async fn response_is_shared_until_a_route_changes_and_only_by_equal_rights() {
        let routes = ProxyRoutes::default();
        let mut catalog = Catalog::new(Arc::new(Registry::new(Limits::default())));
        let cluster_id = "cluster".to_owned();
        apply(
            &mut catalog,
            Command::CreateCluster(CreateCluster { cluster_id }),
        );
        write(&mut catalog, "routes/1", "ann", "a.example");
        write(&mut catalog, "routes/2", "bob", "b.example");
        let hosts = |body: &[u8]| {
            ["a.example", "b.example", "c.example"]
                .map(|it| String::from_utf8_lossy(body).contains(it))
        };
        let first = poll(&routes, &catalog, "ann").await;
        assert_eq!(hosts(&first), [true, false, false]);
        assert_eq!(
            hosts(&poll(&routes, &catalog, "bob").await),
            [false, true, false]
        );
        write(&mut catalog, "unrelated", "ann", "c.example");
        assert_eq!(
            poll(&routes, &catalog, "ann").await.as_ptr(),
            first.as_ptr()
        );
        write(&mut catalog, "routes/1", "ann", "c.example");
        assert_eq!(
            hosts(&poll(&routes, &catalog, "ann").await),
            [false, false, true]
        );
    }
}
