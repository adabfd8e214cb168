//! Passes DNS queries for other domains to the servers of `--dns-forward`.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use caprock_discovery::dns::{Relayed, Transport};
use caprock_http::tally::Tally;
use caprock_process::clock;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::dns::{PACKET_BYTES_MAX, read_message, write_message};

/// The limit on concurrent queries. It is below the limit for all queries, so dead servers do not
/// affect the cluster's own names.
const QUERIES_MAX: usize = 256;
/// How long a server has before the next one is asked too.
const HEAD_START: Duration = Duration::from_millis(400);
/// The timeout for one server. It leaves time for several within the 5 seconds that glibc waits.
const TIMEOUT: Duration = Duration::from_secs(3);
/// For how long a slow or unreachable server is asked last.
const DEMOTION_MS: i64 = 30_000;

/// The servers, in the order of the flag.
pub(super) struct Forwarder {
    servers: Vec<Upstream>,
    queries: Semaphore,
    in_flight: Tally<Vec<u8>>,
}

struct Upstream {
    address: SocketAddr,
    demoted_until_ms: AtomicI64,
}

impl Forwarder {
    pub fn new(addresses: &[SocketAddr]) -> Self {
        let upstream = |&address| Upstream {
            address,
            demoted_until_ms: AtomicI64::new(i64::MIN),
        };
        Self {
            servers: addresses.iter().map(upstream).collect(),
            queries: Semaphore::new(QUERIES_MAX),
            in_flight: Tally::default(),
        }
    }

    /// Returns the response for the client, if it gets one.
    pub async fn forward(
        &self,
        query: &[u8],
        transport: Transport,
        on_failure: Vec<u8>,
    ) -> Option<Vec<u8>> {
        // A copy of a query in flight is a retransmission, which the original's response answers,
        // or has come back in a loop, in which it would multiply.
        let Some(_original) = self.in_flight.take(query.to_vec(), 1) else {
            return (transport == Transport::Tcp).then_some(on_failure);
        };
        Some(self.ask(query, transport).await.unwrap_or(on_failure))
    }

    /// Returns the first useful response, or else the last error that a server has sent. The
    /// transport stays the same, so the response fits the client.
    async fn ask(&self, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let _permit = self.queries.try_acquire().ok()?;
        let now = clock::now().0;
        let (mut order, demoted): (Vec<_>, Vec<_>) = (self.servers.iter())
            .partition(|server| server.demoted_until_ms.load(Ordering::Relaxed) <= now);
        order.extend(demoted);
        let mut untried = order.into_iter();
        let (mut asked, mut failure) = (FuturesUnordered::new(), None);
        loop {
            let latest = untried.next();
            asked.extend(latest.map(|server| server.ask(query, transport)));
            tokio::select! {
                biased;
                response = asked.next() => match response {
                    Some(Some(response)) if !response.is_failure => return Some(response.bytes),
                    Some(Some(response)) => failure = Some(response.bytes),
                    Some(None) => {}
                    None => return failure,
                },
                () = sleep(HEAD_START), if latest.is_some() => {
                    latest.into_iter().for_each(Upstream::demote);
                }
            }
        }
    }
}

impl Upstream {
    async fn ask(&self, query: &[u8], transport: Transport) -> Option<Relayed> {
        let exchange = async {
            match transport {
                Transport::Udp => over_udp(self.address, query).await,
                Transport::Tcp => over_tcp(self.address, query).await,
            }
        };
        let result = timeout(TIMEOUT, exchange).await;
        match result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(response) => {
                self.demoted_until_ms.store(i64::MIN, Ordering::Relaxed);
                Some(response)
            }
            Err(error) => {
                tracing::debug!(server = %self.address, %error, "cannot forward a DNS query");
                self.demote();
                None
            }
        }
    }

    fn demote(&self) {
        let until = clock::now().0 + DEMOTION_MS;
        self.demoted_until_ms.store(until, Ordering::Relaxed);
    }
}

async fn over_udp(server: SocketAddr, query: &[u8]) -> io::Result<Relayed> {
    // A new socket has a random port, which makes forged responses hard to guess.
    let socket = match server {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?,
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).await?,
    };
    socket.connect(server).await?;
    socket.send(query).await?;
    loop {
        let mut response = Vec::with_capacity(PACKET_BYTES_MAX);
        socket.recv_buf(&mut response).await?;
        if let Some(response) = Relayed::new(query, response, Transport::Udp) {
            return Ok(response);
        }
    }
}

async fn over_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Relayed> {
    let mut stream = TcpStream::connect(server).await?;
    write_message(&mut stream, query).await?;
    let response = read_message(&mut stream, PACKET_BYTES_MAX).await?;
    Relayed::new(query, response, Transport::Tcp)
        .ok_or_else(|| io::Error::other("the response does not match the query"))
}
