//! Converts Marathon app definitions to jobs (`caprock job convert`).
//!
//! Each module takes the fields that it understands out of the definition. Every field that is left
//! becomes a note, so nothing is dropped silently. The fields and their defaults are those of
//! Marathon 1.11 (docs/docs/rest-api/public/api/v2/types).
//!
//! Reading order: `source` (reading fields), `groups` (finding the apps), `app` (one app), then
//! `container`, `ports`, `routes`, `variables`, `health` and `placement`; `pod` rewrites a pod
//! as apps, `pod_volumes` converts its volumes, and `yaml` writes the job file.

mod app;
mod container;
mod groups;
mod health;
mod placement;
mod pod;
mod pod_volumes;
mod ports;
mod routes;
mod source;
mod variables;
mod yaml;

use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use serde_json::{Map, Value};

pub use groups::convert;
pub use yaml::job_file;

/// The fields of a job, as in a job file.
type Job = Map<String, Value>;

const NAMED_PORTS: &str = "named_ports";

/// A converted service.
#[derive(Clone, Debug, PartialEq)]
pub struct Service {
    pub fields: Job,
    /// The names of the ports in Marathon's order, which a JSON map does not keep.
    port_order: Vec<String>,
}

impl Service {
    /// Returns the entries of `named_ports` in Marathon's order, which decides the first port.
    fn named_ports(&self) -> impl Iterator<Item = (&String, &Value)> {
        let port = |name| {
            self.fields
                .get(NAMED_PORTS)?
                .as_object()?
                .get_key_value(name)
        };
        self.port_order.iter().filter_map(port)
    }
}

impl Serialize for Service {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        struct Ports<'a>(&'a Service);
        impl Serialize for Ports<'_> {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_map(self.0.named_ports())
            }
        }
        let mut map = serializer.serialize_map(Some(self.fields.len()))?;
        for (name, value) in &self.fields {
            match name.as_str() {
                NAMED_PORTS => map.serialize_entry(name, &Ports(self))?,
                _ => map.serialize_entry(name, value)?,
            }
        }
        map.end()
    }
}

/// The result for one app, or for a group or pod that only has notes.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Converted {
    /// The absolute ID in Marathon.
    pub id: String,
    pub job: Option<Service>,
    pub notes: Vec<Note>,
    /// Why the job cannot be submitted yet: it is invalid, or lacks a volume.
    pub problem: Option<String>,
}

/// A field that was not translated, or whose meaning has changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Note {
    /// The path of the field, such as `container.docker.privileged`.
    pub field: String,
    pub text: String,
    /// Whether the field is a volume that the job lacks.
    #[serde(skip)]
    drops_volume: bool,
}

impl Note {
    /// Formats the field and the text as one line.
    pub fn line(&self) -> String {
        match self.field.is_empty() {
            true => self.text.clone(),
            false => format!("{}: {}", self.field, self.text),
        }
    }
}

/// Input that is not a Marathon definition.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("invalid JSON: {0}")]
    Json(serde_json::Error),
    #[error("expected a Marathon app with an \"id\", a list of apps, or a group")]
    NotAnApp,
    #[error("the definition contains no app")]
    Empty,
}
