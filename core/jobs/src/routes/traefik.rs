//! Formats routes as the dynamic configuration that Traefik's HTTP provider polls.
//!
//! Host names and paths are inserted into rules as they are. That is safe because `check` allows no
//! character in them that has a meaning in a rule.

use std::collections::{BTreeMap, BTreeSet};

use caprock_model::job_task::JobTaskId;
use serde_json::{Value, json};

use super::Published;
use crate::ids::JobId;
use crate::spec::route::Match;
use crate::spec::{Protocol, Route};

/// The middleware that tries another instance if a connection fails.
const RETRY: &str = "caprock-retry";
/// Concurrent requests share one round robin, so a retry can choose the same instance again. With
/// one of two instances down, one request in a thousand fails this many times.
const ATTEMPTS: u32 = 10;
/// The settings for connections without TLS.
const TRANSPORT: &str = "caprock";
/// A machine without power does not refuse connections, and Traefik would wait 30 seconds for it.
/// This allows for one lost packet, which Linux sends again after a second.
const DIAL_TIMEOUT: &str = "1500ms";
/// The value of Traefik's default transport. Other transports would keep only two.
const IDLE_CONNECTIONS: u32 = 200;
/// Any route with a host precedes those without. It exceeds the length of every path.
const HOST_PRIORITY: usize = 1000;

/// A healthy instance of a service.
pub trait Backend {
    fn task_id(&self) -> &str;

    /// Returns the version of the service that it runs.
    fn version(&self) -> Option<u32>;

    /// Returns `address:port` for the port with this name, or for the first one.
    fn endpoint(&self, port: Option<&str>) -> Option<String>;
}

/// How a proxy verifies the certificate of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Tls<'a> {
    server_name: Option<&'a str>,
    ca: Option<&'a str>,
    skips_verification: bool,
}

impl<'a> Tls<'a> {
    fn of(route: &'a Route) -> Option<Self> {
        (route.protocol == Protocol::Https).then(|| Self {
            server_name: route.server_name.as_deref().or(route.host.as_deref()),
            ca: route.ca.as_deref(),
            skips_verification: route.insecure_skip_verify,
        })
    }
}

/// The instances behind one router. An update can change the protocol or the CA, so its old and new
/// instances may need different settings.
type Servers<'a> = BTreeMap<Option<Tls<'a>>, BTreeSet<String>>;

/// The configuration for any number of services.
#[derive(Debug)]
pub struct Configuration(Value);

impl Default for Configuration {
    /// The middleware is present even without routes, so that Traefik cannot mistake the removal
    /// of the last route for a provider without a configuration.
    fn default() -> Self {
        Self(json!({"http": {
            "middlewares": {RETRY: {"retry": {"attempts": ATTEMPTS}}},
            "serversTransports": {TRANSPORT: transport(None)},
        }}))
    }
}

impl Configuration {
    /// Adds a service. A route without instances stays, so that its requests fail with 503 instead
    /// of reaching another service with a shorter prefix.
    pub fn add(&mut self, id: JobId, service: &Published, backends: &[impl Backend]) {
        let mut routers: BTreeMap<Match<'_>, (&Route, Servers<'_>)> = BTreeMap::new();
        for route in service
            .routes
            .iter()
            .chain(service.previous.iter().flatten())
        {
            routers
                .entry(route.matched())
                .or_insert((route, Servers::new()));
        }
        let is_own = |task: &str| JobTaskId::parse_main(task).is_some_and(|it| it.job == id.0);
        for backend in backends.iter().filter(|it| is_own(it.task_id())) {
            let version = backend.version();
            let previous = service
                .previous
                .as_ref()
                .filter(|_| version != Some(service.version));
            for route in previous.unwrap_or(&service.routes) {
                if let Some((_, servers)) = routers.get_mut(&route.matched())
                    && let Some(endpoint) = backend.endpoint(route.port.as_deref())
                {
                    let group = servers.entry(Tls::of(route)).or_default();
                    group.insert(target(route, endpoint));
                }
            }
        }
        for (number, (route, servers)) in routers.into_values().enumerate() {
            // The ID tells the services of different teams apart. Traefik does not allow `@`.
            let name = format!("{}-{id}-{number}", service.name);
            match route.tcp {
                Some(port) => self.add_tcp(&name, port, &servers),
                None => {
                    self.add_router(&name, route);
                    self.add_service(&name, &servers);
                }
            }
        }
    }

    fn add_tcp(&mut self, name: &str, port: u16, servers: &Servers<'_>) {
        let addresses = servers.values().flatten();
        let servers: Vec<Value> = addresses.map(|it| json!({ "address": it })).collect();
        let (tcp, entry) = (&mut self.0["tcp"], format!("tcp-{port}"));
        tcp["routers"][name] =
            json!({"entryPoints": [entry], "rule": "HostSNI(`*`)", "service": name});
        tcp["serversTransports"][TRANSPORT] = json!({ "dialTimeout": DIAL_TIMEOUT });
        tcp["services"][name] =
            json!({"loadBalancer": {"serversTransport": TRANSPORT, "servers": servers}});
    }

    fn add_router(&mut self, name: &str, route: &Route) {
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
    }

    /// A load balancer has one transport, so instances with different settings each get their own.
    fn add_service(&mut self, name: &str, servers: &Servers<'_>) {
        match servers.first_key_value() {
            None => self.add_balancer(name, None, &BTreeSet::new()),
            Some((tls, urls)) if servers.len() == 1 => self.add_balancer(name, *tls, urls),
            Some(_) => {
                let mut parts = Vec::new();
                for (number, (tls, urls)) in servers.iter().enumerate() {
                    // The letters keep it apart from the names of routers, which end in numbers.
                    let part = format!("{name}-part{number}");
                    self.add_balancer(&part, *tls, urls);
                    parts.push(json!({"name": part, "weight": urls.len()}));
                }
                self.0["http"]["services"][name] = json!({"weighted": {"services": parts}});
            }
        }
    }

    fn add_balancer(&mut self, name: &str, tls: Option<Tls<'_>>, urls: &BTreeSet<String>) {
        let http = &mut self.0["http"];
        if tls.is_some() {
            http["serversTransports"][name] = transport(tls);
        }
        let servers: Vec<Value> = urls.iter().map(|it| json!({ "url": it })).collect();
        http["services"][name] = json!({"loadBalancer": {
            "passHostHeader": true,
            "serversTransport": tls.map_or(TRANSPORT, |_| name),
            "servers": servers,
        }});
    }

    /// Returns the configuration as JSON.
    pub fn into_json(self) -> Value {
        self.0
    }
}

/// Returns the address of an instance for a TCP route, and otherwise its URL.
fn target(route: &Route, endpoint: String) -> String {
    match (route.tcp, route.protocol) {
        (Some(_), _) => endpoint,
        (None, Protocol::Http) => format!("http://{endpoint}"),
        (None, Protocol::H2c) => format!("h2c://{endpoint}"),
        (None, Protocol::Https) => format!("https://{endpoint}"),
    }
}

fn transport(tls: Option<Tls<'_>>) -> Value {
    let mut transport = json!({
        "forwardingTimeouts": {"dialTimeout": DIAL_TIMEOUT},
        "maxIdleConnsPerHost": IDLE_CONNECTIONS,
    });
    if let Some(tls) = tls {
        transport["insecureSkipVerify"] = tls.skips_verification.into();
        if let Some(name) = tls.server_name {
            transport["serverName"] = name.into();
        }
        if let Some(ca) = tls.ca {
            transport["rootCAs"] = json!([ca]);
        }
    }
    transport
}
