//! Assembles an agent from its parts and runs it.

mod container_files;
mod firewall;
mod gpu_check;
mod gpus;
mod masters;
mod settings;
mod shutdown;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use caprock_agent_core::recovery::{self, Recovered};
use caprock_agent_core::{Agent, Input};
use caprock_auth::token::Key;
use caprock_http::server;
use caprock_pki::{IdentityError, MasterList};
use caprock_process::invalid_setting::InvalidSetting;
use caprock_process::{hangup, open_files, supervise};
use caprock_proto::mesos::v1::Resource;
use caprock_tls::{IpNet, Role};
use futures::future::BoxFuture;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use crate::access_link::AccessLink;
use crate::acl::Acls;
use crate::auth::{self, Authenticator};
use crate::checkpoint_store::CheckpointStore;
use crate::cluster_rules::RuleFollower;
use crate::config::{AgentConfig, Launcher};
use crate::container::run_dir::RunDir;
use crate::containerizer::tools::Tools;
use crate::containerizer::{Containerizer, LaunchCheck};
use crate::driver::{Driver, Ended};
use crate::helpers::Helpers;
use crate::http::{Audit, Context as HttpContext, Guard, Lookups, Permission};
use crate::inbox::Inbox;
use crate::monitor::{self, Monitor};
use crate::secrets::Resolver;
use crate::signals::{Signal, Signals};
use crate::{address, disk_reserve, libmesos, machine, mesos_work_dir};

pub use gpu_check::{GpuCheck, check_gpus};
pub use shutdown::stop_tasks;

const CANNOT_PARTICIPATE: &str = "this agent cannot participate in the cluster";

/// Runs an agent until it is told to stop or has retired.
// Boxing compiles the future in this crate, which is optimised for speed. The binary's crate is
// optimised for size.
#[inline(never)]
pub fn run(config: AgentConfig, signals: Signals) -> BoxFuture<'static, anyhow::Result<()>> {
    Box::pin(serve(config, signals))
}

async fn serve(mut config: AgentConfig, mut signals: Signals) -> anyhow::Result<()> {
    config.validate()?;
    open_files::raise()?;
    // Tasks inherit the umask, and must be able to reach the files that the agent creates for them.
    // Private files get an explicit mode.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    // Inherited file descriptors, such as a caller's lock, must not leak to tasks, which may
    // outlive this process.
    close_fds::set_fds_cloexec(3, &[]);
    let listener = server::bind(config.listen)
        .with_context(|| format!("cannot listen on {}", config.listen))?;
    config.listen = listener.local_addr()?;
    config.work_dir = prepare_work_dir(&config)?;
    if let Some(problem) = forbids_programs(&config.work_dir) {
        tracing::warn!(%problem, "tasks cannot run programs in their sandboxes");
    }
    let store = open_store(&config)?;
    let advertised = tokio::select! {
        biased;
        advertised = address::advertised(&config, &store) => advertised?,
        () = signals.stop_requested() => return Ok(()),
    };
    gpus::mark_work_dir(&config, &store)?;
    let tools = find_tools(&mut config).await?;
    let gpus = Box::pin(gpus::Watcher::start(&config, &tools.gpus)).await;
    let core = settings::core(&config, &advertised, &tools, &store)?;
    let resources = core.info.resources.clone();

    let key = auth::signing_key(&config, &store)?;
    let acls = Acls::read(config.acls.as_deref())?;
    container_files::check(&config);

    let (inbox, messages) = Inbox::new();
    let tls = config.tls.start()?;
    let known_masters = MasterList::new(config.masters.clone());
    let authenticator =
        Authenticator::new(&config, key.clone(), known_masters.clone(), tls.clone())?;
    let certificate = settings::certificate(&config, &store, &advertised, known_masters.clone())?;
    certificate.use_stored(&tls).context(CANNOT_PARTICIPATE)?;
    certificate.connect_as_before(&tls);
    let cluster = RuleFollower::new(&config.work_dir, tls.clone());
    let secrets = Resolver::new(known_masters.clone(), tls.link(Role::Master));
    let settings = settings::containerizer(&config, &advertised, tools, secrets, key);
    let containerizer = Containerizer::new(settings, inbox.clone())
        .with_context(|| format!("cannot use {}", config.work_dir.display()))?;
    let mut tasks = JoinSet::new();
    let connector = tls.link(Role::Master);
    let lookups = Arc::new(Lookups::new(known_masters.clone(), &tls));
    let link = Arc::new(AccessLink::new(known_masters, connector));
    let (audit, delivery) = Audit::new(Arc::clone(&link), inbox.clone());
    tasks.spawn(supervise::essential("audit records", delivery));
    let guard = Arc::new(Guard {
        authenticator,
        acls,
        cluster,
        link,
    });
    let http = HttpContext {
        forwards: Arc::default(),
        tls,
        inbox: inbox.clone(),
        containerizer: containerizer.clone(),
        recovered: Arc::default(),
        config: Arc::new(config.clone()),
        address: advertised.clone(),
        permission: Arc::new(Permission::of_agent(&guard)),
        guard,
        audit: Arc::new(audit),
        lookups,
        logging_level: Arc::default(),
    };
    start_server(listener, &http, &mut tasks);

    let (restored, survivors) = restore(&store, &containerizer).await?;
    let (masters, followed) = mpsc::unbounded_channel();
    let followed = certificate.masters.watch(followed);
    let driver = Driver {
        agent: Agent::new(core),
        store,
        containerizer: containerizer.clone(),
        inbox: inbox.clone(),
        messages,
        masters,
    };
    // An agent that had tasks a moment ago must not keep them and the leader waiting.
    let is_idle = restored.rebooted || restored.containers.is_empty();
    let thread = driver.spawn(restored).context("cannot start the driver")?;
    containerizer.attach(survivors).await;
    start_monitor(&http, &resources, &mut tasks).await?;
    let gpus = gpus.run(containerizer.clone(), inbox.clone());
    tasks.spawn(supervise::essential("GPUs", gpus));
    report_acls(&http).await;
    http.recovered.store(true, Ordering::Release);
    libmesos::reconnect_all(&http)
        .context("cannot read the drivers directory in the work directory")?;
    if is_idle {
        containerizer.try_at_startup().await;
    }
    let refusal = masters::connect(&http, certificate, followed, &mut tasks);
    let signals = handle_signals(signals, http);
    tasks.spawn(supervise::essential("signals", signals));
    wait_for_exit(thread, refusal, &inbox).await
}

/// Tries each way of launching with these settings, in an empty directory. An agent may be running.
pub fn check_launches(
    mut config: AgentConfig,
    scratch: PathBuf,
) -> BoxFuture<'static, anyhow::Result<Vec<LaunchCheck>>> {
    config.work_dir = scratch;
    config.containers.docker_store_dir = None;
    config.containers.fetcher_cache_dir = None;
    Box::pin(async move {
        let tools = find_tools(&mut config).await?;
        // No canary has secrets or a token, and no state machine receives the reports.
        let unused = AgentConfig::default().tls.start()?.link(Role::Master);
        let secrets = Resolver::new(MasterList::new(Vec::new()), unused);
        let (inbox, _) = Inbox::new();
        let (address, key) = (config.listen.to_string(), Key::new(&[]));
        let settings = settings::containerizer(&config, &address, tools, secrets, key);
        Ok(Containerizer::new(settings, inbox)?.check_launches().await)
    })
}

fn start_server(listener: TcpListener, http: &HttpContext, tasks: &mut JoinSet<()>) {
    let cors = http.config.cors_allow_origin.clone().unwrap_or_default();
    // Executors use plaintext, and those on a container network have addresses of their own. The
    // routes refuse every other request in plaintext.
    let anywhere = [IpAddr::from([0u8; 4]), IpAddr::from([0u8; 16])];
    let anywhere = anywhere.map(|address| IpNet::new_assert(address, 0));
    let tls = http.tls.clone().with_plaintext_networks(&anywhere);
    // The server runs until the process exits.
    let never = std::future::pending();
    let serving = server::serve(listener, http.clone(), tls, cors, never, Duration::ZERO);
    tasks.spawn(supervise::essential("server", serving));
    let (address, advertised) = (http.config.listen, &http.address);
    tracing::info!(%address, %advertised, "listening on the HTTP port");
}

/// Starts the monitor, and waits for its first measurement, because the first registration must
/// already report any pressure.
async fn start_monitor(
    http: &HttpContext,
    resources: &[Resource],
    tasks: &mut JoinSet<()>,
) -> anyhow::Result<()> {
    let monitor = Monitor {
        thresholds: http.config.health.clone(),
        containerizer: http.containerizer.clone(),
        inbox: http.inbox.clone(),
    };
    let measuring = monitor.clone().start(resources).await;
    let measuring = measuring.context("cannot start measuring the machine")?;
    if !http.config.revocable.lend_slack.is_empty() {
        let interval = http.config.revocable.oversubscribed_resources_interval;
        let usage = monitor.watch_usage(Duration::from_secs_f64(interval.seconds_f64()));
        tasks.spawn(supervise::essential("usage", usage));
    }
    if let Ok(networks) = &http.containerizer.settings().tools.networks {
        let (networks, inbox) = (networks.clone(), http.inbox.clone());
        let watch = move || firewall::watch(networks.clone(), inbox.clone());
        tasks.spawn(supervise::restarting("published ports", watch));
    }
    tasks.spawn(supervise::essential("monitor", measuring));
    Ok(())
}

async fn report_acls(http: &HttpContext) {
    let is_undecided = http.guard.acls.is_undecided();
    http.inbox.input(Input::AclsRead { is_undecided }).await;
}

async fn handle_signals(mut signals: Signals, http: HttpContext) {
    loop {
        match signals.next().await {
            Signal::Stop => http.inbox.stop().await,
            Signal::Retire => http.inbox.input(Input::Retire).await,
            Signal::Reload => {
                let context = http.clone();
                if let Err(error) = tokio::task::spawn_blocking(move || reload(&context)).await {
                    tracing::error!(%error, "cannot reload the files");
                }
                report_acls(&http).await;
            }
        }
    }
}

/// Waits for the driver's thread, and stops it if the agent cannot get its certificate.
async fn wait_for_exit(
    thread: JoinHandle<Ended>,
    refusal: oneshot::Receiver<IdentityError>,
    inbox: &Inbox,
) -> anyhow::Result<()> {
    let mut ended = tokio::task::spawn_blocking(move || thread.join());
    let ended = tokio::select! {
        ended = &mut ended => ended?,
        Ok(error) = refusal => {
            inbox.stop().await;
            drop(ended.await?);
            return Err(error).context(CANNOT_PARTICIPATE);
        }
    };
    match ended {
        Ok(Ended::Stopped | Ended::Exit(None)) => Ok(()),
        Ok(Ended::Exit(Some(error))) => bail!(error),
        Err(_) => bail!("the driver panicked"),
    }
}

/// Reads the ACLs and the credentials again. Each file is applied or rejected on its own.
fn reload(HttpContext { config, guard, .. }: &HttpContext) {
    tracing::info!("received SIGHUP; reloading files");
    container_files::check(config);
    let (acls, credentials) = (config.acls.as_deref(), config.http_credentials.as_deref());
    let reload_passwords = || guard.authenticator.passwords.own.reload(credentials);
    // A refusal is logged.
    let _ = hangup::reload("--acls", acls, || guard.acls.reload(acls));
    let _ = hangup::reload("--http-credentials", credentials, reload_passwords);
}

/// Locks the work directory, and reserves disk space for its checkpoints.
fn open_store(config: &AgentConfig) -> anyhow::Result<CheckpointStore> {
    let store = match config.replace_mesos_agent {
        true => mesos_work_dir::take_over(&config.work_dir)?,
        false => CheckpointStore::open(&config.work_dir)?,
    };
    if disk_reserve::was_needed(&config.work_dir) {
        let work_dir = config.work_dir.display();
        tracing::warn!(%work_dir, "tasks filled the disk earlier; the agent may have been down");
    }
    // This precedes the first task, which could otherwise fill the disk before there is a reserve.
    if let Err(error) = disk_reserve::take(&config.work_dir) {
        tracing::warn!(%error, "cannot reserve disk space for checkpoints");
    }
    Ok(store)
}

/// Detects what this host provides for containers, and records the isolation and the launcher
/// that result in `config`.
async fn find_tools(config: &mut AgentConfig) -> anyhow::Result<Tools> {
    resolve_isolation(config)?;
    refuse_copy(&config.work_dir)?;
    let work_dir = config.work_dir.clone();
    let helpers = tokio::task::spawn_blocking(move || Helpers::start(&work_dir)).await??;
    // The message includes its causes, which anyhow would print a second time.
    let tools = Tools::find(config, helpers).map_err(|error| match error.is_in_settings() {
        true => anyhow::Error::new(InvalidSetting(error.to_string())),
        false => anyhow!("{error}"),
    })?;
    monitor::check_thresholds(&config.health, &config.work_dir, &tools)?;
    mesos_work_dir::adopt_sandboxes(&config.work_dir);
    tools.log_missing();
    config.containers.launcher = Some(match tools.groups {
        Ok(_) => Launcher::Linux,
        Err(_) => Launcher::Posix,
    });
    Ok(tools)
}

fn resolve_isolation(config: &mut AgentConfig) -> anyhow::Result<()> {
    let mut isolation = config.containers.isolation.clone();
    let can_limit = || crate::containerizer::cgroups::can_limit(&config.containers);
    isolation
        .resolve(&config.work_dir, can_limit)
        .with_context(|| format!("cannot write to {}", config.work_dir.display()))?;
    if !isolation.memory {
        tracing::warn!(%isolation, "tasks without an image have no memory limit");
    }
    config.containers.isolation = isolation;
    Ok(())
}

fn prepare_work_dir(config: &AgentConfig) -> anyhow::Result<PathBuf> {
    let shown = config.work_dir.display();
    std::fs::create_dir_all(&config.work_dir)
        .with_context(|| format!("cannot create the work directory {shown}"))?;
    config
        .work_dir
        .canonicalize()
        .with_context(|| format!("cannot read the work directory {shown}"))
}

/// Describes a work directory in which tasks cannot execute their own files. It need not exist.
pub fn forbids_programs(work_dir: &Path) -> Option<String> {
    // An operator may have linked the sandboxes to another disk.
    let sandboxes = std::path::absolute(work_dir).ok()?.join("slaves");
    let stat = sandboxes
        .ancestors()
        .find_map(|it| rustix::fs::statvfs(it).ok())?;
    let is_forbidden = stat.f_flag.contains(rustix::fs::StatVfsMountFlags::NOEXEC);
    is_forbidden.then(|| format!("{} is on a file system with noexec", work_dir.display()))
}

/// Fails if the work directory was copied from one whose containers still run. Recovery would take
/// them for remains, and kill them.
fn refuse_copy(work_dir: &Path) -> anyhow::Result<()> {
    let containers = work_dir.join("containers");
    // Recovery reports a directory that cannot be listed, and a new agent has none.
    let mut found = RunDir::list(&containers).into_iter().flatten();
    if let Some(container) = found.find(|it| RunDir::new(&containers, it).is_copy()) {
        bail!(
            "{} is a copy of a work directory whose container {container} is still running. Use \
             an empty directory for another agent; to move an agent, drain it first",
            work_dir.display()
        );
    }
    Ok(())
}

async fn restore(
    store: &CheckpointStore,
    containerizer: &Containerizer,
) -> anyhow::Result<(Recovered, crate::containerizer::Survivors)> {
    let records = store.records()?;
    let stored = recovery::containers_in(&records).context("cannot read the checkpoints")?;
    let (containers, survivors) = containerizer.probe(&stored).await;
    let rebooted = store.has_rebooted(&machine::boot_id())?;
    Ok((
        Recovered {
            records,
            containers,
            rebooted,
        },
        survivors,
    ))
}
