//! Opens a TCP connection to a port of a container, from inside its network.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use caprock_model::ContainerId;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::oneshot;

use super::state::Containerizer;

/// A full accept queue delays a connection by several seconds. The masters wait for longer.
const TIMEOUT: Duration = Duration::from_secs(18);

impl Containerizer {
    /// Connects to a port on the loopback address, or else on the container's own address.
    /// `namespace` is the container's network, unless it uses the host's.
    pub async fn connect(
        &self,
        container: &ContainerId,
        namespace: Option<PathBuf>,
        port: u16,
    ) -> io::Result<TcpStream> {
        let own = self.address_of(container).and_then(|it| it.parse().ok());
        let others = [Some(IpAddr::V6(Ipv6Addr::LOCALHOST)), own];
        let attempts = async {
            let first = dial(namespace.clone(), Ipv4Addr::LOCALHOST.into(), port).await;
            if (first.as_ref()).is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused) {
                for address in others.into_iter().flatten() {
                    if let Ok(stream) = dial(namespace.clone(), address, port).await {
                        return Ok(stream);
                    }
                }
            }
            first
        };
        tokio::time::timeout(TIMEOUT, attempts).await?
    }
}

async fn dial(namespace: Option<PathBuf>, address: IpAddr, port: u16) -> io::Result<TcpStream> {
    let socket = match namespace {
        None => new_socket(address)?,
        // A namespace applies to a whole thread, and a socket stays in the one that created it.
        Some(namespace) => {
            let (sender, created) = oneshot::channel();
            let create = move || drop(sender.send(new_socket_in(&namespace, address)));
            std::thread::Builder::new().spawn(create)?;
            created.await.map_err(io::Error::other)??
        }
    };
    // This fails for an address of another machine, such as that of a NAT in front of the agent.
    socket.bind((address, 0).into())?;
    let stream = socket.connect((address, port).into()).await?;
    // The kernel connects a socket to itself if it has chosen the port that nothing listens on.
    if stream.local_addr()? == stream.peer_addr()? {
        return Err(ErrorKind::ConnectionRefused.into());
    }
    stream.set_nodelay(true)?;
    Ok(stream)
}

fn new_socket_in(namespace: &Path, address: IpAddr) -> io::Result<TcpSocket> {
    let file = File::open(namespace)?;
    move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))?;
    new_socket(address)
}

fn new_socket(address: IpAddr) -> io::Result<TcpSocket> {
    match address {
        IpAddr::V4(_) => TcpSocket::new_v4(),
        IpAddr::V6(_) => TcpSocket::new_v6(),
    }
}
