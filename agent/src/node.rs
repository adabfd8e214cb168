//! Assembles an agent from its parts and runs it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use caprock_agent_core::config::Config as CoreConfig;
use caprock_agent_core::recovery::{self, Recovered};
use caprock_agent_core::{Agent, Input};
use caprock_http::server;
use caprock_model::{Resources, attribute};
use caprock_pki::keeper::Start;
use caprock_pki::{Applicant, CertificateDir, Keeper, MasterList};
use caprock_process::{hangup, open_files, supervise, version};
use caprock_proto::mesos::v1::AgentInfo;
use caprock_tls::Role;
use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use crate::access_link::AccessLink;
use crate::acl::Acls;
use crate::auth::Authenticator;
use crate::checkpoint_store::CheckpointStore;
use crate::config::{AgentConfig, Launcher};
use crate::container::run_dir::RunDir;
use crate::containerizer::tools::Tools;
use crate::containerizer::{CollectionPolicy, Containerizer, Settings, environment};
use crate::driver::{Driver, Ended};
use crate::helpers::Helpers;
use crate::http::{Audit, Context as HttpContext, Guard, Permission};
use crate::inbox::Inbox;
use crate::monitor::{self, Monitor};
use crate::secrets::Resolver;
use crate::signals::{Signal, Signals};
use crate::{address, disk_reserve, libmesos, machine, master_link, mesos_work_dir};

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
    // Inherited file descriptors, such as a caller's lock, must not leak to tasks, which may
    // outlive this process.
    close_fds::set_fds_cloexec(3, &[]);
    let listener = server::bind(config.listen)
        .with_context(|| format!("cannot listen on {}", config.listen))?;
    config.listen = listener.local_addr()?;
    config.work_dir = prepare_work_dir(&config)?;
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
    let advertised = tokio::select! {
        biased;
        advertised = address::advertised(&config, &store) => advertised?,
        () = signals.stop_requested() => return Ok(()),
    };
    resolve_isolation(&mut config)?;
    refuse_copy(&config.work_dir)?;
    let work_dir = config.work_dir.clone();
    let helpers = tokio::task::spawn_blocking(move || Helpers::start(&work_dir)).await??;
    // The message includes its causes, which anyhow would print a second time.
    let tools = Tools::find(&config, helpers).map_err(|error| anyhow!("{error}"))?;
    monitor::check_thresholds(&config.health, &config.work_dir, &tools)?;
    mesos_work_dir::adopt_sandboxes(&config.work_dir);
    tools.log_missing();
    config.containers.launcher = Some(match tools.groups {
        Ok(_) => Launcher::Linux,
        Err(_) => Launcher::Posix,
    });
    let mut core = core_config(&config, &advertised, tools.gpus.count(), &store)?;
    let resources = core.info.resources.clone();
    core.limits_are_enforced = tools.groups.is_ok();

    let authenticator = Authenticator::new(&config)?;
    authenticator.warn_if_open(config.listen);
    let acls = Acls::read(config.acls.as_deref())?;

    let (inbox, messages) = Inbox::new();
    let tls = config.tls.start()?;
    let known_masters = MasterList::new(config.masters.clone());
    let secrets = Resolver::new(known_masters.clone(), tls.link(Role::Master));
    let mut settings = settings(&config, &advertised, tools, secrets);
    settings.environment.executor_key = authenticator.executor_key().cloned();
    let containerizer = Containerizer::new(settings, inbox.clone())
        .with_context(|| format!("cannot use {}", config.work_dir.display()))?;
    let recovered = Arc::new(AtomicBool::new(false));
    let mut tasks = JoinSet::new();
    let link = Arc::new(AccessLink::new(
        known_masters.clone(),
        tls.link(Role::Master),
    ));
    let (audit, delivery) = Audit::new(Arc::clone(&link), inbox.clone());
    tasks.spawn(supervise::essential("audit records", delivery));
    let guard = Arc::new(Guard {
        authenticator,
        acls,
        link,
    });
    let http = HttpContext {
        tls: tls.clone(),
        inbox: inbox.clone(),
        containerizer: containerizer.clone(),
        recovered: Arc::clone(&recovered),
        config: Arc::new(config.clone()),
        address: advertised.clone(),
        permission: Permission::new(&guard, None, &http::HeaderMap::new()),
        guard,
        audit: Arc::new(audit),
        logging_level: Arc::default(),
    };
    let cors = config.cors_allow_origin.clone().unwrap_or_default();
    // Executors without TLS support connect from this machine.
    let local = tls.clone().with_plain_text_from_here();
    // The server runs until the process exits.
    let never = std::future::pending();
    let serving = server::serve(listener, http.clone(), local, cors, never, Duration::ZERO);
    tasks.spawn(supervise::essential("server", serving));
    tracing::info!(address = %config.listen, %advertised, "listening on the HTTP port");

    let (restored, survivors) = restore(&store, &containerizer).await?;
    let certificate = certificate_settings(&config, &restored, &advertised, known_masters)?;
    let (masters, followed) = mpsc::unbounded_channel();
    let followed = certificate.masters.watch(followed);
    let driver = Driver {
        agent: Agent::new(core),
        store,
        containerizer,
        inbox: inbox.clone(),
        messages,
        masters,
    };
    let containerizer = driver.containerizer.clone();
    let thread = driver.spawn(restored).context("cannot start the driver")?;
    containerizer.attach(survivors);
    let monitor = Monitor {
        thresholds: config.health.clone(),
        containerizer: containerizer.clone(),
        inbox: inbox.clone(),
    };
    // The first registration must already report any pressure.
    let measuring = monitor.clone().start(&resources).await;
    let measuring = measuring.context("cannot start measuring the machine")?;
    if !config.revocable.lend_slack.is_empty() {
        let interval = config.revocable.oversubscribed_resources_interval;
        let usage = monitor
            .clone()
            .watch_usage(Duration::from_secs_f64(interval.seconds_f64()));
        tasks.spawn(supervise::essential("usage", usage));
    }
    tasks.spawn(supervise::essential("monitor", measuring));
    recovered.store(true, Ordering::Release);
    libmesos::reconnect_all(&http)
        .context("cannot read the drivers directory in the work directory")?;
    let masters = config.masters.clone();
    let (connector, masters) = tls.link(Role::Master).with_addresses(&masters);
    let user_agent = master_link::user_agent(config.containers.isolation.memory);
    let links = master_link::run_all(user_agent, masters, connector, followed, inbox.clone());
    let (refused, refusal) = oneshot::channel();
    tasks.spawn(supervise::essential("links and certificate", async move {
        // Running tasks are supervised in the meantime.
        match Keeper::start(certificate, tls).await {
            Ok(Some(keeper)) => drop(tokio::join!(keeper.run(), links)),
            Ok(None) => links.await,
            Err(error) => drop(refused.send(error)),
        }
    }));
    let forward = inbox.clone();
    tasks.spawn(supervise::essential("signals", async move {
        loop {
            match signals.next().await {
                Signal::Stop => forward.stop().await,
                Signal::Retire => forward.input(Input::Retire).await,
                Signal::Reload => {
                    let http = http.clone();
                    let reloading = tokio::task::spawn_blocking(move || reload(&http));
                    if let Err(error) = reloading.await {
                        tracing::error!(%error, "cannot reload the files");
                    }
                }
            }
        }
    }));
    let mut ended = tokio::task::spawn_blocking(move || thread.join());
    let ended = tokio::select! {
        ended = &mut ended => ended?,
        Ok(error) = refusal => {
            inbox.stop().await;
            drop(ended.await?);
            return Err(error).context("this agent cannot participate in the cluster");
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
    let (acls, credentials) = (config.acls.as_deref(), config.http_credentials.as_deref());
    hangup::reload("--acls", acls, || guard.acls.reload(acls));
    let reload_passwords = || guard.authenticator.passwords.reload(credentials);
    hangup::reload("--http-credentials", credentials, reload_passwords);
}

/// Sets up the certificate with which the agent authenticates.
fn certificate_settings(
    config: &AgentConfig,
    restored: &Recovered,
    advertised: &str,
    masters: MasterList,
) -> anyhow::Result<Start> {
    let hostname = config.hostname.clone().unwrap_or_else(machine::hostname);
    let (host, _) = advertised.rsplit_once(':').unwrap_or((advertised, ""));
    // An agent whose identity record is damaged starts as a new agent.
    let id = recovery::agent_id_in(&restored.records).ok().flatten();
    Ok(Start {
        directory: CertificateDir::new(config.work_dir.join("tls")),
        token: config.join.token()?,
        applicant: Applicant {
            role: Role::Agent,
            id,
            names: vec![hostname, host.trim_matches(['[', ']']).to_owned()],
        },
        masters,
        is_certified: config.tls.tls_cert.is_some(),
    })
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

fn core_config(
    config: &AgentConfig,
    advertised: &str,
    gpus: usize,
    store: &CheckpointStore,
) -> anyhow::Result<CoreConfig> {
    let given = config.resources.as_deref();
    let gpus = if config.containers.isolation.gpu {
        gpus
    } else {
        0
    };
    let before = match store.has_rebooted(&machine::boot_id())? {
        true => None,
        false => recovery::info_in(&store.records()?),
    };
    let before = before.and_then(|info| Resources::from_protos(&info.resources).ok());
    let before = before.map(|resources| resources.mem().to_f64());
    let resources = machine::resources(given, &config.default_role, &config.work_dir, gpus, before)
        .context("bad --resources")?;
    let attributes = attribute::parse(config.attributes.as_deref().unwrap_or_default())
        .context("bad --attributes")?;
    let info = AgentInfo {
        hostname: config.hostname.clone().unwrap_or_else(machine::hostname),
        port: Some(i32::from(config.listen.port())),
        resources: resources.to_protos(),
        attributes,
        domain: config.domain.clone(),
        ..AgentInfo::default()
    };
    let (host, _) = advertised.rsplit_once(':').unwrap_or((advertised, ""));
    Ok(CoreConfig {
        ip: host.to_string(),
        executor_registration_timeout: config.executor_registration_timeout,
        executor_reregistration_timeout: config.executor_reregistration_timeout,
        executor_shutdown_grace_period: config.executor_shutdown_grace_period,
        recover: config.recover,
        strict: config.strict,
        condition_recovery_period: config.health.condition_recovery_period,
        lending: config.revocable.lending(&resources)?,
        lent_slack: config
            .revocable
            .lend_slack
            .iter()
            .map(|it| it.as_str().into())
            .collect(),
        max_eviction_grace_period: config.revocable.max_eviction_grace_period,
        sizes: config.sizes.limits(),
        reconfiguration_policy: config.reconfiguration_policy,
        registration_backoff_factor: config.registration_backoff_factor,
        max_completed_executors_per_framework: config.max_completed_executors_per_framework,
        ..CoreConfig::new(info, advertised, version::MESOS_VERSION)
    })
}

fn settings(config: &AgentConfig, advertised: &str, tools: Tools, secrets: Resolver) -> Settings {
    Settings {
        work_dir: config.work_dir.clone(),
        environment: environment::Settings {
            extra: config.executor_environment_variables.clone(),
            libprocess_ip: std::env::var("LIBPROCESS_IP").ok(),
            endpoint: advertised.to_string(),
            http_command_executor: config.http_command_executor,
            executor_shutdown_grace_period: config.executor_shutdown_grace_period,
            recovery_timeout: config.recovery_timeout,
            executor_reregistration_timeout: config.executor_reregistration_timeout,
            executor_key: None,
        },
        switch_user: config.switch_user,
        frameworks_home: config.frameworks_home.clone(),
        fetcher_stall_timeout: config.fetcher_stall_timeout,
        launcher_program: config.launcher_program.clone(),
        launcher_arguments: config.launcher_arguments.clone(),
        collection: CollectionPolicy {
            delay: config.gc_delay,
            disk_watch_interval: config.disk_watch_interval,
            disk_headroom: config.gc_disk_headroom,
            min_free_disk: config.health.disk(),
            min_free_inodes: config.health.inodes(),
        },
        image_gc_delay: config.containers.image_gc_delay,
        image_gc: config.containers.image_gc_config.clone(),
        tools,
        secrets,
    }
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
