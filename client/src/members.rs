//! What the clones of one [`Masters`](crate::Masters) have learned about their cluster, and how a
//! program can keep it for its next run.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::OnceLock;

use caprock_quorum::directory::{Announcement, Directory, Ends, MEMBERS_HEADER, Membership};
use caprock_resolver::without_ip;
use http::Response;
use hyper_util::client::legacy::connect::HttpInfo;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

static STORE: OnceLock<&'static dyn Store> = OnceLock::new();

/// The members that one list of addresses has led to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stored {
    pub cluster_id: String,
    pub members: Vec<String>,
    /// The address that answered last.
    pub last: String,
}

/// Keeps the members from one process to the next. A key is the result of [`key_of`].
pub trait Store: Sync {
    /// Returns the entry with this key.
    fn load(&self, key: &str) -> Option<Stored>;
    /// Replaces the entry with this key. It is called only when the entry changes.
    fn save(&self, key: &str, stored: &Stored);
}

/// Makes all clients of this process use a store. Later calls have no effect.
pub fn keep_in(store: &'static dyn Store) {
    STORE.get_or_init(|| store);
}

/// Returns the key for a list of given addresses, whatever their order.
pub fn key_of(given: &[String]) -> String {
    let mut sorted = given.to_vec();
    sorted.sort();
    sorted.join(",")
}

#[derive(Debug)]
pub(crate) struct Members {
    /// It holds names, whereas the other fields tell the servers behind one name apart.
    pub directory: Directory,
    /// The server at which requests start, if the directory's first address has several.
    preferred: Option<String>,
    /// When each address last sent any response.
    pub answered_at: BTreeMap<String, Instant>,
    /// When each address last reported that it is ready.
    pub ready_at: BTreeMap<String, Instant>,
    /// The ID of the member that last answered at each address.
    pub ids: BTreeMap<String, u64>,
    pub has_reached_a_master: bool,
    /// The key in the store, or `None` if nothing may be learned.
    key: Option<String>,
    saved: Stored,
}

impl Members {
    pub fn new(given: Vec<String>, learns: bool) -> Self {
        let key = learns.then(|| key_of(&given));
        let stored = key.as_ref().and_then(|key| STORE.get()?.load(key));
        let saved = stored.unwrap_or_else(|| Stored {
            last: given[0].clone(),
            ..Stored::default()
        });
        let mut directory = Directory::new(given);
        let learned = Membership {
            cluster_id: saved.cluster_id.clone(),
            addresses: saved.members.clone(),
        };
        directory.restore(learned, &saved.last);
        Self {
            directory,
            preferred: None,
            answered_at: BTreeMap::new(),
            ready_at: BTreeMap::new(),
            ids: BTreeMap::new(),
            has_reached_a_master: false,
            key,
            saved,
        }
    }

    /// Returns one address for each master, starting with the preferred one.
    pub fn servers(&self) -> Vec<String> {
        let mut servers = Vec::new();
        for address in self.directory.in_order() {
            // A learned address is that of one member, however many networks it is on.
            if self.directory.is_given(&address) {
                servers.extend(caprock_resolver::servers(&address));
            } else {
                caprock_resolver::prefetch(&address);
                servers.push(address);
            }
        }
        let is_preferred = |it: &String| Some(it) == self.preferred.as_ref();
        let first = servers.iter().position(is_preferred);
        servers.rotate_left(first.unwrap_or_default());
        servers
    }

    /// Learns from a response.
    pub fn note<B>(&mut self, address: &str, response: &Response<B>) {
        self.answered_at.insert(address.to_owned(), Instant::now());
        let header = response.headers().get(MEMBERS_HEADER);
        self.has_reached_a_master |= header.is_some();
        // A master that cannot serve may have an outdated list.
        let status = response.status();
        if self.key.is_none() || !(status.is_success() || status.is_redirection()) {
            return;
        }
        let announced = header.and_then(|it| Announcement::parse(it.to_str().ok()?));
        let member = announced.as_ref().and_then(|it| it.member);
        self.ids.extend(member.map(|id| (address.to_owned(), id)));
        let text = |it: SocketAddr| SocketAddr::new(it.ip().to_canonical(), it.port()).to_string();
        let ends = response.extensions().get::<HttpInfo>().map(|it| Ends {
            client: text(it.local_addr()),
            server: text(it.remote_addr()),
        });
        let name = without_ip(address);
        self.directory.learn(&name, announced, ends.as_ref());
        // The name server may be gone by the time that the other members are needed.
        for member in &self.directory.learned().addresses {
            caprock_resolver::prefetch(member);
        }
    }

    /// Starts later requests of this process at this address.
    pub fn start_at(&mut self, address: &str) {
        self.directory.prefer(&without_ip(address));
        self.preferred = Some(address.to_owned());
    }

    /// Starts later requests at this address, also those of later processes.
    pub fn prefer(&mut self, address: &str) {
        self.start_at(address);
        let (Some(store), Some(key)) = (STORE.get(), &self.key) else {
            return;
        };
        let learned = self.directory.learned().clone();
        let current = Stored {
            cluster_id: learned.cluster_id,
            members: learned.addresses,
            last: without_ip(address).into_owned(),
        };
        if current != self.saved {
            store.save(key, &current);
            self.saved = current;
        }
    }
}
