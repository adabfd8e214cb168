//! Caches the addresses of masters, agents and schedulers that are known only by host name.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::watch;

/// After this time a name is resolved again in the background.
const FRESH: Duration = Duration::from_secs(10);
/// A name that was not asked for during this time is forgotten.
const KEPT: Duration = Duration::from_secs(600);

/// The addresses of a name; none until its first lookup has finished.
pub type Addresses = watch::Receiver<Option<Vec<IpAddr>>>;

/// The time of the last lookup of each name, and its result.
#[derive(Debug, Default)]
pub struct Hosts(Mutex<HashMap<String, (Instant, Addresses)>>);

impl Hosts {
    /// Returns the cached addresses of a name, and starts a lookup if they are stale.
    pub fn get(&self, name: &str) -> Addresses {
        let mut names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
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
        let name = name.to_owned();
        tokio::spawn(async move {
            let found = match tokio::net::lookup_host((name.as_str(), 0)).await {
                Ok(found) => found.map(|address| address.ip()).collect(),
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
