//! Decides when this master may take over from Mesos masters, and notices those that return.

use std::sync::Arc;
use std::time::Duration;

use caprock_gateway::zookeeper::MesosMasters;
use caprock_leader::MigrationStep;
use caprock_master_driver::takeover::rivals;
use caprock_master_state::machine::Leading;
use tokio::sync::watch;

use super::Host;

const INTERVAL: Duration = Duration::from_millis(200);

/// Completes at the next change after which a Mesos master leads.
pub(super) async fn mesos_takes_over(masters: &mut watch::Receiver<MesosMasters>) {
    while masters.changed().await.is_ok() {
        if masters.borrow_and_update().leads {
            return;
        }
    }
    std::future::pending::<()>().await;
}

/// Keeps `Takeover::awaits_import` up to date, and reports old Mesos masters.
pub(super) async fn run(host: Arc<Host>) {
    let takeover = &host.takeover;
    // A leading Mesos master shows that this is a migration, even without the flag.
    let mut is_migration = host.config.await_import;
    let (mut was_waiting, mut known_rivals) = (false, MesosMasters::default());
    loop {
        tokio::time::sleep(INTERVAL).await;
        is_migration |= takeover.mesos_masters().leads;
        let registry = host.published.registry_to_keep();
        let waits =
            is_migration && !registry.has_complete_import() && !registry.has_replaced_mesos();
        if waits != takeover.awaits_import() {
            takeover.set_awaits_import(waits);
        }
        let is_waiting = waits && host.store.leads();
        if is_waiting && !was_waiting {
            tracing::info!(
                "this master accepts no Mesos agents and is not registered in ZooKeeper until \
                 `caprock migrate import` has completed"
            );
        }
        was_waiting = is_waiting;
        let now = rivals(takeover, &host.published);
        if now != known_rivals && !now.addresses.is_empty() {
            let (addresses, leads) = (now.addresses.join(","), now.leads);
            tracing::warn!(
                addresses,
                leads,
                "old Mesos masters are running; stop and disable them"
            );
        }
        if now.leads && host.store.leads() {
            // The only possible error is a lost leadership, after which the next leader does this.
            host.driver.migrate(None, MigrationStep::MesosLeads).await;
        }
        known_rivals = now;
    }
}
