//! Starts a master from its `parts` and `chores`, runs it, and shuts it down in the right order.

mod choice;
mod chores;
mod live;
mod parts;
mod reload;
mod settings;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use caprock_gateway::libmesos::{self, Drivers};
use caprock_gateway::zookeeper;
use caprock_http::server;
use caprock_master_access::{Acls, Authenticator};
use caprock_master_driver::{discovery, jobs};
use caprock_master_joining::{Restart, Watch};
use caprock_master_keys::pki::Keystore;
use caprock_master_keys::pki::grpc::CertificateService;
use caprock_master_keys::secrets;
use caprock_master_mesos_api::mesos_agents::MesosAgents;
use caprock_master_state::config::MasterConfig;
use caprock_master_state::events;
use caprock_master_state::member::{self, MemberInfo};
use caprock_process::own_address::Published;
use caprock_process::{doubtful_files, invalid_setting, open_files, supervise};
use caprock_raft_store::{OpenError, Status, wait_for_free_space};
use futures::future::BoxFuture;
use tokio::net::TcpListener;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tonic::service::Routes;

use crate::faults::{self, Fault};
use crate::http::ForwardingService;
use crate::listen::Port;
use crate::raft_threads::RaftThreads;
use parts::{Master, Parts, assemble};

/// How long a stopping leader waits for another member to take over, once the others have a quorum
/// without it.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long open requests may take to end when the process stops.
const DRAIN: Duration = Duration::from_millis(500);

/// Runs a master until `shutdown` completes or this member's log fails. While its disk is full, the
/// member suspends itself and waits for free space.
///
/// # Errors
/// Returns a one-line error about a setting, the data directory, the port or the log.
pub async fn run(
    config: MasterConfig,
    shutdown: impl Future<Output = ()> + Send,
) -> anyhow::Result<()> {
    boxed(config, Box::pin(shutdown)).await
}

/// Boxes the future so that it is compiled in this crate, which is optimised for speed. The
/// binary's crate is optimised for size.
#[inline(never)]
fn boxed(config: MasterConfig, shutdown: BoxFuture<'_, ()>) -> BoxFuture<'_, anyhow::Result<()>> {
    Box::pin(run_until(config, shutdown))
}

async fn run_until(
    mut config: MasterConfig,
    mut shutdown: BoxFuture<'_, ()>,
) -> anyhow::Result<()> {
    // This precedes the first reading of the files, so that no change is missed.
    let mut hangups = signal(SignalKind::hangup()).context("cannot handle SIGHUP")?;
    let mut corrected = None;
    while let Err(error) =
        run_until_disk_full(&mut config, corrected, &mut hangups, shutdown.as_mut()).await
    {
        if let Some(AddressResolved(address)) = error.downcast_ref() {
            corrected = Some(*address);
            continue;
        }
        let error = match error.downcast::<Restart>() {
            Ok(restart) => {
                restart.prepare(&mut config)?;
                corrected = None;
                continue;
            }
            Err(error) => error,
        };
        if !is_disk_full(&error) {
            return Err(error);
        }
        tracing::error!(%error, "disk full; this member is suspended until space is freed");
        tokio::select! {
            () = shutdown.as_mut() => return Ok(()),
            () = wait_for_free_space(&config.data_dir) => {
                tracing::info!("disk space is available again");
            }
        }
    }
    Ok(())
}

/// The error of a log that stopped because its disk is full.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct DiskFull(String);

/// The error of a log that has stopped because this member can never take part in it again.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Excluded(String);

/// Returns whether [`run`] failed for a reason that a restart cannot fix, such as a removal.
pub fn is_permanent(error: &anyhow::Error) -> bool {
    error.is::<Excluded>() || error.downcast_ref().is_some_and(OpenError::is_permanent)
}

/// The master's IP address was a guess, and is known now. It is part of `MasterInfo`, of the
/// ZooKeeper announcement and of the certificate, so all parts are assembled again.
#[derive(Debug, thiserror::Error)]
#[error("the address of this master has resolved")]
struct AddressResolved(Published);

fn is_disk_full(error: &anyhow::Error) -> bool {
    let opening = error.downcast_ref::<OpenError>();
    error.is::<DiskFull>() || matches!(opening, Some(OpenError::DiskFull { .. }))
}

async fn run_until_disk_full(
    config: &mut MasterConfig,
    corrected: Option<Published>,
    hangups: &mut Signal,
    mut shutdown: impl Future<Output = ()> + Unpin,
) -> anyhow::Result<()> {
    let checked = choice::check(config)?;
    let mistakes = config.read_files()?;
    let mut leader_config = config.leader_config().map_err(invalid_setting::mark)?;
    let authenticator = Authenticator::new(config)?;
    let acls = Acls::new(config.acls.as_deref())?;
    open_files::raise()?;
    let listener = server::bind(config.listen)
        .with_context(|| format!("cannot listen on {}", config.listen))?;
    config.listen = listener.local_addr()?;
    let dns = discovery::Sockets::bind(&config.dns).await?;
    let tls = config.tls.start_master()?;
    // This follows the checks of the settings and the port, so that a mistake adds no member.
    if config.id == 0 {
        tokio::select! {
            () = &mut shutdown => return Ok(()),
            joined = Box::pin(caprock_master_joining::join(config, &tls)) => joined?,
        }
        leader_config.member_id = config.id;
    }
    let (watch, config) = Watch::start(config).await;
    let config = &config;
    let published = match corrected {
        Some(corrected) => corrected,
        None => member::own_address(config).published().await,
    };
    let own = published.address;
    let keystore = Keystore::start(config, own.ip(), tls.clone()).await?;
    let Parts {
        raft_threads,
        master,
        driver,
        job_requests,
    } = assemble(
        config.clone(),
        MemberInfo::new(config, own),
        leader_config,
        authenticator,
        acls,
        tls,
        keystore,
    )
    .await?;
    checked.record(config)?;

    for (flag, mistakes) in &mistakes {
        doubtful_files::tolerate(flag, mistakes);
    }
    let advertised = libmesos::advertised(config.advertise.as_deref(), own.ip());
    let (drivers, driver_sessions) = Drivers::start(
        master.gateway.clone(),
        config.data_dir.join("drivers"),
        advertised,
        false,
    )?;
    let mesos_agents = MesosAgents::start(Arc::clone(&master.mesos_host), advertised);
    let members = master.store.member_addresses();
    let member = Some(master.takeover.member(&master.member.address, members));
    let own = advertised.unwrap_or(own);
    let announcement = zookeeper::start(&config.zookeeper, own, member, master.store.leadership())?;
    let mut chores = chores::start(&master, raft_threads.handle());
    let driver = driver.spawn();
    let jobs = jobs::spawn(Arc::clone(&master.job_runner), job_requests);
    let mut discovery = chores::start_discovery(&master, dns);
    let watchdog = chores::start_watchdog(&master);
    let (stopping, serving) =
        start_server(&master, listener, drivers, &mesos_agents, &raft_threads);
    tracing::info!(
        member = master.member.id, address = %master.member.address, "master started"
    );

    let failure = wait_for_stop(&master, &raft_threads, published, &watch, hangups, shutdown).await;
    master.gateway.prepare_to_stop();
    drop(announcement);
    chores.abort_all();
    if failure
        .as_ref()
        .is_none_or(anyhow::Error::is::<AddressResolved>)
    {
        transfer_leadership(&master).await;
    }
    if failure.is_none() && !master.store.status().is_leader() {
        master.store.offer_vote().await;
        // Another master that is stopping may have chosen this one as its successor meanwhile.
        transfer_leadership(&master).await;
    }
    // Resign before the frameworks' streams close, because a leader would treat them as
    // disconnected.
    master.store.resign();
    driver.await.context("the driver failed")?;
    watchdog.abort();
    jobs.abort();
    discovery.shutdown().await;
    drop(driver_sessions);
    mesos_agents.stop().await;
    master.gateway.close();
    drop(stopping);
    serving.await.context("the server failed")?;
    master.store.clone().shutdown().await;
    drop(raft_threads);
    failure.map_or(Ok(()), Err)
}

/// Serves the master's port until the returned sender is dropped.
fn start_server(
    master: &Master,
    listener: TcpListener,
    drivers: Arc<Drivers>,
    mesos_agents: &Arc<MesosAgents>,
    raft_threads: &RaftThreads,
) -> (oneshot::Sender<()>, JoinHandle<()>) {
    let port = Port {
        drivers,
        mesos_agents: Arc::clone(mesos_agents),
        limits: master.config.limits.clone(),
        member: master.member.id,
        access: Arc::clone(&master.access),
        http: Arc::clone(&master.server),
        grpc: routes(master).prepare(),
        raft_threads: raft_threads.handle(),
    };
    let cors = master.config.cors_allow_origin.clone().unwrap_or_default();
    let (stopping, stop) = oneshot::channel::<()>();
    let stopped = async { drop(stop.await) };
    let tls = master.tls.clone();
    let serving = server::serve(listener, port, tls, cors, stopped, DRAIN);
    let serving = tokio::spawn(supervise::essential("server", serving));
    (stopping, serving)
}

/// Handles reloads and evicts cached responses until the master must stop. Returns the cause,
/// unless it is a shutdown.
async fn wait_for_stop(
    master: &Arc<Master>,
    raft_threads: &RaftThreads,
    published: Published,
    watch: &Watch,
    hangups: &mut Signal,
    shutdown: impl Future<Output = ()>,
) -> Option<anyhow::Error> {
    if !published.is_resolved {
        tracing::warn!(
            address = master.member.address,
            publishing = %published.address,
            "the address of this master does not resolve"
        );
    }
    let own = member::own_address(&master.config);
    // The status changes 50 times per second, and each change would wake the main thread.
    let failed = raft_threads.run(log_failure(master.store.watch()));
    tokio::select! {
        () = shutdown => None,
        failure = failed => Some(failure.unwrap_or_else(|panic| panic)),
        corrected = own.corrected(published) => {
            tracing::info!(address = master.member.address, "address resolved; reinitializing");
            Some(AddressResolved(corrected).into())
        }
        restart = watch.restart(&master.joining) => Some(restart.into()),
        error = Box::pin(master.trees.guard_directory()) => Some(error),
        never = reload::on(hangups, master) => match never {},
        never = master.answers.evict_expired() => match never {},
    }
}

/// Returns the gRPC services, including those of the log.
fn routes(master: &Master) -> Routes {
    let certificates = CertificateService::new(
        Arc::clone(&master.pki),
        Arc::clone(&master.secrets),
        master.joining.clone(),
    );
    let routes = certificates.add_to(master.store.routes());
    let routes = secrets::grpc::add_to(&master.secrets, routes);
    let routes = caprock_master_store::grpc::add_to(&master.trees, routes);
    let routes = master.agent_service.add_to(routes);
    let routes = master.access_service.add_to(routes);
    let routes = master.admin.add_to(routes);
    routes.add_service(ForwardingService::server(Arc::clone(&master.server)))
}

/// Waits until this member's log stops, and returns the reason.
async fn log_failure(mut status: tokio::sync::watch::Receiver<Status>) -> anyhow::Error {
    let failed = status.wait_for(|status| status.failure.is_some()).await;
    match failed {
        Ok(status) => {
            let failure = status.failure.clone().unwrap_or_default();
            if status.disk_full {
                DiskFull(failure).into()
            } else if status.is_failure_permanent {
                Excluded(failure).into()
            } else {
                anyhow!(failure)
            }
        }
        Err(_) => anyhow!("the replicated log stopped"),
    }
}

/// Transfers leadership before this member stops, so that the others need not wait for an election
/// timeout.
async fn transfer_leadership(master: &Master) {
    if master
        .store
        .status()
        .members
        .iter()
        .filter(|member| member.voter)
        .count()
        < 2
    {
        return;
    }
    if !master.store.status().is_leader() || faults::is(Fault::StopAtOnce) {
        return;
    }
    events::announce_transfer(&master.store, &master.member, "it is shutting down", None).await;
    // `retire` waits this long for a member that has just started.
    let leases = Duration::from_millis(master.config.raft_timers().max_ms * 2);
    let transfer = master.store.retire();
    match tokio::time::timeout(leases + TRANSFER_TIMEOUT, transfer).await {
        Ok(Ok(member)) => tracing::info!(member, "leadership transferred"),
        Ok(Err(error)) => tracing::warn!(%error, "leadership transfer failed"),
        Err(_) => tracing::warn!("leadership transfer timed out"),
    }
    let mut leadership = master.store.leadership();
    let deposed = leadership.wait_for(|now| now.leading_term().is_none());
    if tokio::time::timeout(DRAIN, deposed).await.is_err() {
        tracing::warn!("stopping while still the leader");
    }
}
