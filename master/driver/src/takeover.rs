//! Whether this master waits for an import from Mesos, and which Mesos masters are running.

use caprock_gateway::zookeeper::{Member, MesosMasters};
use caprock_master_state::published::Published;
use caprock_process::metrics::Values;
use tokio::sync::watch;

/// What this master knows about Mesos masters.
#[derive(Debug)]
pub struct Takeover {
    awaits_import: watch::Sender<bool>,
    mesos_masters: watch::Sender<MesosMasters>,
}

impl Takeover {
    /// Creates the state for a master with this value of `--await-import`.
    pub fn new(awaits_import: bool) -> Self {
        Self {
            awaits_import: watch::Sender::new(awaits_import),
            mesos_masters: watch::Sender::default(),
        }
    }

    /// Returns the channels for this master's registration in ZooKeeper.
    pub fn member(&self, address: &str, members: watch::Receiver<Vec<String>>) -> Member {
        Member {
            address: address.to_owned(),
            members,
            awaits_import: self.awaits_import.subscribe(),
            mesos_masters: self.mesos_masters.clone(),
        }
    }

    /// Returns whether Mesos agents must stay away, because they would make an import impossible.
    pub fn awaits_import(&self) -> bool {
        *self.awaits_import.borrow()
    }

    /// Lets Mesos agents in, or keeps them away.
    pub fn set_awaits_import(&self, awaits: bool) {
        self.awaits_import.send_replace(awaits);
    }

    /// Returns the Mesos masters that are registered at `--zk-announce`.
    pub fn mesos_masters(&self) -> MesosMasters {
        self.mesos_masters.borrow().clone()
    }

    /// Follows the Mesos masters.
    pub fn watch(&self) -> watch::Receiver<MesosMasters> {
        self.mesos_masters.subscribe()
    }
}

/// Returns the Mesos masters that run although this cluster has replaced them.
pub fn rivals(takeover: &Takeover, published: &Published) -> MesosMasters {
    match published.registry().has_replaced_mesos() {
        true => takeover.mesos_masters(),
        false => MesosMasters::default(),
    }
}

/// Adds the gauges, which are 0 on followers.
pub fn gauges(takeover: &Takeover, published: &Published, leads: bool, values: &mut Values) {
    let (rivals, on_leader) = (rivals(takeover, published), f64::from(leads));
    let awaits_import = takeover.awaits_import();
    for (name, value) in [
        ("caprock/migration/awaits_import", f64::from(awaits_import)),
        (
            "caprock/migration/old_masters",
            rivals.addresses.len() as f64,
        ),
        (
            "caprock/migration/old_master_leads",
            f64::from(rivals.leads),
        ),
    ] {
        values.set(name, value * on_leader);
    }
}
