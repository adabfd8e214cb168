//! The sockets of the DNS server, which follow the setting `dns-listen`.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use caprock_http::server;
use caprock_master_state::config::DnsFlags;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::dns::Responder;
use super::{Discovery, udp};

/// The pause before another attempt to bind an address.
const RETRY: Duration = Duration::from_secs(2);

/// The sockets for the addresses in this master's own flag.
#[derive(Debug)]
pub struct Sockets(Vec<(SocketAddr, (udp::Socket, TcpListener))>);

impl Sockets {
    /// Binds them at the start, so that a mistake in the flag stops the master.
    pub async fn bind(flags: &DnsFlags) -> anyhow::Result<Self> {
        let mut sockets = Vec::new();
        for &address in &flags.listen {
            sockets.push((address, bind(address).await?));
        }
        Ok(Self(sockets))
    }
}

async fn bind(address: SocketAddr) -> anyhow::Result<(udp::Socket, TcpListener)> {
    let bound = async {
        let udp = udp::Socket::bind(address).await?;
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
    bound.with_context(|| format!("cannot listen on {address} (--dns-listen{advice})"))
}

/// Answers queries on the addresses that are in effect, until the task is aborted.
pub(super) async fn run(discovery: Arc<Discovery>, sockets: Sockets, own: IpAddr) {
    let mut changes = discovery.published.settings.watch();
    let responder = Arc::new(Responder::new(&discovery, own));
    let mut served = BTreeMap::<SocketAddr, JoinSet<()>>::new();
    for (address, bound) in sockets.0 {
        responder.serve(bound, served.entry(address).or_default());
    }
    loop {
        let config = Arc::clone(&changes.borrow_and_update());
        responder.follow(&config.dns);
        // The old sockets close first, because a new address may have the same port.
        let obsolete = served.extract_if(.., |address, _| !config.dns.listen.contains(address));
        for (address, mut tasks) in Vec::from_iter(obsolete) {
            tasks.shutdown().await;
            tracing::info!(%address, "no longer serving DNS");
        }
        let mut failure = None;
        for &address in &config.dns.listen {
            if served.contains_key(&address) {
                continue;
            }
            match bind(address).await {
                Ok(bound) => responder.serve(bound, served.entry(address).or_default()),
                Err(error) => failure = Some(Arc::new(format!("{error:#}"))),
            }
        }
        let before = discovery.failure.swap(failure.clone());
        if let Some(error) = failure.as_deref().filter(|_| before != failure) {
            tracing::error!(%error, "cannot serve DNS; retrying");
        }
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(RETRY), if failure.is_some() => {}
        }
    }
}
