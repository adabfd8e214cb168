//! A route of a service: which HTTP requests or TCP connections a proxy sends to it.

use std::fmt;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserializer, Error, MapAccess, Visitor};
use serde::{Deserialize, Serialize};

/// HTTP requests for a host, a path prefix or both, or TCP connections to a port of the proxy. The
/// short form is `HOST`, `HOST/PATH` or `/PATH`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(default, deny_unknown_fields)]
pub struct Route {
    /// The host name of HTTP requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The path prefix of HTTP requests, such as /api.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// Removes the prefix before a request is forwarded.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub strip_path: bool,
    /// The port on which proxies accept TCP connections for the service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tcp: Option<u16>,
    /// The named port that receives the traffic instead of the first port.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<String>,
    /// What the instances speak: http, https, or h2c, which is also grpc.
    #[serde(skip_serializing_if = "Protocol::is_default")]
    pub protocol: Protocol,
    /// The PEM text of the CAs that issue the certificates of HTTPS instances.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca: Option<String>,
    /// The name in the instances' certificates, if it is not the host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_name: Option<String>,
    /// Accepts any certificate from HTTPS instances.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub insecure_skip_verify: bool,
}

/// The protocol between a proxy and the instances of an HTTP route.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline, schema_with = "Protocol::schema")]
pub enum Protocol {
    /// HTTP/1.1 without TLS.
    #[default]
    Http,
    /// HTTP/2 without TLS.
    #[serde(alias = "grpc")]
    H2c,
    /// HTTP/2 or HTTP/1.1 over TLS, as the instance chooses.
    Https,
}

impl Protocol {
    /// A derived schema would lack the alias.
    fn schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({"type": "string", "enum": ["http", "https", "h2c", "grpc"]})
    }

    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// What a route matches: its TCP port, its host and its path prefix.
pub(crate) type Match<'a> = (Option<u16>, Option<&'a str>, &'a str);

impl Route {
    /// Returns the path prefix, which is empty if all paths match.
    pub(crate) fn prefix(&self) -> &str {
        self.path
            .as_deref()
            .unwrap_or_default()
            .trim_end_matches('/')
    }

    pub fn matched(&self) -> Match<'_> {
        (self.tcp, self.host.as_deref(), self.prefix())
    }

    /// Returns whether one route takes a part of the other's traffic. A route with a host does not
    /// count as a part of one without.
    pub fn overlaps(&self, other: &Self) -> bool {
        let contains = |outer: &Self, inner: &Self| {
            let rest = inner.prefix().strip_prefix(outer.prefix());
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        (self.tcp, &self.host) == (other.tcp, &other.host)
            && (contains(self, other) || contains(other, self))
    }

    fn normalized(mut self) -> Self {
        for name in [&mut self.host, &mut self.server_name]
            .into_iter()
            .flatten()
        {
            *name = name.trim_end_matches('.').to_ascii_lowercase();
        }
        if !self.prefix().is_empty() {
            self.path = Some(self.prefix().to_owned());
        }
        self
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [host, path] = [&self.host, &self.path].map(|it| it.as_deref().unwrap_or_default());
        match self.tcp {
            Some(port) => write!(f, "TCP port {port}"),
            None => write!(f, "{host}{path}"),
        }
    }
}

impl<'de> Deserialize<'de> for Route {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Default, Deserialize)]
        #[serde(default, deny_unknown_fields)]
        struct Long {
            host: Option<String>,
            path: Option<String>,
            strip_path: bool,
            tcp: Option<super::Port>,
            port: Option<String>,
            protocol: Option<Protocol>,
            ca: Option<String>,
            server_name: Option<String>,
            insecure_skip_verify: bool,
        }
        struct Either;
        impl<'de> Visitor<'de> for Either {
            type Value = Route;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a route such as shop.example.com/api, or {tcp: 5432}")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Route, E> {
                let (host, path) = text.split_at(text.find('/').unwrap_or(text.len()));
                let [host, path] = [host, path].map(|it| (!it.is_empty()).then(|| it.to_owned()));
                Ok(Route {
                    host,
                    path,
                    ..Route::default()
                })
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Route, A::Error> {
                let Long {
                    host,
                    path,
                    strip_path,
                    tcp,
                    port,
                    protocol,
                    ca,
                    server_name,
                    insecure_skip_verify,
                } = Long::deserialize(MapAccessDeserializer::new(map))?;
                let tcp = tcp.map(|port| port.fixed().unwrap_or(0));
                Ok(Route {
                    host,
                    path,
                    strip_path,
                    tcp,
                    port,
                    protocol: protocol.unwrap_or_default(),
                    ca,
                    server_name,
                    insecure_skip_verify,
                })
            }
        }
        deserializer.deserialize_any(Either).map(Route::normalized)
    }
}
