//! A UDP socket that responds from the address at which a request arrived. On a socket bound to
//! 0.0.0.0 the kernel would choose the address by its routes, and clients discard a response from
//! another address (RFC 2181, section 4.1).

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};

use quinn_udp::{RecvMeta, Transmit, UdpSocketState};
use tokio::io::Interest;
use tokio::net::UdpSocket;

#[derive(Debug)]
pub(super) struct Socket {
    socket: UdpSocket,
    state: UdpSocketState,
}

/// The two ends of a datagram.
#[derive(Debug, Clone, Copy)]
pub(super) struct Path {
    pub client: SocketAddr,
    local: Option<IpAddr>,
}

impl Socket {
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        let socket = UdpSocket::bind(address).await?;
        let state = UdpSocketState::new((&socket).into())?;
        Ok(Self { socket, state })
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Waits for datagrams. The kernel may deliver several of one client together.
    pub async fn receive(&self, buffer: &mut [u8]) -> io::Result<(Vec<Vec<u8>>, Path)> {
        let mut meta = [RecvMeta::default()];
        let receive = || {
            let mut buffers = [IoSliceMut::new(&mut *buffer)];
            (self.state).recv((&self.socket).into(), &mut buffers, &mut meta)
        };
        self.socket.async_io(Interest::READABLE, receive).await?;
        let [meta] = meta;
        let datagrams = buffer[..meta.len].chunks(meta.stride.max(1));
        let path = Path {
            client: meta.addr,
            local: meta.dst_ip,
        };
        Ok((datagrams.map(<[u8]>::to_vec).collect(), path))
    }

    pub async fn respond(&self, path: Path, contents: &[u8]) -> io::Result<()> {
        let transmit = Transmit {
            destination: path.client,
            ecn: None,
            contents,
            segment_size: None,
            src_ip: path.local,
        };
        let send = || self.state.try_send((&self.socket).into(), &transmit);
        self.socket.async_io(Interest::WRITABLE, send).await
    }
}
