//! Starts the background tasks of a master. Each of them starts again if it panics.

use std::sync::Arc;

use caprock_process::supervise;
use tokio::task::{JoinHandle, JoinSet};

use super::parts::Master;
use super::settings::limits;
use crate::secrets::environments::InUse;
use crate::{alarm_checks, backups, consistency, discovery, events, freshness};
use crate::{keys, leader_health, pki, secrets, watchdog};

/// Starts the tasks that stop before this member transfers leadership.
pub(super) fn start(master: &Arc<Master>) -> JoinSet<()> {
    let mut chores = JoinSet::new();
    chores.spawn(restarting("event loop probe", master, |master| {
        let health = Arc::clone(&master.health);
        leader_health::probe(health, master.driver.clone(), master.store.clone())
    }));
    chores.spawn(restarting(
        "leader health",
        &master.leader_health,
        |context| {
            let limits = limits(&context.config);
            leader_health::monitor(context, limits)
        },
    ));
    chores.spawn(restarting(
        "scheduled snapshots",
        &master.backup_task,
        backups::run,
    ));
    chores.spawn(restarting("events", master, |master| async move {
        let elections = events::elections::run(&master.store, &master.member);
        tokio::join!(
            elections,
            alarm_checks::run(Arc::clone(&master.health_sources))
        );
    }));
    chores.spawn(restarting(
        "digest comparison",
        &master.checker,
        consistency::run,
    ));
    chores.spawn(restarting("keys of issuers", master, |master| async move {
        master.server.authenticator.logins.keep_keys().await;
    }));
    chores.spawn(restarting("keys", &master.keys, keys::keep));
    chores.spawn(restarting("certificates", &master.pki, pki::keep));
    chores.spawn(restarting("keys of secrets", master, |master| {
        secrets::keep(Arc::clone(&master.secrets), environments_in_use(&master))
    }));
    chores
}

/// Lets the cleanup of secrets ask the job runner.
fn environments_in_use(master: &Master) -> InUse {
    let jobs = master.job_runner.jobs.clone();
    Arc::new(move || {
        let jobs = jobs.clone();
        Box::pin(async move { jobs.environments().await.flatten() })
    })
}

/// Starts DNS and the tasks that service discovery needs. They run until the event loop has ended.
pub(super) fn start_discovery(master: &Master, dns: discovery::dns::Sockets) -> JoinSet<()> {
    let mut tasks = dns.serve(&master.discovery);
    tasks.spawn(restarting(
        "service catalog",
        &master.discovery,
        discovery::run,
    ));
    tasks.spawn(restarting(
        "age of the state",
        &master.freshness,
        freshness::run,
    ));
    tasks
}

/// Starts the task that keeps the watchdog process running.
pub(super) fn start_watchdog(master: &Arc<Master>) -> JoinHandle<()> {
    tokio::spawn(restarting("watchdog", master, |master| {
        let program = master.config.watchdog_program.clone();
        watchdog::keep(program, master.store.clone(), master.tls.clone())
    }))
}

/// Returns a task that starts again, with the same part, if it panics.
fn restarting<T, F: Future<Output = ()>>(
    task: &'static str,
    part: &Arc<T>,
    start: fn(Arc<T>) -> F,
) -> impl Future<Output = ()> + use<T, F> {
    let part = Arc::clone(part);
    supervise::restarting(task, move || start(Arc::clone(&part)))
}
