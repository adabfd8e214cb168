//! Starts the tasks that watch this member, the quorum and the cluster.

use std::sync::Arc;

use caprock_master_driver::DriverHandle;
use caprock_master_state::chores::restarting;
use caprock_master_state::epochs::invitations;
use caprock_master_state::events::note_steps;
use caprock_process::supervise;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::consistency::{self, Checker};
use crate::health_facts::HealthSources;
use crate::leader_health::{self, LeaderHealth, Limits};
use crate::{alarm_checks, names, outages};

/// Adds the tasks to `chores`. The leader's health is checked on the threads of the log, which keep
/// the leadership even if all other threads hang.
pub fn start(
    chores: &mut JoinSet<()>,
    raft_threads: &Handle,
    driver: DriverHandle,
    context: &Arc<LeaderHealth>,
    limits: Limits,
    sources: &Arc<HealthSources>,
    checker: &Arc<Checker>,
) {
    let (health, store) = (Arc::clone(&context.health), context.store.clone());
    let probe = move || leader_health::probe(Arc::clone(&health), driver.clone(), store.clone());
    chores.spawn_on(
        supervise::restarting("event loop probe", probe),
        raft_threads,
    );
    let context = Arc::clone(context);
    let monitor = move || leader_health::monitor(Arc::clone(&context), limits);
    chores.spawn_on(
        supervise::restarting("leader health", monitor),
        raft_threads,
    );
    outages::recall(&sources.published, &sources.config.data_dir);
    chores.spawn(restarting("outages", &sources.admin, |admin| async move {
        outages::run(&admin).await;
    }));
    chores.spawn(restarting("events", sources, |sources| async move {
        let steps = note_steps(&sources.store);
        tokio::join!(steps, alarm_checks::run(Arc::clone(&sources)));
    }));
    chores.spawn(restarting("invitations", &sources.admin, |it| async move {
        invitations::run(&it.store, &it.published, &it.tls, &it.member.address).await;
    }));
    chores.spawn(restarting("names", sources, |sources| async move {
        names::keep_resolved(&sources.store).await;
    }));
    chores.spawn(restarting("digest comparison", checker, consistency::run));
}
