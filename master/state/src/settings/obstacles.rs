//! The reasons why a valid value has no effect, and the warnings about values in effect.

use caprock_tls::Mode;

use super::Setting;
use crate::config::{MasterConfig, StoreSize};

/// A configuration in which a setting has no effect.
#[derive(Debug, Clone, Copy)]
pub(super) struct Obstacle {
    applies: fn(&MasterConfig) -> bool,
    /// It follows "has no effect".
    reason: &'static str,
}

const fn obstacle(reason: &'static str, applies: fn(&MasterConfig) -> bool) -> Option<Obstacle> {
    Some(Obstacle { applies, reason })
}

pub(super) const NO_AUTHORITY: Option<Obstacle> =
    obstacle("on a master with --tls-cert or --tls off", |it| {
        it.tls.tls_cert.is_some() || it.tls.tls == Some(Mode::Off)
    });
pub(super) const NO_BUCKET: Option<Obstacle> = obstacle(
    "without store, unless files still have to leave a bucket",
    |it| it.store.bucket.is_none(),
);
pub(super) const NO_DNS: Option<Obstacle> =
    obstacle("without dns-listen", |it| it.dns.listen.is_empty());
pub(super) const NO_MASS_LOSS: Option<Obstacle> =
    obstacle("while agent-mass-loss-percent is 100", |it| {
        it.agent_mass_loss_percent >= 100
    });
pub(super) const NO_PASSWORDS: Option<Obstacle> =
    obstacle("without credentials", |it| it.credentials.is_none());
pub(super) const NO_SNAPSHOTS: Option<Obstacle> = obstacle(
    "on a master without --snapshot-dir, unless snapshot-command is set",
    |it| it.snapshot_dir().is_none(),
);
pub(super) const NOT_APPOINTED: Option<Obstacle> = obstacle(
    "beside acls for names from a flag or an earlier release: remove those with \
     `caprock settings`, and add the intended ones again",
    |it| it.administrators_in_effect().count() < it.administrators.len(),
);
pub(super) const OWN_DNS: Option<Obstacle> =
    obstacle("on a master whose --dns-listen names its address", |it| {
        it.dns.listen.iter().any(|at| !at.ip().is_unspecified())
    });
pub(super) const SMALL_STORE: Option<Obstacle> = obstacle("above max-store-size", |it| {
    let store = &it.store;
    matches!(store.max_store_size, StoreSize::Bytes(bytes) if bytes < store.max_workspace_size)
});
pub(super) const TLS_REQUIRED: Option<Obstacle> =
    obstacle("on a master with --tls require", |it| {
        it.tls.tls == Some(Mode::Require)
    });

impl Setting {
    /// Says which flag of this master overrides every value.
    pub fn why_cancelled(&self, config: &MasterConfig) -> Option<String> {
        self.explain(self.cancelled, config)
    }

    /// Says what is doubtful about the value that a configuration has from this text.
    pub fn warning(&self, text: &str, config: &MasterConfig) -> Option<String> {
        let exceeded = self.range.filter(|range| range.excludes(text));
        exceeded
            .map(|range| format!("{} is {text}, outside its range of {range}", self.name))
            .or_else(|| self.why_cancelled(config))
            .or_else(|| self.explain(self.waits, config))
    }

    fn explain(&self, obstacle: Option<Obstacle>, config: &MasterConfig) -> Option<String> {
        let obstacle = obstacle.filter(|it| (it.applies)(config))?;
        Some(format!("{} has no effect {}", self.name, obstacle.reason))
    }
}
