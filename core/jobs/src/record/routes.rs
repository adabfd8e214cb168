//! The stored form of routes.

use caprock_registry::Registry;
use serde::{Deserialize, Serialize};

use super::{Key, ROUTES_PREFIX, Stored, is_default};
use crate::ids::JobId;
use crate::routes::Published;
use crate::spec::{Protocol, Route};

#[derive(Debug, Serialize, Deserialize)]
pub struct RouteRecord {
    #[serde(default, skip_serializing_if = "is_default")]
    host: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    path: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    strip_path: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    tcp: Option<u16>,
    #[serde(default, skip_serializing_if = "is_default")]
    port: Option<String>,
    // The following fields were added in log revision 7.
    #[serde(default, skip_serializing_if = "is_default")]
    protocol: ProtocolRecord,
    #[serde(default, skip_serializing_if = "is_default")]
    ca: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    server_name: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    insecure_skip_verify: bool,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum ProtocolRecord {
    #[default]
    Http,
    H2c,
    Https,
}

impl Stored for Route {
    type Record = RouteRecord;

    fn to_record(&self) -> RouteRecord {
        let Self {
            host,
            path,
            strip_path,
            tcp,
            port,
            protocol,
            ca,
            server_name,
            insecure_skip_verify,
        } = self.clone();
        let protocol = match protocol {
            Protocol::Http => ProtocolRecord::Http,
            Protocol::H2c => ProtocolRecord::H2c,
            Protocol::Https => ProtocolRecord::Https,
        };
        RouteRecord {
            host,
            path,
            strip_path,
            tcp,
            port,
            protocol,
            ca,
            server_name,
            insecure_skip_verify,
        }
    }

    fn from_record(record: RouteRecord) -> Self {
        let RouteRecord {
            host,
            path,
            strip_path,
            tcp,
            port,
            protocol,
            ca,
            server_name,
            insecure_skip_verify,
        } = record;
        let protocol = match protocol {
            ProtocolRecord::Http => Protocol::Http,
            ProtocolRecord::H2c => Protocol::H2c,
            ProtocolRecord::Https => Protocol::Https,
        };
        Self {
            host,
            path,
            strip_path,
            tcp,
            port,
            protocol,
            ca,
            server_name,
            insecure_skip_verify,
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct PublishedRecord {
    name: String,
    #[serde(default, skip_serializing_if = "is_default")]
    team: Option<String>,
    /// This field was added in log revision 8.
    #[serde(default, skip_serializing_if = "is_default")]
    former_team: Option<String>,
    user: String,
    version: u32,
    routes: Vec<RouteRecord>,
    previous: Option<Vec<RouteRecord>>,
}

impl Stored for Published {
    type Record = PublishedRecord;

    fn to_record(&self) -> PublishedRecord {
        let store = |routes: &[Route]| routes.iter().map(Stored::to_record).collect();
        PublishedRecord {
            name: self.name.clone(),
            team: self.team.clone(),
            former_team: self.former_team.clone(),
            user: self.user.clone(),
            version: self.version,
            routes: store(&self.routes),
            previous: self.previous.as_deref().map(store),
        }
    }

    fn from_record(record: PublishedRecord) -> Self {
        let load = |routes: Vec<_>| routes.into_iter().map(Stored::from_record).collect();
        Self {
            name: record.name,
            team: record.team,
            former_team: record.former_team,
            user: record.user,
            version: record.version,
            routes: load(record.routes),
            previous: record.previous.map(load),
        }
    }
}

impl Published {
    /// Reads the routes of all services.
    ///
    /// # Errors
    /// A record is corrupt.
    pub fn read_all(registry: &Registry) -> serde_json::Result<Vec<(JobId, Self)>> {
        let mut all = Vec::new();
        for (key, value) in registry.job_records_under(ROUTES_PREFIX) {
            if let Some(Key::Routes(id)) = Key::parse(key) {
                all.push((id, Self::decode(value)?));
            }
        }
        Ok(all)
    }
}
