//! The `caprock gateway` process. It is not a member: it runs beside a scheduler, learns the leader
//! from all masters, and forwards every request.

mod masters;
pub(crate) mod stand_in;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use caprock_http::cors::Cors;
use caprock_http::limits::Limits;
use caprock_http::server::{self, AnyBody, any_body};
use caprock_http::{Reply, reply};
use caprock_master_api::route::{self, Endpoint};
use caprock_master_api::{headers, uploads};
use caprock_pki::directory::directory_in;
use caprock_pki::keeper::Start;
use caprock_pki::names::names_of;
use caprock_pki::{Applicant, JoinFlags, Keeper, MasterList};
use caprock_process::invalid_setting::InvalidSetting;
use caprock_process::open_files::{self, Rank};
use caprock_process::own_address::Own;
use caprock_process::supervise;
use caprock_tls::client::StreamedBody;
use caprock_tls::{IpNet, Mode, Role, Tls};
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;

use super::libmesos::{self, Drivers};
use super::zookeeper::{self, ZooKeeperFlags};
use super::{Gateway, GatewaySettings, LeaderAddress};
use crate::{access, relay};
use masters::MembersFile;
use stand_in::StandIn;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// A session cannot be repeated, and its handshake waits behind those of all others in a burst.
const RELAY_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long open requests may take to finish at shutdown.
const DRAIN: Duration = Duration::from_millis(500);

/// Settings of a gateway process.
#[derive(Debug, Clone)]
pub struct GatewayConfig {
    pub listen: SocketAddr,
    /// The `host:port` of the masters to start with. They name the other members.
    pub masters: Vec<String>,
    /// How long a request waits for a leader before it fails with 503.
    pub hold_ms: u64,
    /// How long a scheduler's stream waits for the next leader.
    pub stream_wait_ms: u64,
    /// The number of events buffered for a slow scheduler before it is disconnected.
    pub scheduler_event_buffer: usize,
    pub limits: Limits,
    /// The web origins that may use the API.
    pub cors_allow_origin: Cors,
    pub tls: caprock_tls::Flags,
    pub join: JoinFlags,
    /// The address that schedulers connect to, if it differs from `listen`.
    pub advertise: Option<String>,
    pub zookeeper: ZooKeeperFlags,
    /// The directory for the certificate, the list of members and the records of drivers.
    pub data_dir: PathBuf,
}

impl GatewayConfig {
    /// Returns the default settings for these addresses.
    pub fn new(listen: SocketAddr, masters: Vec<String>) -> Self {
        Self {
            listen,
            masters,
            hold_ms: 5_000,
            stream_wait_ms: 60_000,
            scheduler_event_buffer: 8_192,
            limits: Limits::default(),
            cors_allow_origin: Cors::default(),
            tls: caprock_tls::Flags::default(),
            join: JoinFlags::default(),
            advertise: None,
            zookeeper: ZooKeeperFlags::default(),
            data_dir: "caprock-gateway".into(),
        }
    }
}

struct Service {
    gateway: Gateway,
    drivers: Arc<Drivers>,
    relay: relay::Relay,
    stand_in: StandIn,
}

impl server::Service for Service {
    fn limits(&self) -> &Limits {
        &self.gateway.settings.limits
    }

    fn rank(&self, _: &Request<Incoming>) -> Rank {
        Rank::Client
    }

    async fn answer(&self, request: Request<Incoming>) -> Response<AnyBody> {
        self.handle(request).await.map(any_body)
    }
}

impl Service {
    async fn handle(&self, request: Request<Incoming>) -> Reply {
        if caprock_libprocess::is_message(&request) {
            return self.drivers.handle(request).await;
        }
        if let Err(rejected) = access::admit(&request) {
            return *rejected;
        }
        let (mut parts, body) = request.into_parts();
        // This gateway must not vouch for a principal that another gateway's key has named.
        parts.headers.remove(headers::FORWARDED_BY);
        headers::adopt_standard_key(&mut parts.headers);
        let endpoint = route::find(parts.uri.path()).map(|route| route.endpoint);
        // This reports the gateway's own health, not that of the cluster.
        if endpoint == Ok(Endpoint::Health) {
            return reply::empty(StatusCode::OK);
        }
        // The console has to load without a leader, to say that there is none.
        if matches!(parts.method, Method::GET | Method::HEAD)
            && let Ok(path) = route::normalize(parts.uri.path())
            && let Some(asset) = caprock_console::asset(&path, &parts.headers)
        {
            return asset.map(reply::full);
        }
        if endpoint == Ok(Endpoint::AgentProxy) {
            return relay::through_master(&self.relay, &self.gateway, &parts, body).await;
        }
        if uploads::is_archive(&parts) {
            return Box::pin(self.gateway.forward_stream(parts, StreamedBody::new(body))).await;
        }
        let body = match uploads::read_body(&parts, body, &self.gateway.settings.limits).await {
            Ok(body) => body,
            Err(refused) => return *refused,
        };
        let (gateway, endpoint) = (&self.gateway, endpoint.ok());
        self.stand_in.answer(gateway, endpoint, parts, body).await
    }
}

/// Runs a gateway until `shutdown` completes.
///
/// # Errors
/// Returns a one-line error about a setting, the port or the certificate.
pub async fn run(
    config: GatewayConfig,
    shutdown: impl Future<Output = ()> + Send,
) -> anyhow::Result<()> {
    boxed(config, Box::pin(shutdown)).await
}

/// Boxes the future so that it is compiled in this crate, which is optimised for speed. The
/// binary's crate is optimised for size.
#[inline(never)]
fn boxed(config: GatewayConfig, shutdown: BoxFuture<'_, ()>) -> BoxFuture<'_, anyhow::Result<()>> {
    Box::pin(run_until(config, shutdown))
}

async fn run_until(config: GatewayConfig, shutdown: BoxFuture<'_, ()>) -> anyhow::Result<()> {
    if config.masters.is_empty() {
        bail!(InvalidSetting("no master addresses: set --masters".into()));
    }
    open_files::raise()?;
    let listener = server::bind(config.listen)
        .with_context(|| format!("cannot listen on {}", config.listen))?;
    let settings = GatewaySettings {
        name: format!("gateway-{}", listener.local_addr()?),
        hold: Duration::from_millis(config.hold_ms),
        stream_wait: Duration::from_millis(config.stream_wait_ms),
        event_buffer: config.scheduler_event_buffer,
        limits: config.limits.clone(),
    };
    let tls = config.tls.start()?;
    let of_clients = for_clients(tls.clone(), config.tls.tls);
    // Gateways without certificates may share a directory, as they do by default.
    let own_path = |name: &str| {
        config
            .data_dir
            .join(format!("{name}-{}", config.listen.port()))
    };
    let file = MembersFile::new(own_path("members"), &config.masters);
    let members = file.load();
    let known = MasterList::new([&config.masters[..], &members.addresses].concat());
    let mut request = certificate_request(&config, known.clone())?;
    // A gateway without a certificate may have stored nothing, so only the masters can show that it
    // cannot have joined through the wide opening.
    let has_proof =
        request.token.is_some() || request.is_certified || request.directory.identity().exists();
    if !has_proof && !config.tls.is_open() && config.tls.tls != Some(Mode::Require) {
        request.was_member = !masters::refuse_strangers(&config.masters).await?;
    }
    request.connect_as_before(&tls);
    if let Some(keeper) = Keeper::start(request.clone(), tls.clone()).await? {
        tokio::spawn(supervise::essential("certificate", keeper.run()));
    } else if request.was_member {
        let enrolled = Keeper::enroll(request, tls.clone());
        tokio::spawn(async move {
            if let Some(keeper) = enrolled.await {
                supervise::essential("certificate", keeper.run()).await;
            }
        });
    }
    let link = tls.link(Role::Master).with_timeout(CONNECT_TIMEOUT);
    let (link, given) = link.with_addresses(&config.masters);
    let leadership = masters::follow(given, members, file, known, link.clone());
    let relay = relay::Relay::new(link.clone().with_timeout(RELAY_CONNECT_TIMEOUT));
    let gateway = Gateway::new(settings, LeaderAddress::new(leadership.clone()), link);
    let directory = own_path("drivers");
    let advertised = advertised(&config, listener.local_addr()?).await;
    let (drivers, _sessions) = Drivers::start(gateway.clone(), directory, advertised, true)?;
    let own = advertised.unwrap_or(listener.local_addr()?);
    let _announcement = zookeeper::start(&config.zookeeper, own, None, leadership)?;
    let stopping = gateway.clone();
    let shutdown = async move {
        shutdown.await;
        stopping.close();
    };
    let service = Service {
        gateway,
        drivers,
        relay,
        stand_in: StandIn {
            advertise: config.advertise.clone(),
            advertised,
        },
    };
    tracing::info!(listen = %config.listen, masters = ?config.masters, "gateway started");
    let cors = config.cors_allow_origin;
    server::serve(listener, service, of_clients, cors, shutdown, DRAIN).await;
    Ok(())
}

/// Returns the TLS settings of the gateway's port. Plaintext gives a client no rights, because the
/// leader authenticates every request.
fn for_clients(tls: Tls, flag: Option<Mode>) -> Tls {
    match flag {
        None => tls.with_plain_text_from_here(),
        Some(Mode::Allow | Mode::Off) => tls.with_plaintext_networks(&everywhere()),
        Some(Mode::Require) => tls,
    }
}

fn everywhere() -> Vec<IpNet> {
    let all: [IpAddr; 2] = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    all.map(|it| IpNet::new_assert(it, 0)).into()
}

/// Returns the numeric form of `--advertise`.
async fn advertised(config: &GatewayConfig, bound: SocketAddr) -> Option<SocketAddr> {
    let own = Own {
        advertised: config.advertise.clone()?,
        bound,
        masters: config.masters.clone(),
    };
    libmesos::advertised(Some(&own.advertised), own.published().await.address.ip())
}

/// Returns the settings with which the gateway obtains its certificate.
fn certificate_request(config: &GatewayConfig, masters: MasterList) -> anyhow::Result<Start> {
    let mut names = names_of(&config.listen.to_string(), None);
    // The gateway sends its clients to the advertised address, so they will verify that name.
    if let Some(advertise) = &config.advertise {
        names.extend(names_of(advertise, None));
        names.sort();
        names.dedup();
    }
    Ok(Start {
        directory: directory_in(&config.data_dir),
        token: config.join.token()?,
        was_member: false,
        applicant: Applicant {
            role: Role::Gateway,
            id: None,
            names,
        },
        masters,
        is_certified: config.tls.tls_cert.is_some(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_has_the_advertised_address() {
        let config = GatewayConfig {
            advertise: Some("192.0.2.1:5060".to_owned()),
            ..GatewayConfig::new("0.0.0.0:5060".parse().unwrap(), Vec::new())
        };
        let request = certificate_request(&config, MasterList::default()).unwrap();
        let names = request.applicant.names;
        assert!(names.iter().any(|name| name == "192.0.2.1"));
        assert!(names.iter().any(|name| name == "localhost"));
    }
}
