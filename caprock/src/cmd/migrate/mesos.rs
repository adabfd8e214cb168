//! Reads the state of a Mesos cluster. This client is separate from the one for Caprock, so that
//! neither cluster receives the other's credentials.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use caprock_mesos::migrate::{LostAgents, Source};
use caprock_proto::mesos::v1::master::{Call, Response, call::Type};
use caprock_proto::{MediaType, MesosMessage};
use http::header::{ACCEPT, CONTENT_TYPE, LOCATION};
use http::{Method, StatusCode};
use reqwest::{Client, Url, redirect};
use serde::Deserialize;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A busy master takes long to list a large cluster.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
const REDIRECTS_MAX: usize = 3;
const DEFAULT_PORT: u16 = 5050;

/// The error for a path that is forbidden or does not exist.
#[derive(Debug)]
struct NotServed(String);

impl std::fmt::Display for NotServed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

/// A client of the leading Mesos master.
pub struct Mesos {
    client: Client,
    url: Url,
}

impl Mesos {
    pub fn new(from: &str) -> anyhow::Result<Self> {
        let url = parse(from)?;
        // The client uses the process-wide crypto provider. Installing it again has no effect.
        let _ = caprock_tls::provider().install_default();
        let mut client = Client::builder()
            .no_proxy()
            .redirect(redirect::Policy::none())
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(REQUEST_TIMEOUT);
        if url.scheme() == "http" {
            // The machine may have no CA certificates.
            client = client.tls_certs_only([]);
        }
        let client = client.build().context("cannot create an HTTP client")?;
        Ok(Self { client, url })
    }

    /// Reads everything but the flags.
    pub async fn state(&mut self) -> anyhow::Result<Source> {
        #[derive(Deserialize)]
        struct Version {
            caprock_version: Option<String>,
        }
        let version = self.send(Method::GET, "/version", Vec::new()).await?;
        let version: Version =
            serde_json::from_slice(&version).with_context(|| self.not_mesos())?;
        ensure!(
            version.caprock_version.is_none(),
            "{} is a Caprock master: pass a Mesos master to --from",
            self.name()
        );
        let master = self.call(Type::GetMaster).await?.get_master;
        let master = master.and_then(|it| it.master_info);
        let master = master.with_context(|| self.not_mesos())?;
        let state = self.call(Type::GetState).await?.get_state;
        let state = state.with_context(|| self.not_mesos())?;
        let quotas = self.call(Type::GetQuota).await?.get_quota;
        let weights = self.call(Type::GetWeights).await?.get_weights;
        let schedule = self.call(Type::GetMaintenanceSchedule).await?;
        let status = self.call(Type::GetMaintenanceStatus).await?;
        let status = status.get_maintenance_status.unwrap_or_default().status;
        let lost = self.lost_agents(&master.id).await?;
        Ok(Source {
            master,
            flags: BTreeMap::new(),
            agents: state.get_agents.unwrap_or_default(),
            frameworks: state.get_frameworks.unwrap_or_default(),
            executors: state.get_executors.unwrap_or_default(),
            tasks: state.get_tasks.unwrap_or_default(),
            quotas: quotas.unwrap_or_default().status,
            weights: weights.unwrap_or_default().weight_infos,
            schedule: schedule
                .get_maintenance_schedule
                .unwrap_or_default()
                .schedule,
            down_machines: status.down_machines,
            lost,
            scheduler_addresses: BTreeMap::new(),
        })
    }

    /// Reads the registry, unless a firewall rule or a proxy hides it.
    async fn lost_agents(&mut self, master_id: &str) -> anyhow::Result<Option<LostAgents>> {
        let sent = self.send(Method::GET, "/registrar(1)/registry", Vec::new());
        let registry = match sent.await {
            Err(error) if error.is::<NotServed>() => return Ok(None),
            other => other?,
        };
        let lost = LostAgents::from_registry(&registry, master_id).map(Some);
        lost.with_context(|| format!("cannot read the Mesos master at {}", self.name()))
    }

    /// Finds the machines of the schedulers. Mesos knows the address of a libmesos driver, and of
    /// other schedulers only the host name that they report.
    pub async fn scheduler_addresses(&mut self) -> anyhow::Result<BTreeMap<String, IpAddr>> {
        #[derive(Deserialize)]
        struct Summary {
            frameworks: Vec<Framework>,
        }
        #[derive(Deserialize)]
        struct Framework {
            id: String,
            pid: Option<String>,
            hostname: Option<String>,
        }
        let summary = match self.send(Method::GET, "/state-summary", Vec::new()).await {
            Err(error) if error.is::<NotServed>() => return Ok(BTreeMap::new()),
            other => other?,
        };
        let summary: Summary =
            serde_json::from_slice(&summary).with_context(|| self.not_mesos())?;
        let locate = |framework: Framework| {
            let pid = framework.pid.as_deref().and_then(|it| it.split_once('@'));
            let of_driver = pid.and_then(|(_, address)| address.parse::<SocketAddr>().ok());
            let address = of_driver.or_else(|| {
                let host = framework.hostname.as_ref().filter(|it| !it.is_empty())?;
                let found = caprock_resolver::resolve_blocking(&format!("{host}:{DEFAULT_PORT}"));
                found.ok()?.into_iter().next()
            })?;
            Some((framework.id, address.ip()))
        };
        Ok(summary.frameworks.into_iter().filter_map(locate).collect())
    }

    pub async fn flags(&mut self) -> anyhow::Result<BTreeMap<String, String>> {
        let flags = self.call(Type::GetFlags).await?.get_flags;
        let flags = flags.unwrap_or_default().flags.into_iter();
        Ok(flags
            .map(|it| (it.name, it.value.unwrap_or_default()))
            .collect())
    }

    async fn call(&mut self, kind: Type) -> anyhow::Result<Response> {
        let call = Call {
            r#type: Some(kind.into()),
            ..Call::default()
        };
        let mut body = Vec::new();
        caprock_proto::encode(MediaType::Protobuf, &call, &mut body);
        let answer = self.send(Method::POST, "/api/v1", body).await;
        let answer = answer.with_context(|| format!("{} failed", kind.as_str_name()))?;
        Response::decode_checked(answer).with_context(|| self.not_mesos())
    }

    /// Follows redirects to the leader, which later requests go to directly.
    async fn send(&mut self, method: Method, path: &str, body: Vec<u8>) -> anyhow::Result<Bytes> {
        for _ in 0..=REDIRECTS_MAX {
            let name = self.name();
            let unreachable = || format!("cannot reach the Mesos master at {name}");
            let request = self.client.request(method.clone(), self.url.join(path)?);
            let response = request
                .header(CONTENT_TYPE, MediaType::Protobuf.as_str())
                .header(ACCEPT, MediaType::Protobuf.as_str())
                .body(body.clone())
                .send();
            let response = response.await.map_err(reqwest::Error::without_url);
            let response = response.with_context(unreachable)?;
            match response.status() {
                StatusCode::OK => {
                    let body = response.bytes().await.map_err(reqwest::Error::without_url);
                    return body.with_context(unreachable);
                }
                StatusCode::TEMPORARY_REDIRECT => {
                    let location = response.headers().get(LOCATION);
                    let leader = location.and_then(|it| self.url.join(it.to_str().ok()?).ok());
                    let leader = leader.with_context(|| self.not_mesos())?;
                    self.url.set_host(leader.host_str())?;
                    let moved = self.url.set_port(leader.port_or_known_default()).ok();
                    moved.with_context(|| self.not_mesos())?;
                }
                StatusCode::UNAUTHORIZED => bail!(
                    "the Mesos master at {name} needs a valid password: use --from \
                     http://PRINCIPAL:SECRET@{name}"
                ),
                StatusCode::FORBIDDEN => {
                    let text = format!("the ACLs of the Mesos master at {name} deny it");
                    return Err(anyhow::Error::msg(NotServed(text)));
                }
                status @ StatusCode::NOT_FOUND => {
                    let text = format!("{}: it responded with {status}", self.not_mesos());
                    return Err(anyhow::Error::msg(NotServed(text)));
                }
                StatusCode::SERVICE_UNAVAILABLE => {
                    bail!("the Mesos master at {name} knows no leader, or is still recovering")
                }
                status => bail!("{}: it responded with {status}", self.not_mesos()),
            }
        }
        bail!("the Mesos masters keep redirecting to each other; try again later")
    }

    /// Returns the address without the secret.
    fn name(&self) -> String {
        let port = self.url.port_or_known_default().unwrap_or(DEFAULT_PORT);
        format!("{}:{port}", self.url.host_str().unwrap_or_default())
    }

    fn not_mesos(&self) -> String {
        format!("{} does not respond like a Mesos master", self.name())
    }
}

fn parse(from: &str) -> anyhow::Result<Url> {
    let has_scheme = from.contains("://");
    let text = match (has_scheme, from.contains(':')) {
        (true, _) => from.to_owned(),
        (false, true) => format!("http://{from}"),
        (false, false) => format!("http://{from}:{DEFAULT_PORT}"),
    };
    let url = Url::parse(&text).ok();
    url.filter(|url| matches!(url.scheme(), "http" | "https"))
        .context("--from must name one Mesos master, such as mesos1:5050 or https://mesos1:5050")
}
