//! Converts service ports and the labels of marathon-lb to routes.
//!
//! Every proxy serves a route to every client. A port therefore gets routes only if marathon-lb
//! published it without restricting who may connect.

use serde_json::{Value, json};

use crate::Job;
use crate::app::set;
use crate::ports::Ports;
use crate::source::Source;

/// The group of the marathon-lb that faces the public.
const PUBLIC_GROUP: &str = "external";
/// Parts of the names of labels that can restrict access to a port.
const RESTRICTIONS: [&str; 3] = ["AUTH", "ACL", "BIND_ADDR"];

/// Routes, each with the index of its port.
#[derive(Debug)]
pub(crate) struct Routes {
    all: Vec<(usize, Value)>,
    /// Whether a route, or one that a note suggests, goes to another port than the first.
    pub needs_names: bool,
}

impl Routes {
    /// Takes the labels that routes replace. A label `HAPROXY_0_NAME` applies to the first port.
    pub fn read(labels: &mut Source<'_>, ports: &Ports) -> Self {
        let (mut routes, mut needs_names) = (Vec::new(), false);
        let app_groups = labels.text("HAPROXY_GROUP");
        for (index, port) in ports.all.iter().enumerate() {
            let label = |name: &str| format!("HAPROXY_{index}_{name}");
            let mut own = labels.names();
            own.retain(|name| name.starts_with(&label("")));
            let groups = match labels.text(&label("GROUP")) {
                Some(groups) => Some((label("GROUP"), groups)),
                None => app_groups
                    .clone()
                    .map(|it| ("HAPROXY_GROUP".to_owned(), it)),
            };
            let tcp = labels
                .integer(&label("PORT"))
                .filter(|it| *it != 0)
                .or(port.service);
            let mut found = http_routes(labels, &label);
            found.extend(tcp.map(|number| json!({ "tcp": number })));
            // A TCP route also carries HTTP.
            labels.ignore_default(&label("MODE"), &[json!("http"), json!("tcp")]);
            let is_enabled = labels.text(&label("ENABLED")).is_none_or(|text| {
                ["true", "t", "yes", "y"].contains(&text.to_ascii_lowercase().as_str())
            });
            // Marathon gives every app a service port, so that alone does not deserve a note.
            if !is_enabled || found.is_empty() || (groups.is_none() && own.is_empty()) {
                continue;
            }
            match obstacle(groups, &own) {
                None => routes.extend(found.into_iter().map(|route| (index, route))),
                Some((label, reason)) => {
                    for route in found.iter_mut().filter(|_| index > 0) {
                        route["port"] = port.name.as_str().into();
                    }
                    needs_names |= index > 0;
                    let found = Value::from(found);
                    let text = format!(
                        "port {index} is not published, because {reason}. To let every proxy \
                         serve it to every client, add {found} to 'service.routes'"
                    );
                    labels.note(&label, text);
                }
            }
        }
        needs_names |= routes.iter().any(|(index, _)| *index > 0);
        Self {
            all: routes,
            needs_names,
        }
    }

    pub fn write(self, ports: &Ports, has_port_names: bool, service: &mut Job) {
        let routes = self.all.into_iter().map(|(index, mut route)| {
            if let Some(port) = ports.all.get(index).filter(|_| has_port_names) {
                route["port"] = port.name.as_str().into();
            }
            route
        });
        set(service, "routes", routes.collect::<Vec<_>>());
    }
}

/// Returns the label that keeps a port from being published, and the reason. `groups` is the label
/// with the port's groups and its value, and `own` has the names of the port's labels.
fn obstacle(groups: Option<(String, String)>, own: &[String]) -> Option<(String, &'static str)> {
    let Some((label, groups)) = groups else {
        let reason = "marathon-lb ignores an app without this label";
        return Some(("HAPROXY_GROUP".to_owned(), reason));
    };
    if !groups.split(',').any(|group| group == PUBLIC_GROUP) {
        return Some((
            label,
            "its group is not 'external', and routes have no groups",
        ));
    }
    let restricts = |name: &&String| RESTRICTIONS.iter().any(|part| name.contains(part));
    let label = own.iter().find(restricts)?;
    Some((
        label.clone(),
        "a route cannot restrict access as this label may",
    ))
}

/// Returns a route for each combination of a port's virtual hosts and paths.
fn http_routes(labels: &mut Source<'_>, label: &dyn Fn(&str) -> String) -> Vec<Value> {
    let Some(hosts) = labels.text(&label("VHOST")) else {
        return Vec::new();
    };
    let paths = labels.text(&label("PATH")).unwrap_or_default();
    let (options, paths): (Vec<&str>, Vec<&str>) = paths
        .split_whitespace()
        .partition(|word| word.starts_with('-'));
    if !paths.is_empty() {
        let case = if options.is_empty() {
            ""
        } else {
            ", and is case-sensitive"
        };
        let text = format!("a path now matches whole segments, so /api does not match /apis{case}");
        labels.note(&label("PATH"), text);
    }
    let strip = label("HTTP_BACKEND_PROXYPASS_PATH");
    let strips = matches!(paths[..], [path] if labels.is(&strip, path) && path != "/");
    if strips {
        labels.take(&strip);
    }
    let mut routes = Vec::new();
    for host in hosts.split([',', ' ']).filter(|host| !host.is_empty()) {
        routes.extend(paths.is_empty().then(|| json!({ "host": host })));
        routes.extend(paths.iter().map(|path| match strips {
            true => json!({"host": host, "path": path, "strip_path": true}),
            false => json!({"host": host, "path": path}),
        }));
    }
    routes
}
