//! The responses of `/services`.

use std::collections::BTreeMap;

use caprock_model::team;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Entry;
use crate::instance::DISCOVERY_LABEL;

/// Whether clients should use an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "InstanceState")]
pub enum State {
    /// The instance is not running yet, or has not passed its first health check.
    Starting,
    Healthy,
    Unhealthy,
    /// The instance is being killed.
    Stopping,
}

impl State {
    /// Returns the state's name as it appears in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
            Self::Stopping => "stopping",
        }
    }
}

/// A port at the address of an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Port {
    pub name: Option<String>,
    pub number: u16,
    /// The protocol, such as `tcp`, if the task declares one.
    pub protocol: Option<String>,
}

/// One task of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Instance {
    pub task_id: String,
    /// The name of its framework.
    pub framework: String,
    pub agent_id: String,
    /// The host name of its agent.
    pub hostname: String,
    /// The IP address or host name to connect to.
    pub address: String,
    /// The name in DNS of a job's instance, without the domain. Its successors have the same name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns_name: Option<String>,
    pub ports: Vec<Port>,
    pub state: State,
    /// Why the instance is not ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unready_reason: Option<String>,
    pub labels: BTreeMap<String, String>,
}

impl Instance {
    /// Returns the port with this name, or the first one.
    pub fn port(&self, name: Option<&str>) -> Option<&Port> {
        let mut ports = self.ports.iter();
        ports.find(|port| name.is_none() || port.name.as_deref() == name)
    }

    /// Returns `address:port` for the port with this name or the first one. Returns only the
    /// address if no port is requested and the instance has none.
    pub fn endpoint(&self, port: Option<&str>) -> Option<String> {
        let address = &self.address;
        match self.port(port).map(|port| port.number) {
            Some(number) if address.contains(':') => Some(format!("[{address}]:{number}")),
            Some(number) => Some(format!("{address}:{number}")),
            None => port.is_none().then(|| address.clone()),
        }
    }
}

/// The response of `GET /services/NAME`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Service {
    pub name: String,
    /// `None` is the default team.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
    pub instances: Vec<Instance>,
}

/// One entry in the response of `GET /services`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ServiceSummary")]
pub struct Summary {
    pub name: String,
    /// `None` is the default team.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
    pub framework: String,
    /// The name in DNS, without the domain.
    pub dns_name: String,
    pub healthy: usize,
    /// How many of the healthy instances are on agents without contact, if there are any. They stay
    /// listed while the service has no others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreachable: Option<usize>,
    /// The number of its tasks.
    pub total: usize,
    /// The number of instances that a job should have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub desired: Option<usize>,
    /// How an instance of a job has last failed, while too few of them are healthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failure: Option<String>,
}

impl Summary {
    /// Describes the service of a job as if it had no tasks, unless it opts out of discovery.
    pub fn of_job(
        name: &str,
        team: Option<&str>,
        labels: &BTreeMap<String, String>,
    ) -> Option<Self> {
        let opts_out = labels.get(DISCOVERY_LABEL).is_some_and(|it| it == "false");
        (!opts_out).then(|| Self {
            name: name.to_owned(),
            team: team.map(str::to_owned),
            framework: crate::name::JOBS.to_owned(),
            dns_name: crate::name::text_of(&crate::name::job_key(name, team)),
            healthy: 0,
            unreachable: None,
            total: 0,
            desired: None,
            last_failure: None,
        })
    }
}

/// The response of `GET /services`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Services {
    pub services: Vec<Summary>,
}

impl Services {
    /// Counts the instances of each service.
    pub fn of<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> Self {
        let mut services: BTreeMap<_, Summary> = BTreeMap::new();
        for entry in entries {
            let key = (&entry.team, &entry.service);
            let summary = services.entry(key).or_insert_with(|| Summary {
                name: entry.service.clone(),
                team: entry.team.clone(),
                framework: entry.instance.framework.clone(),
                dns_name: crate::name::text_of(&entry.key),
                healthy: 0,
                unreachable: None,
                total: 0,
                desired: None,
                last_failure: None,
            });
            summary.healthy += usize::from(entry.is_healthy());
            if entry.is_healthy() && entry.instance.unready_reason.is_some() {
                *summary.unreachable.get_or_insert(0) += 1;
            }
            summary.total += 1;
        }
        let services = services.into_values().collect();
        Self { services }
    }

    /// Returns the entry with the name of this one, which is added if there is none.
    pub fn entry(&mut self, new: Summary) -> &mut Summary {
        let key = (&new.team, &new.name);
        let found = (self.services).binary_search_by(|it| (&it.team, &it.name).cmp(&key));
        let position = found.unwrap_or_else(|position| {
            self.services.insert(position, new);
            position
        });
        &mut self.services[position]
    }
}

/// A target group in the format of Prometheus' `http_sd_configs`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct TargetGroup {
    pub targets: [String; 1],
    pub labels: BTreeMap<String, String>,
}

impl TargetGroup {
    /// Describes the port with this name, or the first one. Returns `None` if there is no such
    /// port.
    pub fn of(entry: &Entry, port: Option<&str>) -> Option<Self> {
        let instance = &entry.instance;
        let port_name = instance.port(port)?.name.as_deref().unwrap_or_default();
        let own = [
            ("service", entry.service.as_str()),
            ("team", entry.team.as_deref().unwrap_or(team::DEFAULT)),
            ("framework", &instance.framework),
            ("task_id", &instance.task_id),
            ("agent_id", &instance.agent_id),
            ("hostname", &instance.hostname),
            ("state", instance.state.as_str()),
            ("port_name", port_name),
        ];
        let own = own.map(|(name, value)| (name.to_owned(), value));
        let of_task = instance.labels.iter().map(|(name, value)| {
            // One invalid label name makes Prometheus reject the whole response.
            let name = name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
            (format!("label_{name}"), value.as_str())
        });
        let labels = own.into_iter().chain(of_task);
        let labels = labels.map(|(name, value)| (format!("__meta_caprock_{name}"), value.into()));
        Some(Self {
            targets: [instance.endpoint(port)?],
            labels: labels.collect(),
        })
    }
}
