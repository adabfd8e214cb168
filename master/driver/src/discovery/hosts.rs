//! Caches the addresses of masters, agents and schedulers that are known only by host name.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use caprock_process::own_address::means_this_machine;
use tokio::sync::watch;

/// After this time a name is resolved again in the background.
const FRESH: Duration = Duration::from_secs(10);
/// A name that was not asked for during this time is forgotten.
const KEPT: Duration = Duration::from_secs(600);

/// The addresses of a name; none until its first lookup has finished.
pub type Addresses = watch::Receiver<Option<Vec<IpAddr>>>;

#[derive(Debug)]
pub struct Hosts {
    /// The time of the last lookup of each name, and its result.
    names: Mutex<HashMap<String, (Instant, Addresses)>>,
    /// The IP address that this master publishes.
    own: IpAddr,
}

impl Hosts {
    pub fn new(own: IpAddr) -> Self {
        Self {
            names: Mutex::default(),
            own,
        }
    }

    /// Returns the cached addresses of a name, and starts a lookup if they are stale.
    pub fn get(&self, name: &str) -> Addresses {
        let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        let previous = match names.get(name) {
            Some((at, addresses)) if at.elapsed() < FRESH => return addresses.clone(),
            Some((_, addresses)) => addresses.borrow().clone(),
            None => {
                names.retain(|_, (at, _)| at.elapsed() < KEPT);
                None
            }
        };
        let (sender, addresses) = watch::channel(previous.clone());
        names.insert(name.to_owned(), (Instant::now(), addresses.clone()));
        let (name, own) = (name.to_owned(), self.own);
        tokio::spawn(async move {
            let found = match tokio::net::lookup_host((name.as_str(), 0)).await {
                Ok(found) => for_others(&name, found.map(|address| address.ip()), own),
                Err(error) => {
                    tracing::warn!(name, %error, "cannot resolve a host name for a DNS answer");
                    previous.unwrap_or_default()
                }
            };
            sender.send_replace(Some(found));
        });
        addresses
    }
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
