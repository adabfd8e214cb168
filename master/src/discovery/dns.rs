//! The DNS server of a master: its UDP and TCP sockets.

use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use caprock_discovery::Cluster;
use caprock_discovery::dns::{Response, Server, Transport};
use caprock_http::server;
use caprock_process::open_files::Rank;
use futures::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::forward;
use super::hosts::Hosts;
use crate::config::DnsFlags;
use crate::context::Master;

pub(super) const PACKET_BYTES_MAX: usize = u16::MAX as usize;
/// Limits on concurrent work. Forwarded queries cannot use all slots, so a dead upstream server
/// does not affect queries for the cluster's own names.
const UDP_QUERIES_MAX: usize = 1024;
const FORWARDS_MAX: usize = 256;
const CONNECTIONS_MAX: usize = 256;
/// A TCP connection is closed when one exchange, including the wait for it, takes longer.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an answer waits for the first lookup of a host name.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after a socket error, such as a lack of file descriptors.
const ERROR_PAUSE: Duration = Duration::from_millis(50);

/// The bound sockets.
#[derive(Debug)]
pub struct Sockets(Vec<(UdpSocket, TcpListener)>);

impl Sockets {
    pub async fn bind(flags: &DnsFlags) -> anyhow::Result<Self> {
        let mut sockets = Vec::new();
        for &address in &flags.listen {
            let bound = async {
                let udp = UdpSocket::bind(address).await?;
                let tcp = server::bind(udp.local_addr()?)?;
                io::Result::Ok((udp, tcp))
            };
            let bound = bound.await;
            let advice = match bound.as_ref().map_err(io::Error::kind) {
                Err(io::ErrorKind::PermissionDenied) => {
                    "; ports below 1024 need the capability CAP_NET_BIND_SERVICE"
                }
                Err(io::ErrorKind::AddrInUse) if address.ip().is_unspecified() => {
                    "; a local resolver may use this port, so name one IP address of this host"
                }
                _ => "",
            };
            let failed = || format!("cannot listen on {address} (--dns-listen{advice})");
            sockets.push(bound.with_context(failed)?);
        }
        Ok(Self(sockets))
    }

    /// Answers queries until the result is dropped.
    pub fn serve(self, master: &Arc<Master>) -> JoinSet<()> {
        let flags = &master.config.dns;
        let responder = Arc::new(Responder {
            master: Arc::clone(master),
            server: Server {
                domains: flags.domains.clone(),
                ttl_seconds: flags.ttl_seconds,
                forwards: !flags.forward.is_empty(),
            },
            hosts: Hosts::default(),
            forwards: Semaphore::new(FORWARDS_MAX),
        });
        let mut tasks = JoinSet::new();
        for (udp, tcp) in self.0 {
            if let Ok(address) = udp.local_addr() {
                tracing::info!(%address, "serving DNS");
            }
            tasks.spawn(serve_udp(Arc::clone(&responder), Arc::new(udp)));
            tasks.spawn(serve_tcp(Arc::clone(&responder), tcp));
        }
        tasks
    }
}

struct Responder {
    master: Arc<Master>,
    server: Server,
    hosts: Hosts,
    forwards: Semaphore,
}

impl Responder {
    async fn respond(&self, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let master = &*self.master;
        let catalog = master.discovery.catalog(master).await;
        let masters = master.store.member_addresses().borrow().clone();
        let leadership = master.leadership();
        let cluster = catalog.as_deref().map(|catalog| Cluster {
            catalog,
            masters: &masters,
            leader: leadership.leader().map(|leader| leader.address.as_str()),
        });
        let seed = uuid::Uuid::new_v4().as_u64_pair().1;
        let attempt = || {
            let mut pending = Vec::new();
            let mut resolve = |name: &str| {
                let addresses = self.hosts.get(name);
                let known = addresses.borrow().clone();
                pending.extend(known.is_none().then_some(addresses));
                known.unwrap_or_default()
            };
            let response = (self.server).answer(query, transport, cluster, &mut resolve, seed);
            (response, pending)
        };
        let (mut response, mut pending) = attempt();
        if !pending.is_empty() {
            let lookups = join_all(pending.iter_mut().map(|lookup| lookup.changed()));
            if timeout(RESOLVE_TIMEOUT, lookups).await.is_err() {
                tracing::debug!("answering a DNS query before all host names are resolved");
            }
            response = attempt().0;
        }
        match response {
            Response::Send(bytes) => Some(bytes),
            Response::Ignore => None,
            Response::Forward { on_failure } => {
                let Ok(_permit) = self.forwards.try_acquire() else {
                    return Some(on_failure);
                };
                let response = forward::ask(&master.config.dns.forward, query, transport).await;
                Some(response.unwrap_or(on_failure))
            }
        }
    }
}

async fn serve_udp(responder: Arc<Responder>, socket: Arc<UdpSocket>) {
    let mut queries = JoinSet::new();
    let mut buffer = vec![0; PACKET_BYTES_MAX];
    loop {
        while queries.try_join_next().is_some() {}
        if queries.len() >= UDP_QUERIES_MAX {
            queries.join_next().await;
        }
        let (length, client) = match socket.recv_from(&mut buffer).await {
            Ok(received) => received,
            Err(error) => {
                tracing::debug!(%error, "cannot receive a DNS query");
                tokio::time::sleep(ERROR_PAUSE).await;
                continue;
            }
        };
        let query = buffer[..length].to_vec();
        let (responder, socket) = (Arc::clone(&responder), Arc::clone(&socket));
        queries.spawn(async move {
            if let Some(response) = responder.respond(&query, Transport::Udp).await
                && let Err(error) = socket.send_to(&response, client).await
            {
                tracing::debug!(%client, %error, "cannot send a DNS response");
            }
        });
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

async fn serve_connection(responder: Arc<Responder>, mut stream: TcpStream) {
    loop {
        let exchange = async {
            let query = read_message(&mut stream).await?;
            let response = responder.respond(&query, Transport::Tcp).await;
            write_message(&mut stream, &response.ok_or(io::ErrorKind::InvalidData)?).await
        };
        if !matches!(timeout(IDLE_TIMEOUT, exchange).await, Ok(Ok(()))) {
            return;
        }
    }
}

pub(super) async fn read_message(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

pub(super) async fn write_message(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    let framed = [&length.to_be_bytes()[..], message].concat();
    stream.write_all(&framed).await
}
