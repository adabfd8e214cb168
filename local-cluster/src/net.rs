//! The network between a cluster's processes. A proxy in front of each master identifies the source
//! of each connection and applies the rules for that pair of processes.
//!
//! All processes are configured with the proxies' addresses. The source is identified by finding
//! the peer socket's owner in /proc, so each pair has its own link without needing privileges or a
//! different member list for each process.

mod line;
mod link;
mod socket_owner;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

pub use line::Line;
pub use link::Rules;

/// The name for processes outside the cluster, such as schedulers and operators.
const OUTSIDE: &str = "outside";

/// All links. It is cheap to clone, and the proxies stop with the runtime.
#[derive(Debug, Clone, Default)]
pub struct Net(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    links: Mutex<BTreeMap<(String, String), watch::Sender<Rules>>>,
    /// Names of the processes by their ids.
    names: Mutex<BTreeMap<u32, String>>,
    postponed: watch::Sender<bool>,
}

impl Net {
    /// Listens on a master's advertised address and forwards connections to its real address.
    pub async fn serve(&self, name: &str, front: SocketAddr, real: SocketAddr) -> Result<()> {
        let listener = TcpListener::bind(front)
            .await
            .with_context(|| format!("cannot bind the proxy of {name} to {front}"))?;
        let (net, name) = (self.clone(), name.to_owned());
        tokio::spawn(async move {
            loop {
                match listener.accept().await {
                    Ok((client, peer)) => {
                        let (net, name) = (net.clone(), name.clone());
                        tokio::spawn(async move { net.connect(client, peer, name, real).await });
                    }
                    // An error such as running out of file descriptors may be temporary.
                    Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
                }
            }
        });
        Ok(())
    }

    async fn connect(self, client: TcpStream, peer: SocketAddr, to: String, real: SocketAddr) {
        let Ok(local) = client.local_addr() else {
            return;
        };
        let mut postponed = self.0.postponed.subscribe();
        if !*postponed.borrow() {
            let rules = self.rules_for(peer, local, &to).await;
            return link::run(client, real, rules).await;
        }
        let own = watch::Sender::new(Rules::default());
        let follow_link = async {
            // Both senders live as long as this network.
            drop(postponed.wait_for(|postponed| !postponed).await.map(|_| ()));
            let mut link = self.rules_for(peer, local, &to).await;
            let born = link.borrow().resets;
            link.mark_changed();
            while link.changed().await.is_ok() {
                let mut rules = link.borrow_and_update().clone();
                rules.resets -= born;
                own.send_replace(rules);
            }
        };
        tokio::select! {
            () = link::run(client, real, own.subscribe()) => {}
            () = follow_link => {}
        }
    }

    /// Identifies the process that has opened a connection, and returns the rules of its link.
    async fn rules_for(
        &self,
        peer: SocketAddr,
        local: SocketAddr,
        to: &str,
    ) -> watch::Receiver<Rules> {
        let names = self.0.names.lock().clone();
        let found = tokio::task::spawn_blocking(move || socket_owner::of(peer, local, &names));
        let from = match found.await {
            Ok(Some(name)) => name,
            Ok(None) | Err(_) => OUTSIDE.to_owned(),
        };
        self.link(&from, to).subscribe()
    }

    /// Sets whether the identification of new connections is postponed. While it is, they are
    /// relayed immediately and follow no rules. They are identified once the setting is cleared.
    pub fn postpone_identification(&self, postponed: bool) {
        self.0.postponed.send_replace(postponed);
    }

    /// Associates a process ID with a name.
    pub fn know(&self, pid: u32, name: &str) {
        self.0.names.lock().insert(pid, name.to_owned());
    }

    /// Forgets a process that has exited.
    pub fn forget(&self, pid: u32) {
        self.0.names.lock().remove(&pid);
    }

    /// Changes the rules of connections that `from` opens to the master `to`.
    pub fn change(&self, from: &str, to: &str, change: impl FnOnce(&mut Rules)) {
        self.link(from, to).send_modify(change);
    }

    /// Returns the rules of connections that `from` opens to the master `to`.
    pub fn rules(&self, from: &str, to: &str) -> Rules {
        self.link(from, to).borrow().clone()
    }

    /// Returns all pairs whose rules were ever changed or used.
    pub fn pairs(&self) -> Vec<(String, String)> {
        self.0.links.lock().keys().cloned().collect()
    }

    /// Heals all links. Stalled connections resume where they stopped.
    pub fn heal(&self) {
        for link in self.0.links.lock().values() {
            link.send_modify(Rules::heal);
        }
    }

    fn link(&self, from: &str, to: &str) -> watch::Sender<Rules> {
        let key = (from.to_owned(), to.to_owned());
        self.0
            .links
            .lock()
            .entry(key)
            .or_insert_with(|| watch::Sender::new(Rules::default()))
            .clone()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn postponed_connection_follows_its_rules_once_it_is_identified() {
        let real = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let front = SocketAddr::from(([127, 0, 0, 1], crate::free_ports(1).unwrap()[0]));
        let (net, address) = (Net::default(), real.local_addr().unwrap());
        net.serve("master", front, address).await.unwrap();
        net.know(std::process::id(), "test");
        net.change("test", "master", |rules| rules.cut = true);
        net.postpone_identification(true);
        let exchange = async {
            let mut client = TcpStream::connect(front).await.unwrap();
            let (mut server, _) = real.accept().await.unwrap();
            client.write_u8(7).await.unwrap();
            assert_eq!(server.read_u8().await.unwrap(), 7);
            net.postpone_identification(false);
            assert!(client.read_u8().await.is_err());
        };
        let limit = Duration::from_secs(30);
        tokio::time::timeout(limit, exchange).await.unwrap();
    }
}
