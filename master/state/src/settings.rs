//! The configuration that is in effect on this master: its own flags, overlaid with the settings
//! of the cluster.
//!
//! ```text
//!   flags ──► contents ──► submission to the leader ──► registry ──► stored ──┐
//!                 └───────────────────────────────────────────────────────────┴──► Effective
//! ```
//!
//! The configuration is derived before each registry is published, so it is never older than that
//! registry. Code that needs a setting of the [`TABLE`] reads it here, and not from the flags.

pub mod contents;
mod obstacles;
mod overlay;
mod stored;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use arc_swap::ArcSwap;
use caprock_registry::Registry;
use caprock_registry::settings::{Flags, Submission};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::config::MasterConfig;
pub use overlay::{check, default_of, given, overlaid};
pub use stored::{Decrypt, read};
pub use table::{BACKUP_COMMAND, EXTRA_NAMES, Setting, TABLE, find, needs};

fn holds_logins(name: &str) -> bool {
    find(name).is_some_and(|it| it.holds_logins)
}

/// Receives each configuration. It returns `false` once its part is gone.
type Follower = Box<dyn Fn(&MasterConfig) -> bool + Send>;

/// The handle of the effective configuration.
pub struct Effective {
    current: ArcSwap<MasterConfig>,
    changes: watch::Sender<Arc<MasterConfig>>,
    /// The encrypted settings whose key this master lacks.
    locked: watch::Sender<BTreeSet<String>>,
    /// This master's own configuration, with the contents of its files.
    own: watch::Sender<Arc<MasterConfig>>,
    keys: Option<Arc<dyn Decrypt>>,
    inner: Mutex<Inner>,
}

struct Inner {
    /// The values of the last derivation.
    values: Flags,
    has_derived: bool,
    /// The warnings about those values, each of which is logged once.
    warnings: Vec<String>,
    followers: Vec<Follower>,
}

impl Inner {
    fn warn(&mut self, config: &MasterConfig) {
        let warning = |(name, text): (&String, &String)| find(name)?.warning(text, config);
        let warnings = Vec::from_iter(self.values.iter().filter_map(warning));
        for reason in warnings.iter().filter(|it| !self.warnings.contains(it)) {
            tracing::warn!(%reason, "a setting of the cluster may be a mistake");
        }
        self.warnings = warnings;
    }
}

impl std::fmt::Debug for Effective {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Effective").finish_non_exhaustive()
    }
}

impl Default for Effective {
    fn default() -> Self {
        Self::new(Arc::default(), None)
    }
}

impl Effective {
    /// Starts with this master's own configuration.
    pub fn new(own: Arc<MasterConfig>, keys: Option<Arc<dyn Decrypt>>) -> Self {
        Self {
            current: ArcSwap::new(Arc::clone(&own)),
            changes: watch::Sender::new(Arc::clone(&own)),
            locked: watch::Sender::default(),
            inner: Mutex::new(Inner {
                values: own.given.clone(),
                has_derived: false,
                warnings: Vec::new(),
                followers: Vec::new(),
            }),
            own: watch::Sender::new(own),
            keys,
        }
    }

    /// Returns the configuration. This is cheap, and the pointer changes only when a setting does.
    pub fn current(&self) -> Arc<MasterConfig> {
        self.current.load_full()
    }

    /// Watches the configuration.
    pub fn watch(&self) -> watch::Receiver<Arc<MasterConfig>> {
        self.changes.subscribe()
    }

    /// Calls `apply` now, and with each later configuration before any request can see the registry
    /// that has it. `apply` may run on the Raft thread, so it must be quick. It must not register
    /// another follower.
    pub fn follow<T: Send + Sync + 'static>(&self, part: &Arc<T>, apply: fn(&T, &MasterConfig)) {
        let mut inner = self.inner.lock();
        apply(part, &self.current());
        let part = Arc::downgrade(part);
        inner.followers.push(Box::new(move |config| {
            let Some(part) = part.upgrade() else {
                return false;
            };
            apply(&part, config);
            true
        }));
    }

    /// Watches the encrypted settings whose key this master lacks.
    pub fn locked(&self) -> watch::Receiver<BTreeSet<String>> {
        self.locked.subscribe()
    }

    /// Returns whether this master lacks the key of the passwords or of the login providers.
    pub fn lacks_logins(&self) -> bool {
        let locked = self.locked.borrow();
        locked.iter().any(|name| holds_logins(name))
    }

    /// Watches this master's own configuration.
    pub fn own(&self) -> watch::Receiver<Arc<MasterConfig>> {
        self.own.subscribe()
    }

    pub(crate) fn set_own(&self, own: MasterConfig) {
        self.own.send_replace(Arc::new(own));
    }

    /// Derives the configuration from a registry.
    pub(crate) fn derive(&self, registry: &Registry) {
        let mut inner = self.inner.lock();
        let own = Arc::clone(&self.own.borrow());
        let mut settings = read(registry, self.keys.as_deref());
        // This master applies its changed flags before the leader has committed them. Only the
        // leader knows whether a default would cut anything off.
        let admitting = TABLE.iter().filter(|it| it.admits);
        settings.submit(Submission {
            member: own.id,
            flags: &own.given,
            members: None,
            in_use: &Vec::from_iter(admitting.map(|it| it.name)),
            needs: &needs(),
        });
        let records = settings.records.into_iter();
        let mut values: Flags = records
            .filter_map(|(name, record)| Some((name, record.value?)))
            .collect();
        // New requests wait for a missing key. Those in progress finish with the previous logins.
        if std::mem::replace(&mut inner.has_derived, true) {
            let logins = settings.locked.iter().filter(|name| holds_logins(name));
            let previous = logins.filter_map(|name| inner.values.get_key_value(name));
            values.extend(previous.map(|(name, value)| (name.clone(), value.clone())));
        }
        if inner.values != values {
            match overlaid(&own, &values) {
                Ok(config) => {
                    let config = Arc::new(config);
                    inner.followers.retain(|follower| follower(&config));
                    self.current.store(Arc::clone(&config));
                    self.changes.send_replace(config);
                    inner.values = values;
                }
                Err(error) => tracing::error!(
                    error = format!("{error:#}"),
                    "cannot apply the settings of the cluster; keeping the previous ones"
                ),
            }
        }
        inner.warn(&self.current());
        self.locked.send_if_modified(|locked| {
            let has_changed = *locked != settings.locked;
            *locked = settings.locked;
            has_changed
        });
    }
}
