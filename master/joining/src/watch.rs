//! Notices that a running master needs another address or another ID, and so has to start again.

use std::net::SocketAddr;
use std::time::Duration;

use caprock_master_state::config::MasterConfig;
use caprock_master_state::machine::Leading;
use futures::future::BoxFuture;

use crate::returning::{self, Return};
use crate::{Joining, address};

/// The interval between checks.
const PAUSE: Duration = Duration::from_secs(2);

/// The configuration of a master, and the address that its machine has instead of the one there.
#[derive(Debug)]
pub struct Watch {
    configured: MasterConfig,
    moved_to: Option<SocketAddr>,
}

/// The reason for which all parts of a master are assembled again.
#[derive(Debug)]
pub struct Restart(Option<Box<Return>>);

impl Watch {
    /// Returns the watch, and the configuration with the address that the machine has now.
    pub fn start(configured: &MasterConfig) -> BoxFuture<'_, (Self, MasterConfig)> {
        Box::pin(async move {
            let mut config = configured.clone();
            let moved_to = address::instead(configured).await;
            if let Some(address) = moved_to {
                let lost = configured.advertised_address();
                tracing::info!(lost, %address, "this machine has another address");
                config.quorum.insert(config.id, address.to_string());
            }
            let watch = Self {
                configured: configured.clone(),
                moved_to,
            };
            (watch, config)
        })
    }

    /// Completes when the master has to start again.
    pub fn restart<'a>(&'a self, joining: &'a Joining) -> BoxFuture<'a, Restart> {
        Box::pin(async move {
            tokio::select! {
                () = self.moved() => Restart(None),
                answer = evicted(joining) => Restart(Some(Box::new(answer))),
            }
        })
    }

    async fn moved(&self) {
        let mut is_recorded = false;
        while address::instead(&self.configured).await == self.moved_to {
            is_recorded = is_recorded || address::record(&self.configured);
            tokio::time::sleep(PAUSE).await;
        }
        tracing::info!("the address of this machine has changed; reinitializing");
    }
}

async fn evicted(joining: &Joining) -> Return {
    let store = &joining.pki.store;
    let mut reported = String::new();
    loop {
        tokio::time::sleep(PAUSE).await;
        if store.current_leadership().leader().is_some() {
            continue;
        }
        match returning::ask(joining).await {
            Ok(Some(answer)) => {
                tracing::warn!("this member was evicted; joining again under a new ID");
                return answer;
            }
            Ok(None) => {}
            Err(error) => {
                let error = format!("{error:#}");
                if error != reported {
                    tracing::warn!(error, "cannot join again; retrying");
                    reported = error;
                }
            }
        }
    }
}

impl Restart {
    /// Prepares the next start, once the master has stopped.
    ///
    /// # Errors
    /// Fails if the data directory cannot be written.
    pub fn prepare(self, config: &mut MasterConfig) -> anyhow::Result<()> {
        self.0.map_or(Ok(()), |it| it.adopt(config))
    }
}

impl std::fmt::Display for Restart {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("this master has another address or another ID")
    }
}

impl std::error::Error for Restart {}
