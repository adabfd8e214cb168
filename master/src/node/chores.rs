//! Starts the background tasks of a master. Each of them starts again if it panics.

use std::sync::Arc;

use caprock_master_driver::discovery;
use caprock_master_keys::secrets::environments::InUse;
use caprock_master_state::chores::restarting;
use caprock_master_state::freshness;
use tokio::runtime::Handle;
use tokio::task::{JoinHandle, JoinSet};

use super::parts::Master;
use super::settings::limits;
use crate::watchdog;

/// Starts the tasks that stop before this member transfers leadership.
pub(super) fn start(master: &Arc<Master>, raft_threads: Option<Handle>) -> JoinSet<()> {
    let mut chores = JoinSet::new();
    caprock_master_monitoring::chores::start(
        &mut chores,
        &raft_threads.unwrap_or_else(Handle::current),
        master.driver.clone(),
        &master.leader_health,
        limits(&master.config),
        &master.health_sources,
        &master.checker,
    );
    chores.spawn(restarting("keys of issuers", master, |master| async move {
        master.server.authenticator.logins.keep_keys().await;
    }));
    allow_plaintext(master);
    chores.spawn(restarting("openings", master, |master| async move {
        follow_openings(&master).await;
    }));
    caprock_master_keys::chores::start(
        &mut chores,
        &master.pki,
        &master.secrets,
        environments_in_use(master),
    );
    caprock_master_joining::start(&mut chores, &master.joining);
    caprock_master_store::start(&mut chores, &master.trees);
    caprock_master_backups::start(&mut chores, &master.backup_task);
    chores
}

/// Lets the sources of narrow openings connect in plaintext.
fn allow_plaintext(master: &Master) {
    let published = &master.access.published;
    let mut networks = published.openings().borrow().networks();
    networks.extend(&published.config().plaintext_mesos_agents);
    master.tls.set_narrow_sources(&networks);
}

async fn follow_openings(master: &Master) {
    let published = &master.access.published;
    let (mut openings, mut settings) = (published.openings(), published.settings.watch());
    loop {
        allow_plaintext(master);
        tokio::select! {
            Ok(()) = openings.changed() => {}
            Ok(()) = settings.changed() => {}
            else => return,
        }
    }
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
pub(super) fn start_discovery(master: &Master, dns: discovery::Sockets) -> JoinSet<()> {
    let mut tasks = discovery::start(&master.discovery, dns, master.member.ip);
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
