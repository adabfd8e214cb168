//! Networks and ports, in the syntax of Marathon 1.5 (`networks`, `container.portMappings`) and in
//! the older one (`docker.network`, `docker.portMappings`, `ports`, `ipAddress`).

use serde_json::{Value, json};

use crate::Job;
use crate::app::{set, set_in};
use crate::source::{Source, integer_of};

pub(crate) const PUBLISHED: &str =
    "it had no port on the agent, and now has one: remove it from 'named_ports' to keep it private";

/// One port of an app.
#[derive(Debug, Default)]
pub(crate) struct Port {
    /// The port's name, or `port` followed by its index if it has none.
    pub name: String,
    pub is_named: bool,
    /// The port on the agent, if it is fixed.
    pub host: Option<u16>,
    /// The port in the container, if it differs from the one on the agent.
    pub container: Option<u16>,
    /// The number in Marathon's variable `PORT_NUMBER`.
    pub requested: Option<u16>,
    /// The port on which load balancers accept connections for this one.
    pub service: Option<u16>,
}

/// The ports of an app, in Marathon's order.
#[derive(Debug)]
pub(crate) struct Ports {
    pub all: Vec<Port>,
    /// Whether the app declares no ports, and so has Marathon's default port.
    pub is_default: bool,
}

/// Sets the job's network, and returns its ports.
pub(crate) fn read(
    app: &mut Source<'_>,
    container: &mut Source<'_>,
    docker: &mut Source<'_>,
    job: &mut Job,
) -> Ports {
    let has_address = app.has("ipAddress");
    let mut address = app.object("ipAddress");
    let network = network(app, docker, has_address.then_some(&mut address));
    let is_required = app.flag("requirePorts") == Some(true);
    let is_declared = app.has("portDefinitions") || app.has("ports");
    let mut mappings = container.objects("portMappings");
    mappings.extend(docker.objects("portMappings"));
    let mut all = Vec::new();
    if network.is_some() {
        // Marathon derives these from the mappings.
        app.take("portDefinitions");
        app.take("ports");
        // Only the bridge gives a mapping a port on the agent by default.
        let is_bridge = network.as_deref() == Some("bridge");
        for mapping in &mut mappings {
            if !is_bridge && !mapping.has("hostPort") {
                mapping.note("", PUBLISHED);
            }
            all.push(mapped(mapping));
        }
        for mut port in address.object("discovery").objects("ports") {
            port.note("", PUBLISHED);
            let number = port.integer("number");
            all.push(Port {
                container: number,
                requested: number,
                ..common(&mut port)
            });
        }
    } else {
        for mapping in mappings {
            mapping.reject("the host network has no port mappings");
        }
        let mut definitions = app.objects("portDefinitions");
        all.extend(definitions.iter_mut().map(|it| defined(it, is_required)));
        let numbers = app.list("ports");
        for number in numbers.iter().filter(|_| definitions.is_empty()) {
            let requested = integer_of(number).filter(|number| *number != 0);
            if integer_of::<u16>(number).is_none() {
                app.note(
                    "ports",
                    format!("{number} is not translated: expected a port"),
                );
            }
            all.push(Port {
                host: requested.filter(|_| is_required),
                requested,
                service: requested.filter(|_| !is_required),
                ..Port::default()
            });
        }
    }
    let is_default = network.is_none() && !is_declared;
    all.extend(is_default.then(Port::default));
    for (index, port) in all.iter_mut().enumerate().filter(|(_, it)| !it.is_named) {
        port.name = format!("port{index}");
    }
    set(job, "network", network);
    Ports { all, is_default }
}

/// Returns the name of the network, or `None` for the host's network.
fn network(
    app: &mut Source<'_>,
    docker: &mut Source<'_>,
    address: Option<&mut Source<'_>>,
) -> Option<String> {
    let mut mode = docker.text("network").map(|it| it.to_ascii_uppercase());
    let mut name = None;
    if let Some(address) = address {
        name = address.text("networkName");
        mode.get_or_insert_with(|| "USER".to_owned());
    }
    let mut networks = app.objects("networks").into_iter();
    if let Some(mut first) = networks.next() {
        mode = Some(first.text("mode").unwrap_or_else(|| "container".to_owned()));
        name = first.text("name");
    }
    networks.for_each(|other| other.reject("a job joins one network"));
    match (mode?.as_str(), name) {
        ("HOST" | "host", _) => None,
        ("BRIDGE" | "container/bridge", _) => Some("bridge".to_owned()),
        ("USER" | "container", Some(name)) => Some(name),
        ("USER" | "container", None) => {
            app.note(
                "networks",
                "the network has no name, so the job uses the bridge",
            );
            Some("bridge".to_owned())
        }
        (other, _) => {
            app.note(
                "networks",
                format!("mode '{other}' is replaced by the bridge"),
            );
            Some("bridge".to_owned())
        }
    }
}

fn common(port: &mut Source<'_>) -> Port {
    port.ignore_default("protocol", &[json!("tcp")]);
    port.unsupported(
        "protocol",
        "the port is open for TCP and UDP, and discovery lists it as TCP",
    );
    port.unsupported(
        "labels",
        "ports have no labels or virtual IPs; use discovery",
    );
    let name = port.text("name");
    Port {
        is_named: name.is_some(),
        name: name.unwrap_or_default().replace('.', "-"),
        ..Port::default()
    }
}

fn nonzero(port: &mut Source<'_>, field: &str) -> Option<u16> {
    port.integer(field).filter(|number| *number != 0)
}

/// Keeps a service port unless it is only for UDP.
fn service_port(port: &Source<'_>, field: &str, number: Option<u16>) -> Option<u16> {
    if number.is_some() && port.is("protocol", "udp") {
        port.note(field, "not translated: routes are for HTTP and TCP");
        return None;
    }
    number
}

fn defined(definition: &mut Source<'_>, is_required: bool) -> Port {
    let requested = nonzero(definition, "port");
    let service = service_port(definition, "port", requested.filter(|_| !is_required));
    Port {
        host: requested.filter(|_| is_required),
        requested,
        service,
        ..common(definition)
    }
}

fn mapped(mapping: &mut Source<'_>) -> Port {
    let service = nonzero(mapping, "servicePort");
    let service = service_port(mapping, "servicePort", service);
    let container = nonzero(mapping, "containerPort");
    Port {
        host: nonzero(mapping, "hostPort"),
        container,
        requested: container,
        service,
        ..common(mapping)
    }
}

impl Ports {
    /// Returns the index of the port on which the app listens with this number.
    pub fn with_number(&self, number: u16) -> Option<usize> {
        let mut all = self.all.iter();
        all.position(|port| port.container.or(port.host) == Some(number))
    }

    /// Sets the job's ports, and returns whether they were written as named ports.
    pub fn write(&self, needs_names: bool, job: &mut Job) -> bool {
        let is_plain = |port: &Port| !port.is_named && port.host.or(port.container).is_none();
        if !needs_names && self.all.iter().all(is_plain) {
            set(
                job,
                "ports",
                Some(self.all.len()).filter(|count| *count > 0),
            );
            return false;
        }
        for port in &self.all {
            let number = port.host.map_or_else(|| "auto".into(), Value::from);
            set_in(job, "named_ports", &port.name, number);
            if let Some(number) = port.container {
                set_in(job, "container_ports", &port.name, number);
            }
        }
        true
    }
}
