//! Metrics of the members that are behind the leader, and of the spares.

use caprock_master_state::machine::RegistryStore;
use caprock_process::metrics::Values;
use caprock_raft_store::{Part, Replication, ReplicationState};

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
    spare_gauges(store, values);
}

fn spare_gauges(store: &RegistryStore, values: &mut Values) {
    let (mut count, mut ready, mut voting) = (0_u32, 0, 0);
    if let Some(eligible) = store.eligible_members() {
        let members = store.status().members;
        for spare in members.iter().filter(|it| it.intent.part == Part::Spare) {
            count += 1;
            ready += u32::from(!spare.voter && eligible.contains(&spare.id));
            voting += u32::from(spare.voter);
        }
    }
    values.set("caprock/quorum/spares", f64::from(count));
    values.set("caprock/quorum/spares_ready", f64::from(ready));
    values.set("caprock/quorum/spares_voting", f64::from(voting));
}
