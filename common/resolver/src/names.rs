//! The last addresses of each name, and the threads that look names up.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::Shared;
use parking_lot::Mutex;

/// Further lookups wait for a thread. Only a master with many named agents has that many.
const THREADS_MAX: usize = 256;
/// The names of all agents of the largest cluster fit, so only names that are gone are evicted.
const NAMES_MAX: usize = 131_072;

/// What is wrong with the latest lookup of a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trouble {
    Failed,
    /// It has taken seconds, usually because the first name server does not answer.
    Slow,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Timing {
    /// The age of a result from which a connection starts another lookup.
    pub fresh: Duration,
    /// The same for a name that is only kept ready.
    pub prefetch: Duration,
    /// How long after its start a lookup is awaited although addresses are known. A healthy name
    /// server answers in this time, so the first connection after a move finds the new address.
    pub grace: Duration,
    /// The duration from which a lookup is [`Trouble::Slow`].
    pub slow: Duration,
}

impl Timing {
    pub const DEFAULT: Self = Self {
        fresh: Duration::from_secs(1),
        prefetch: Duration::from_secs(10),
        grace: Duration::from_millis(50),
        slow: Duration::from_secs(2),
    };
}

type System = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// Clones share everything. It belongs to no runtime, because a process may have several.
#[derive(Clone)]
pub(crate) struct Names {
    system: Arc<System>,
    timing: Timing,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    names: BTreeMap<String, Name>,
    /// The lookups that no thread has taken yet.
    queue: VecDeque<(String, oneshot::Sender<()>)>,
    threads: usize,
}

#[derive(Default)]
struct Name {
    /// The result of the last lookup that succeeded, with port 0.
    addresses: Vec<SocketAddr>,
    /// The error of the latest lookup.
    error: Option<String>,
    was_slow: bool,
    finished_at: Option<Instant>,
    /// There is at most one for a name, so a silent name server does not make threads pile up.
    lookup: Option<Lookup>,
}

#[derive(Clone)]
struct Lookup {
    started_at: Instant,
    /// Completes when its sender is dropped.
    finished: Shared<oneshot::Receiver<()>>,
}

impl Names {
    pub fn new(
        system: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
        timing: Timing,
    ) -> Self {
        Self {
            system: Arc::new(system),
            timing,
            state: Arc::default(),
        }
    }

    /// Returns the last addresses of a name, or why it has none.
    pub fn last(&self, name: &str) -> io::Result<Vec<SocketAddr>> {
        let state = self.state.lock();
        let known = state.names.get(name);
        if let Some(known) = known.filter(|it| !it.addresses.is_empty()) {
            return Ok(known.addresses.clone());
        }
        let error = known.and_then(|it| it.error.as_deref());
        let error = error.unwrap_or("no name server has answered");
        Err(io::Error::other(format!("cannot resolve {name}: {error}")))
    }

    pub fn was_looked_up(&self, name: &str) -> bool {
        self.state.lock().names.contains_key(name)
    }

    pub fn trouble(&self, name: &str) -> Option<Trouble> {
        let state = self.state.lock();
        let known = state.names.get(name)?;
        if known.error.is_some() {
            return Some(Trouble::Failed);
        }
        let is_slow = known.was_slow || known.is_overdue(self.timing.slow);
        is_slow.then_some(Trouble::Slow)
    }

    pub fn prefetch(&self, name: &str) {
        // A name that has never resolved, such as that of a new pod, may do so at any moment.
        let max_age = if self.has_addresses(name) {
            self.timing.prefetch
        } else {
            self.timing.fresh
        };
        self.start(name, max_age);
    }

    /// Starts a lookup if one is due, and waits for it if the name has no addresses. It needs no
    /// runtime.
    pub async fn first_lookup(&self, name: &str) {
        if let Some(lookup) = self.start(name, self.timing.fresh)
            && !self.has_addresses(name)
        {
            let _dropped = lookup.finished.await;
        }
    }

    /// Prepares a connection to a name.
    pub async fn refresh(&self, name: &str) {
        self.first_lookup(name).await;
        let lookup = self
            .state
            .lock()
            .names
            .get(name)
            .and_then(|it| it.lookup.clone());
        if let Some(lookup) = lookup
            && let Some(rest) = self.timing.grace.checked_sub(lookup.started_at.elapsed())
        {
            // After the timeout, the last addresses are used.
            let _elapsed = tokio::time::timeout(rest, lookup.finished).await;
        }
    }

    /// Records the result of a lookup.
    pub fn record(&self, name: &str, result: io::Result<Vec<SocketAddr>>) {
        let mut state = self.state.lock();
        let known = state.entry(name);
        let had_failed = known.error.is_some();
        known.was_slow = known.is_overdue(self.timing.slow);
        known.lookup = None;
        known.finished_at = Some(Instant::now());
        match result {
            Ok(found) if found.is_empty() => known.error = Some("it has no address".to_owned()),
            Ok(found) => {
                known.addresses.clear();
                for address in found {
                    // A host that is listed twice in /etc/hosts is still one server.
                    if !known.addresses.contains(&address) {
                        known.addresses.push(address);
                    }
                }
                known.error = None;
            }
            // Even "no such name" keeps the addresses: a name server that has just restarted, or
            // that lists only ready pods, says so about masters that are running.
            Err(error) => known.error = Some(error.to_string()),
        }
        let is_news = !had_failed && !known.addresses.is_empty();
        let error = known.error.clone().filter(|_| is_news);
        // Writing a log line can block, which must not hold up connections.
        drop(state);
        if let Some(error) = error {
            tracing::warn!(
                name,
                error,
                "cannot resolve a name; using its last addresses"
            );
        }
    }

    fn has_addresses(&self, name: &str) -> bool {
        let state = self.state.lock();
        let known = state.names.get(name);
        known.is_some_and(|it| !it.addresses.is_empty())
    }

    /// Starts a lookup unless one is in flight or is more recent than `max_age`. Returns the lookup
    /// that is in flight.
    fn start(&self, name: &str, max_age: Duration) -> Option<Lookup> {
        let mut state = self.state.lock();
        let known = state.entry(name);
        if known.lookup.is_some() || known.finished_at.is_some_and(|at| at.elapsed() < max_age) {
            return known.lookup.clone();
        }
        let (finish, finished) = oneshot::channel();
        let lookup = Lookup {
            started_at: Instant::now(),
            finished: finished.shared(),
        };
        known.lookup = Some(lookup.clone());
        if state.threads < THREADS_MAX {
            // A lookup cannot be cancelled, and a runtime would wait for its blocking threads.
            let names = self.clone();
            let thread = std::thread::Builder::new().name("resolver".to_owned());
            if let Err(error) = thread.spawn(move || names.work()) {
                drop(state);
                self.record(name, Err(error));
                return None;
            }
            state.threads += 1;
        }
        state.queue.push_back((name.to_owned(), finish));
        Some(lookup)
    }

    fn work(&self) {
        loop {
            let mut state = self.state.lock();
            let Some((name, finish)) = state.queue.pop_front() else {
                state.threads -= 1;
                return;
            };
            drop(state);
            self.record(&name, (self.system)(&name));
            drop(finish);
        }
    }
}

impl State {
    fn entry(&mut self, name: &str) -> &mut Name {
        if self.names.len() >= NAMES_MAX && !self.names.contains_key(name) {
            self.evict_older_half();
        }
        self.names.entry(name.to_owned()).or_default()
    }

    fn evict_older_half(&mut self) {
        let mut times: Vec<_> = self.names.values().map(|it| it.finished_at).collect();
        times.sort_unstable();
        let median = times[times.len() / 2];
        self.names
            .retain(|_, it| it.lookup.is_some() || it.finished_at > median);
    }
}

impl Name {
    fn is_overdue(&self, limit: Duration) -> bool {
        let lookup = self.lookup.as_ref();
        lookup.is_some_and(|it| it.started_at.elapsed() >= limit)
    }
}
