//! Serves `caprock-discovery` over DNS and to `GET /services`, from this member's own registry.

mod dns;
pub(crate) mod environment;
mod forward;
mod hosts;
mod listeners;
mod stale;
mod udp;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use caprock_discovery::Catalog;
use caprock_master_state::chores::restarting;
use caprock_master_state::machine::RegistryStore;
use caprock_master_state::published::{Published, Standing};
use caprock_process::supervise;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

pub use listeners::Sockets;

/// How often the catalog is updated in the background, so that a query has few changes to apply.
const UPDATE_INTERVAL: Duration = Duration::from_millis(500);
/// For how long a member that has just started, and may be far behind, sends clients to the other
/// members. The period ends early once the member has caught up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a lookup waits for a member that is about to be current again.
const RESUME_TIMEOUT: Duration = Duration::from_millis(1_500);
const RESUME_POLL: Duration = Duration::from_millis(10);

/// The catalog of a master. It is built on first use, so it costs nothing in clusters that do not
/// use service discovery.
#[derive(Debug)]
pub struct Discovery {
    store: RegistryStore,
    published: Arc<Published>,
    catalog: Arc<ArcSwapOption<Catalog>>,
    updating: Arc<Mutex<()>>,
    started: Instant,
    was_ready: AtomicBool,
    failure: ArcSwapOption<String>,
}

impl Discovery {
    pub fn new(store: RegistryStore, published: Arc<Published>) -> Self {
        Self {
            store,
            published,
            catalog: Arc::default(),
            updating: Arc::default(),
            started: Instant::now(),
            was_ready: AtomicBool::new(false),
            failure: ArcSwapOption::empty(),
        }
    }

    /// Returns why this master does not serve DNS on an address of `dns-listen`.
    pub fn dns_failure(&self) -> Option<String> {
        self.failure.load_full().map(Arc::unwrap_or_clone)
    }

    /// Returns the standing of any catalog that is read afterwards. It waits briefly for a member
    /// that has just resumed, or has just regained its leader.
    pub async fn standing(&self) -> Standing {
        let started = Instant::now();
        loop {
            let standing = self.published.standing();
            let may_improve = standing == Standing::Resuming
                || (standing.defers_to_others() && self.store.readiness().is_ok());
            if !may_improve || started.elapsed() >= RESUME_TIMEOUT {
                return standing;
            }
            tokio::time::sleep(RESUME_POLL).await;
        }
    }

    /// Returns the catalog of the published registry, or none if this member has no usable state.
    pub async fn catalog(&self) -> Option<Arc<Catalog>> {
        let registry = self.published.registry_to_keep();
        if registry.cluster_id().is_none() || !self.has_caught_up() {
            return None;
        }
        let current = || {
            let catalog = self.catalog.load_full();
            catalog.filter(|catalog| catalog.registry().applied() >= registry.applied())
        };
        if let Some(catalog) = current() {
            return Some(catalog);
        }
        let updating = Arc::clone(&self.updating).lock_owned().await;
        if let Some(catalog) = current() {
            return Some(catalog);
        }
        let (shared, registry) = (Arc::clone(&self.catalog), self.published.registry_to_keep());
        // The result is stored even if the caller has given up by then.
        let update = tokio::task::spawn_blocking(move || {
            let next = Arc::new(match shared.load_full() {
                Some(previous) => previous.updated(registry),
                None => Catalog::new(registry),
            });
            shared.store(Some(Arc::clone(&next)));
            drop(updating);
            next
        });
        let failed = |error: &_| tracing::error!(%error, "cannot update the service catalog");
        update.await.inspect_err(failed).ok()
    }

    fn has_caught_up(&self) -> bool {
        if !self.was_ready.load(Ordering::Relaxed) && self.store.readiness().is_ok() {
            self.was_ready.store(true, Ordering::Relaxed);
        }
        self.was_ready.load(Ordering::Relaxed) || self.started.elapsed() >= CATCH_UP_TIMEOUT
    }
}

/// Keeps the catalog up to date once it is in use.
async fn run(discovery: Arc<Discovery>) {
    loop {
        let serves_dns = !discovery.published.config().dns.listen.is_empty();
        let is_used = serves_dns || discovery.catalog.load().is_some();
        if discovery.has_caught_up() && is_used {
            discovery.catalog().await;
        }
        tokio::time::sleep(UPDATE_INTERVAL).await;
    }
}

/// Starts DNS, and the task that keeps the catalog current. `own` is the IP address that this
/// master publishes.
pub fn start(discovery: &Arc<Discovery>, dns: Sockets, own: IpAddr) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    let listening = listeners::run(Arc::clone(discovery), dns, own);
    tasks.spawn(supervise::essential("DNS", listening));
    tasks.spawn(restarting("service catalog", discovery, run));
    tasks
}
