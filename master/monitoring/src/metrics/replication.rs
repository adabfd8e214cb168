//! Metrics of the members that are behind the leader.

use caprock_master_state::machine::RegistryStore;
use caprock_process::metrics::Values;
use caprock_raft_store::{Replication, ReplicationState};

/// Adds the gauges. They are 0 on a follower.
pub(super) fn gauges(store: &RegistryStore, values: &mut Values) {
    use ReplicationState::{CatchingUp, Snapshot, Stalled};
    let reports: Vec<Replication> = store.replication().into_values().collect();
    let catching_up = reports
        .iter()
        .filter(|it| matches!(it.state, CatchingUp | Snapshot));
    let speed: u64 = catching_up.clone().map(|it| it.bytes_per_second).sum();
    let stalled = reports.iter().filter(|it| it.state == Stalled);
    let lag = reports.iter().map(|it| it.lag_entries).max().unwrap_or(0);
    values.set(
        "caprock/quorum/members_catching_up",
        catching_up.count() as f64,
    );
    values.set("caprock/quorum/members_stalled", stalled.count() as f64);
    values.set("caprock/quorum/catch_up_bytes_per_second", speed as f64);
    values.set("caprock/quorum/max_lag_entries", lag as f64);
}
