//! Formats routes as the dynamic configuration that Traefik's HTTP provider polls.
//!
//! Host names and paths are inserted into rules as they are. That is safe because `check` allows no
//! character in them that has a meaning in a rule.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::{Match, Published, Route};
use crate::job::JobId;
use crate::task;

/// The middleware that tries another instance if a connection fails.
const RETRY: &str = "caprock-retry";
/// Any route with a host precedes those without. It exceeds the length of every path.
const HOST_PRIORITY: usize = 1000;

/// A healthy instance of a service.
pub trait Backend {
    fn task_id(&self) -> &str;

    /// Returns the value of one of the task's labels.
    fn label(&self, key: &str) -> Option<&str>;

    /// Returns `address:port` for the port with this name, or for the first one.
    fn endpoint(&self, port: Option<&str>) -> Option<String>;
}

/// The configuration for any number of services.
#[derive(Debug)]
pub struct Configuration(Value);

impl Default for Configuration {
    /// The middleware is present even without routes, so that Traefik cannot mistake the removal
    /// of the last route for a provider without a configuration.
    fn default() -> Self {
        Self(json!({"http": {"middlewares": {RETRY: {"retry": {"attempts": 3}}}}}))
    }
}

impl Configuration {
    /// Adds a service. A route without instances stays, so that its requests fail with 503 instead
    /// of reaching another service with a shorter prefix.
    pub fn add(&mut self, id: JobId, service: &Published, backends: &[impl Backend]) {
        let mut routers: BTreeMap<Match<'_>, (&Route, BTreeSet<String>)> = BTreeMap::new();
        for route in service
            .routes
            .iter()
            .chain(service.previous.iter().flatten())
        {
            routers
                .entry(route.matched())
                .or_insert((route, BTreeSet::new()));
        }
        let is_own = |task: &str| task::place(task).is_some_and(|place| place.job == id);
        for backend in backends.iter().filter(|it| is_own(it.task_id())) {
            let version = backend.label(task::VERSION).and_then(|it| it.parse().ok());
            let previous = service
                .previous
                .as_ref()
                .filter(|_| version != Some(service.version));
            for route in previous.unwrap_or(&service.routes) {
                if let Some((_, endpoints)) = routers.get_mut(&route.matched()) {
                    endpoints.extend(backend.endpoint(route.port.as_deref()));
                }
            }
        }
        for (number, (route, endpoints)) in routers.into_values().enumerate() {
            // The ID tells the services of different teams apart. Traefik does not allow `@`.
            let name = format!("{}-{id}-{number}", service.name);
            match route.tcp {
                Some(port) => self.add_tcp(&name, port, &endpoints),
                None => self.add_http(&name, route, &endpoints),
            }
        }
    }

    fn add_tcp(&mut self, name: &str, port: u16, endpoints: &BTreeSet<String>) {
        let servers: Vec<Value> = endpoints
            .iter()
            .map(|it| json!({ "address": it }))
            .collect();
        let (tcp, entry) = (&mut self.0["tcp"], format!("tcp-{port}"));
        tcp["routers"][name] =
            json!({"entryPoints": [entry], "rule": "HostSNI(`*`)", "service": name});
        tcp["services"][name] = json!({"loadBalancer": {"servers": servers}});
    }

    fn add_http(&mut self, name: &str, route: &Route, endpoints: &BTreeSet<String>) {
        let (http, prefix) = (&mut self.0["http"], route.prefix());
        // PathPrefix alone would let /api match /apiary.
        let path = match prefix {
            "" => "PathPrefix(`/`)".to_owned(),
            _ => format!("(Path(`{prefix}`) || PathPrefix(`{prefix}/`))"),
        };
        let (rule, base) = match &route.host {
            Some(host) => (format!("Host(`{host}`) && {path}"), HOST_PRIORITY),
            None => (path, 1),
        };
        let mut middlewares = vec![RETRY];
        if route.strip_path {
            http["middlewares"][name] = json!({"stripPrefix": {"prefixes": [prefix]}});
            middlewares.insert(0, name);
        }
        http["routers"][name] = json!({
            "rule": rule,
            "priority": base + prefix.len(),
            "middlewares": middlewares,
            "service": name,
        });
        let servers = endpoints
            .iter()
            .map(|it| json!({ "url": format!("http://{it}") }));
        let servers: Vec<Value> = servers.collect();
        http["services"][name] =
            json!({"loadBalancer": {"passHostHeader": true, "servers": servers}});
    }

    /// Returns the configuration as JSON.
    pub fn into_json(self) -> Value {
        self.0
    }
}
