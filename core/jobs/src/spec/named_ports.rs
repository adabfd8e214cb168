//! The named ports of a job, in the order of its file.

use std::fmt;

use schemars::JsonSchema;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Port, Spec};

/// A map from names to ports. Its order is that of `$PORT0`, `$PORT1`, so it decides the default
/// port of routes and health checks. A `serde_json::Value` loses that order.
#[derive(Clone, Debug, Default, JsonSchema)]
#[schemars(inline, with = "std::collections::BTreeMap<String, Port>")]
pub struct NamedPorts {
    ports: Vec<(String, Port)>,
    /// The ports come from a release that sorted them, so the order of their file is not known.
    is_sorted_by_release: bool,
}

impl NamedPorts {
    /// Restores stored ports. Without an `order`, they are sorted by name.
    pub fn restore(ports: impl IntoIterator<Item = (String, Port)>, order: &[String]) -> Self {
        let mut ports: Vec<(String, Port)> = ports.into_iter().collect();
        ports
            .sort_by_cached_key(|(name, _)| (order.iter().position(|it| it == name), name.clone()));
        Self {
            ports,
            is_sorted_by_release: order.is_empty(),
        }
    }

    /// Returns the order to store. It is empty if it was never known or cannot matter.
    pub(crate) fn order_to_store(&self) -> Vec<String> {
        let is_stored = self.len() > 1 && !self.is_sorted_by_release;
        self.keys().filter(|_| is_stored).cloned().collect()
    }

    /// Returns the ports for an update of a job that has `stored`. A job whose ports were sorted
    /// keeps them sorted while it has the same names: otherwise its unchanged file would move its
    /// traffic to another port.
    pub fn succeeding(&self, stored: &Self) -> Self {
        let has_same_names =
            || self.len() == stored.len() && self.keys().all(|it| stored.contains_key(it));
        match stored.is_sorted_by_release && has_same_names() {
            true => Self::restore(self.ports.clone(), &[]),
            false => self.clone(),
        }
    }

    /// Returns whether a port that `old` also has no longer follows the same ports.
    pub(crate) fn reorders(&self, old: &Self) -> bool {
        let kept = old.keys().filter(|name| self.contains_key(name));
        kept.zip(self.keys()).any(|(old, new)| old != new)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&String, &Port)> {
        self.ports.iter().map(|(name, port)| (name, port))
    }

    pub fn keys(&self) -> impl Iterator<Item = &String> {
        self.ports.iter().map(|(name, _)| name)
    }

    pub fn values(&self) -> impl Iterator<Item = &Port> {
        self.ports.iter().map(|(_, port)| port)
    }

    pub fn contains_key(&self, name: &str) -> bool {
        self.keys().any(|it| it == name)
    }

    pub fn len(&self) -> usize {
        self.ports.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ports.is_empty()
    }
}

impl PartialEq for NamedPorts {
    fn eq(&self, other: &Self) -> bool {
        self.ports == other.ports
    }
}

impl<const N: usize> From<[(String, Port); N]> for NamedPorts {
    fn from(ports: [(String, Port); N]) -> Self {
        Self {
            ports: ports.into(),
            ..Self::default()
        }
    }
}

impl Serialize for NamedPorts {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl<'de> Deserialize<'de> for NamedPorts {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct InOrder;
        impl<'de> Visitor<'de> for InOrder {
            type Value = NamedPorts;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a map such as {http: auto, admin: 9000}")
            }

            /// Validation rejects a name that is repeated.
            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<NamedPorts, A::Error> {
                let mut named = NamedPorts::default();
                while let Some(port) = map.next_entry()? {
                    named.ports.push(port);
                }
                Ok(named)
            }
        }
        deserializer.deserialize_map(InOrder)
    }
}

/// Returns the environment variable of a named port.
pub fn port_variable(name: &str) -> String {
    format!("PORT_{}", name.to_ascii_uppercase().replace('-', "_"))
}

/// Finds a port in the order of `$PORT0`, `$PORT1`, by its name or by such a variable.
pub fn port_position(spec: &Spec, port: &str) -> Option<usize> {
    let named = spec.named_ports.keys().position(|name| name == port);
    let numbered = || port.strip_prefix("PORT")?.parse().ok();
    let position = named.map(|at| at + spec.ports as usize).or_else(numbered);
    position.filter(|at| (*at as u64) < spec.port_count())
}

/// Finds the port of a placeholder by its name or its position.
pub fn placeholder_port(spec: &Spec, port: &str) -> Option<usize> {
    port_position(spec, port).or_else(|| port_position(spec, &format!("PORT{port}")))
}
