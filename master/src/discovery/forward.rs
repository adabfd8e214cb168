//! Passes DNS queries for other domains to the servers of `--dns-forward`.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use caprock_discovery::dns::Transport;
use tokio::net::{TcpStream, UdpSocket};

use super::dns::{PACKET_BYTES_MAX, read_message, write_message};

/// The timeout for one server. It is short enough to try a second one within the 5 seconds that
/// glibc waits.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the first response. The transport stays the same, so the response fits the client.
pub async fn ask(servers: &[SocketAddr], query: &[u8], transport: Transport) -> Option<Vec<u8>> {
    for &server in servers {
        let exchange = async {
            match transport {
                Transport::Udp => over_udp(server, query).await,
                Transport::Tcp => over_tcp(server, query).await,
            }
        };
        let result = tokio::time::timeout(TIMEOUT, exchange).await;
        match result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(response) => return Some(response),
            Err(error) => tracing::debug!(%server, %error, "cannot forward a DNS query"),
        }
    }
    None
}

async fn over_udp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    // A new socket has a random port, which makes forged responses hard to guess.
    let socket = match server {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?,
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).await?,
    };
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut response = Vec::with_capacity(PACKET_BYTES_MAX);
    // The first two bytes are the ID of the query.
    while response.get(..2) != query.get(..2) {
        response.clear();
        socket.recv_buf(&mut response).await?;
    }
    Ok(response)
}

async fn over_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    write_message(&mut stream, query).await?;
    read_message(&mut stream).await
}
