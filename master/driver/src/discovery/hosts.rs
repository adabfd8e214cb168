//! The addresses of masters, agents and schedulers that are known only by host name.

use std::net::{IpAddr, SocketAddr};

use caprock_process::own_address::means_this_machine;
use caprock_resolver::Trouble;

#[derive(Debug)]
pub struct Hosts {
    /// The IP address that this master publishes.
    own: IpAddr,
}

impl Hosts {
    pub fn new(own: IpAddr) -> Self {
        Self { own }
    }

    /// Returns the last addresses of a name, or `None` until its first lookup has finished.
    pub fn get(&self, name: &str) -> Option<Vec<IpAddr>> {
        let address = with_port(name);
        let found = caprock_resolver::prefetch(&address);
        let is_known =
            !found.is_empty() || caprock_resolver::trouble(&address) == Some(Trouble::Failed);
        is_known.then(|| for_others(name, found.iter().map(SocketAddr::ip), self.own))
    }
}

/// Waits for the first lookup of a name.
pub async fn first_lookup(name: &str) {
    if let Err(error) = caprock_resolver::resolve(&with_port(name)).await {
        tracing::warn!(name, %error, "cannot resolve a host name for a DNS answer");
    }
}

fn with_port(name: &str) -> String {
    format!("{name}:0")
}

/// Replaces the loopback addresses to which this machine resolves its own name. A master that
/// publishes loopback itself has a cluster on one machine, where they are right.
fn for_others(name: &str, found: impl Iterator<Item = IpAddr>, own: IpAddr) -> Vec<IpAddr> {
    let is_hidden = |ip: &IpAddr| means_this_machine(name, *ip) && !own.is_loopback();
    let (hidden, mut published): (Vec<_>, Vec<_>) = found.partition(is_hidden);
    if published.is_empty() && !hidden.is_empty() {
        published.push(own);
    }
    published
}
