//! The DNS server of a master: answers the queries that arrive over UDP and TCP.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use caprock_discovery::Cluster;
use caprock_discovery::dns::{Response, Server, Transport};
use caprock_master_state::config::DnsFlags;
use caprock_master_state::machine::Leading;
use caprock_process::open_files::Rank;
use caprock_process::supervise;
use futures::future::join_all;
use futures::{StreamExt, stream};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::forward::Forwarder;
use super::hosts::{self, Hosts};
use super::{Discovery, stale, udp};

pub(super) const PACKET_BYTES_MAX: usize = u16::MAX as usize;
/// Limits on concurrent work.
const UDP_QUERIES_MAX: usize = 1024;
const CONNECTIONS_MAX: usize = 256;
const QUERIES_PER_CONNECTION_MAX: usize = 128;
/// A query has a single name of up to 255 bytes, so this leaves ample room for options.
const TCP_QUERY_BYTES_MAX: usize = 4096;
/// A TCP connection is closed when the client takes longer to send a query or to read a response.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an answer waits for the first lookup of a host name.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after a socket error, such as a lack of file descriptors.
const ERROR_PAUSE: Duration = Duration::from_millis(50);

/// Answers the queries of all sockets.
pub(super) struct Responder {
    discovery: Arc<Discovery>,
    hosts: Hosts,
    server: ArcSwap<Server>,
    /// The forwarder, with the addresses that it was created for.
    upstream: ArcSwap<(Vec<SocketAddr>, Forwarder)>,
}

fn server_of(flags: &DnsFlags) -> Server {
    Server {
        domains: flags.domains.clone(),
        ttl_seconds: flags.ttl_seconds,
        forwards: !flags.forward.is_empty(),
    }
}

fn upstream_of(flags: &DnsFlags) -> (Vec<SocketAddr>, Forwarder) {
    (flags.forward.clone(), Forwarder::new(&flags.forward))
}

impl Responder {
    pub fn new(discovery: &Arc<Discovery>, own: IpAddr) -> Self {
        let config = discovery.published.config();
        Self {
            discovery: Arc::clone(discovery),
            hosts: Hosts::new(own),
            server: ArcSwap::from_pointee(server_of(&config.dns)),
            upstream: ArcSwap::from_pointee(upstream_of(&config.dns)),
        }
    }

    /// Applies these settings to later queries.
    pub fn follow(&self, flags: &DnsFlags) {
        if self.upstream.load().0 != flags.forward {
            self.upstream.store(Arc::new(upstream_of(flags)));
        }
        self.server.store(Arc::new(server_of(flags)));
    }

    /// Adds the tasks that answer the queries of these sockets.
    pub fn serve(
        self: &Arc<Self>,
        (udp, tcp): (udp::Socket, TcpListener),
        tasks: &mut JoinSet<()>,
    ) {
        if let Ok(address) = udp.local_addr() {
            tracing::info!(%address, "serving DNS");
        }
        let udp = serve_udp(Arc::clone(self), Arc::new(udp));
        tasks.spawn(supervise::essential("DNS over UDP", udp));
        let tcp = serve_tcp(Arc::clone(self), tcp);
        tasks.spawn(supervise::essential("DNS over TCP", tcp));
    }

    async fn respond(&self, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let (discovery, server) = (&*self.discovery, self.server.load_full());
        let defers = discovery.standing().await.defers_to_others();
        let catalog = discovery.catalog().await;
        let masters = discovery.store.member_addresses().borrow().clone();
        let leadership = discovery.store.current_leadership();
        let cluster = catalog.as_deref().map(|catalog| Cluster {
            catalog,
            masters: &masters,
            leader: leadership.leader().map(|leader| leader.address.as_str()),
        });
        let seed = uuid::Uuid::new_v4().as_u64_pair().1;
        let attempt = || {
            let mut pending = Vec::new();
            let mut resolve = |name: &str| {
                let known = self.hosts.get(name);
                pending.extend(known.is_none().then(|| name.to_owned()));
                known.unwrap_or_default()
            };
            let response = server.answer(query, transport, cluster, &mut resolve, seed);
            (response, pending)
        };
        let (mut response, pending) = attempt();
        if !pending.is_empty() {
            let lookups = join_all(pending.iter().map(|name| hosts::first_lookup(name)));
            if timeout(RESOLVE_TIMEOUT, lookups).await.is_err() {
                tracing::debug!("answering a DNS query before all host names are resolved");
            }
            response = attempt().0;
        }
        match response {
            Response::Send(bytes) if defers || stale::is_stale(&discovery.published) => {
                tokio::time::sleep(stale::DELAY).await;
                let records = stale::weaken(bytes).filter(|_| !defers);
                records.or_else(|| stale::failure(&server, query, transport))
            }
            Response::Send(bytes) => {
                if stale::may_be_behind(&discovery.published) {
                    tokio::time::sleep(stale::DELAY).await;
                }
                Some(bytes)
            }
            Response::Ignore => None,
            Response::Forward { on_failure } => {
                let upstream = self.upstream.load_full();
                upstream.1.forward(query, transport, on_failure).await
            }
        }
    }
}

async fn serve_udp(responder: Arc<Responder>, socket: Arc<udp::Socket>) {
    let mut queries = JoinSet::new();
    let mut buffer = vec![0; PACKET_BYTES_MAX];
    loop {
        while queries.try_join_next().is_some() {}
        while queries.len() >= UDP_QUERIES_MAX {
            queries.join_next().await;
        }
        let (datagrams, path) = match socket.receive(&mut buffer).await {
            Ok(received) => received,
            Err(error) => {
                tracing::debug!(%error, "cannot receive a DNS query");
                tokio::time::sleep(ERROR_PAUSE).await;
                continue;
            }
        };
        for query in datagrams {
            let (responder, socket) = (Arc::clone(&responder), Arc::clone(&socket));
            queries.spawn(async move {
                if let Some(response) = responder.respond(&query, Transport::Udp).await
                    && let Err(error) = socket.respond(path, &response).await
                {
                    tracing::debug!(client = %path.client, %error, "cannot send a DNS response");
                }
            });
        }
    }
}

async fn serve_tcp(responder: Arc<Responder>, listener: TcpListener) {
    let mut connections = JoinSet::new();
    loop {
        let accepted = listener.accept().await;
        while connections.try_join_next().is_some() {}
        match accepted {
            // The last file descriptors are reserved for agents and other masters.
            Ok((stream, _))
                if connections.len() < CONNECTIONS_MAX
                    && Rank::needed_for(stream.as_raw_fd()) == Some(Rank::Client) =>
            {
                connections.spawn(serve_connection(Arc::clone(&responder), stream));
            }
            Ok((_, client)) => tracing::debug!(%client, "too many DNS connections"),
            Err(error) => {
                tracing::debug!(%error, "cannot accept a DNS connection");
                tokio::time::sleep(ERROR_PAUSE).await;
            }
        }
    }
}

/// Answers the queries of a connection concurrently, so that none waits behind a forwarded one
/// (RFC 7766, section 6.2.1.1).
async fn serve_connection(responder: Arc<Responder>, stream: TcpStream) {
    let (reader, mut writer) = stream.into_split();
    let queries = stream::unfold(reader, |mut reader| async move {
        let query = timeout(IDLE_TIMEOUT, read_message(&mut reader, TCP_QUERY_BYTES_MAX));
        let query = query.await.ok()?.ok()?;
        Some((query, reader))
    });
    let responses = queries.map(|query| {
        let responder = Arc::clone(&responder);
        async move { responder.respond(&query, Transport::Tcp).await }
    });
    let mut responses = pin!(responses.buffer_unordered(QUERIES_PER_CONNECTION_MAX));
    while let Some(Some(response)) = responses.next().await {
        let written = timeout(IDLE_TIMEOUT, write_message(&mut writer, &response)).await;
        if !matches!(written, Ok(Ok(()))) {
            return;
        }
    }
}

pub(super) async fn read_message(
    stream: &mut (impl AsyncRead + Unpin),
    bytes_max: usize,
) -> io::Result<Vec<u8>> {
    let length = usize::from(stream.read_u16().await?);
    if length > bytes_max {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut message = vec![0; length];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

pub(super) async fn write_message(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &[u8],
) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    let framed = [&length.to_be_bytes()[..], message].concat();
    stream.write_all(&framed).await
}
