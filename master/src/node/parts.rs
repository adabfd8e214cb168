//! Creates the parts of a master, and gives each of them the others that it uses.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use arc_swap::ArcSwap;
use caprock_gateway::Gateway;
use caprock_gateway::relay::Relay;
use caprock_http::logging_level::LoggingLevel;
use caprock_http::tally::Tally;
use caprock_master_access::admission::Admission;
use caprock_master_access::{Access, AccessService, Acls, Authenticator};
use caprock_master_backups::{BackupTask, Backups};
use caprock_master_driver::agent_sessions::AgentService;
use caprock_master_driver::agent_versions::AgentVersions;
use caprock_master_driver::discovery::Discovery;
use caprock_master_driver::framework_metrics::FrameworkMetrics;
use caprock_master_driver::jobs::{self, JobsHandle, RunnerContext};
use caprock_master_driver::takeover::Takeover;
use caprock_master_driver::{Driver, DriverHandle};
use caprock_master_joining::Joining;
use caprock_master_keys::keyring::{Keys, Needs};
use caprock_master_keys::pki::{Keystore, Pki};
use caprock_master_keys::secrets::SecretStore;
use caprock_master_keys::secrets::identity::KeyCache;
use caprock_master_mesos_api::mesos_agents::{self, Host};
use caprock_master_mesos_api::operator::OperatorApi;
use caprock_master_mesos_api::operator::subscribers::Subscribers;
use caprock_master_mesos_api::reads::Answers;
use caprock_master_mesos_api::scheduler::SchedulerApi;
use caprock_master_monitoring::admin::AdminService;
use caprock_master_monitoring::consistency::{Checker, Verdicts};
use caprock_master_monitoring::health_facts::HealthSources;
use caprock_master_monitoring::leader_health::{Health, LeaderHealth};
use caprock_master_monitoring::metrics::MetricSources;
use caprock_master_own_api::agent_proxy::AgentProxy;
use caprock_master_own_api::cluster::migration::Migration;
use caprock_master_own_api::console::Console;
use caprock_master_own_api::events::Timeline;
use caprock_master_own_api::jobs::JobContext;
use caprock_master_own_api::routes::OwnRoutes;
use caprock_master_state::audit::exec_sessions::SessionLog;
use caprock_master_state::config::MasterConfig;
use caprock_master_state::epochs::Witness;
use caprock_master_state::freshness::Freshness;
use caprock_master_state::machine::{RegistryMachine, RegistryStore};
use caprock_master_state::member::MemberInfo;
use caprock_master_state::published::Published;
use caprock_master_state::requests::Requests;
use caprock_master_state::settings::Effective;
use caprock_process::clock;
use caprock_raft_store::{Options, Store, offline};
use caprock_tls::{Role as Peer, Tls};

use super::settings::{driver_settings, gateway, shown, store_options};
use crate::http::Server;
use crate::raft_threads::RaftThreads;

/// Creates a shared part. A field without a value gets a clone of the variable with its name.
macro_rules! part {
    ($part:ident: $($field:ident $(= $value:expr)?),+) => {
        Arc::new($part { $($field: part!(@ $field $($value)?)),+ })
    };
    (@ $field:ident) => { $field.clone() };
    (@ $field:ident $value:expr) => { $value };
}

/// The parts that exist once, and that the caller runs or drops.
pub(super) struct Parts {
    pub raft_threads: RaftThreads,
    pub master: Arc<Master>,
    pub driver: Driver,
    pub job_requests: jobs::Requests,
}

/// The shared parts that are started, served or stopped.
pub(super) struct Master {
    pub config: Arc<MasterConfig>,
    pub member: MemberInfo,
    pub store: RegistryStore,
    pub tls: Tls,
    pub driver: DriverHandle,
    pub gateway: Gateway,
    pub access: Arc<Access>,
    pub access_service: Arc<AccessService>,
    pub admin: Arc<AdminService>,
    pub agent_service: Arc<AgentService>,
    pub answers: Arc<Answers>,
    pub backup_task: Arc<BackupTask>,
    pub checker: Arc<Checker>,
    pub discovery: Arc<Discovery>,
    pub freshness: Arc<Freshness>,
    pub health_sources: Arc<HealthSources>,
    pub job_runner: Arc<RunnerContext>,
    pub joining: Arc<Joining>,
    pub leader_health: Arc<LeaderHealth>,
    pub mesos_host: Arc<Host>,
    pub pki: Arc<Pki>,
    pub secrets: Arc<SecretStore>,
    pub server: Arc<Server>,
    pub takeover: Arc<Takeover>,
    pub trees: Arc<caprock_master_store::Store>,
}

pub(super) async fn assemble(
    config: MasterConfig,
    member: MemberInfo,
    leader_config: caprock_leader::Config,
    authenticator: Authenticator,
    acls: Acls,
    tls: Tls,
    keystore: Keystore,
) -> anyhow::Result<Parts> {
    let config = Arc::new(config);
    let admission = Arc::new(Admission::new(&config)?);
    let keyring = Arc::clone(&keystore.keyring);
    let settings = Effective::new(Arc::clone(&config), Some(keyring.clone()));
    let published = Arc::new(Published::new(shown(&config)).with_settings(settings));
    let authenticator = authenticator.with_wide_opening_of(&tls);
    let authenticator = Arc::new(authenticator.with_revocations_of(&published));
    let acls = acls.with_groups_of(&authenticator.logins.callers);
    let acls = Arc::new(acls.with_teams_of(&published));
    let witness = Arc::new(Witness::new(Arc::clone(&published), tls.clone())?);
    let needs = part! {
        Needs: published, tls, keyring, manages_certificates = keystore.are_managed(),
        cannot_fetch = AtomicBool::default()
    };
    if !offline::has_log(&config.data_dir) {
        let forms_alone = config.quorum.len() <= 1 && config.join_addresses.is_empty();
        caprock_master_store::inherit(&config.store_dir(), forms_alone)?;
    }
    let (raft_threads, store) = open_store(&config, &tls, &keystore, &needs, &witness).await?;

    let (driver, commands) = DriverHandle::new(config.sizes.max_queue_size);
    // This starts the proposer, whose batches stay intact only on the Raft threads.
    let event_loop = raft_threads.enter(|| {
        Driver::new(
            driver_settings(&config, leader_config),
            member.clone(),
            store.clone(),
            Arc::clone(&published),
            commands,
        )
    });
    let gateway = gateway(&config, &store, &tls);
    let (jobs, job_requests) = JobsHandle::new(Arc::clone(&published));
    let started_at = clock::now();
    let is_enabled = config.publish_per_framework_metrics;
    let framework_metrics = Arc::new(FrameworkMetrics::new(is_enabled, Arc::clone(&published)));
    let takeover = Arc::new(Takeover::new(config.await_import));
    let discovery = Discovery::new(store.clone(), Arc::clone(&published));
    let discovery = Arc::new(discovery);
    let agent_versions = Arc::new(AgentVersions::default());
    let answers = Arc::new(Answers::default());
    let backups = Arc::new(Backups::default());
    let health = Arc::new(Health::default());
    let logging_level = Arc::new(LoggingLevel::default());
    let requests = Arc::new(Requests::default());
    let verdicts = Arc::new(Verdicts::default());

    // These parts are used by others.
    let access = part! { Access: config, tls, published, authenticator, acls };
    published.settings.follow(&access, Access::apply);
    let trees = caprock_master_store::Store::open(store.clone(), access.clone(), jobs.clone());
    let trees = Arc::new(trees?);
    let session_log = part! { SessionLog: store, published, tls, in_flight = Tally::default() };
    let agent_proxy = part! {
        AgentProxy: config, published, session_log,
        caprock_relay = Relay::new(tls.link(Peer::Agent)),
        mesos_relay = Relay::new(mesos_agents::connector(&tls))
    };
    let leader_health = part! { LeaderHealth: config, member, store, published, tls, health };
    let keys = part! { Keys: config, store, tls, keyring, needs };
    let pki = part! { Pki: config, store, published, authenticator, keys, keystore = keystore };
    let secrets = part! {
        SecretStore: config, store, published, tls, access, keys,
        submitting = tokio::sync::RwLock::default(), signing_keys = KeyCache::default()
    };
    let job_context = part! {
        JobContext: access, secrets, store, published, driver, jobs, agent_proxy, agent_versions
    };
    let admin = part! {
        AdminService: member, store, published, tls, admission, health, leader_health, secrets,
        backups, trees, discovery, refused_files = ArcSwap::default()
    };
    let health_sources = part! {
        HealthSources: config, store, published, admin, jobs, takeover,
        agent_versions, verdicts, sample = ArcSwap::default(), followers = ArcSwap::default()
    };
    let metrics = part! {
        MetricSources: config, started_at, store, tls, published, driver, jobs, gateway, admission,
        backups, framework_metrics, health, health_sources, takeover, requests
    };

    // These parts answer requests.
    let joining = part! { Joining: pki, secrets, trees };
    let access_service = part! { AccessService: store, published, access, session_log };
    let agent_service = part! {
        AgentService: store, published, driver, access, agent_versions, requests, takeover, witness,
        manages_certificates = pki.keystore.are_managed()
    };
    let mesos_host = part! {
        Host: config, member, store, published, tls, authenticator, access, driver, takeover
    };
    let console = part! {
        Console: config, member, store, published, tls, authenticator, acls, admission, admin,
        agent_versions, health_sources, jobs, job_context, gateway,
        peer_relay = Relay::new(tls.link(Peer::Master))
    };
    let scheduler_api = part! {
        SchedulerApi: config, store, published, driver, acls, admission, framework_metrics,
        requests, gateway, authenticator, open_calls = Tally::default()
    };
    let operator_api = part! {
        OperatorApi: config, member, started_at, store, published, driver, access, admission,
        metrics, answers, logging_level, streams = Subscribers::default()
    };
    let migration = part! { Migration: access, published, driver, agent_versions, takeover };
    let timeline = part! { Timeline: member, store, published };
    let own_routes = part! {
        OwnRoutes: admission, console, discovery, driver, job_context, jobs, metrics, migration,
        published, secrets, timeline, trees, team_changes = Arc::default(),
        proxy_routes = Arc::default(), open_keys = Tally::default()
    };
    let server = part! {
        Server: config, member, store, published, gateway, authenticator, acls, requests,
        logging_level, agent_proxy, operator_api, own_routes, scheduler_api, secrets
    };

    // These parts run in the background.
    let backup_task = part! { BackupTask: member, store, published, pki, trees, backups };
    let checker = part! { Checker: config, member, store, published, tls, verdicts };
    let job_runner = part! {
        RunnerContext: store, published, tls, driver, jobs, framework_metrics
    };
    let freshness = part! { Freshness: config, store, published };

    let master = part! {
        Master: config, member, store, tls, driver, gateway, access, admin, agent_service,
        answers, backup_task, checker, discovery, freshness, health_sources, job_runner,
        leader_health, mesos_host, pki, secrets, server, takeover, access_service, joining, trees
    };
    super::live::follow_settings(&master);
    Ok(Parts {
        raft_threads,
        master,
        driver: event_loop,
        job_requests,
    })
}

/// Starts the Raft threads, and opens the replicated log on them.
async fn open_store(
    config: &MasterConfig,
    tls: &Tls,
    keystore: &Keystore,
    needs: &Arc<Needs>,
    witness: &Arc<Witness>,
) -> anyhow::Result<(RaftThreads, RegistryStore)> {
    let machine = RegistryMachine::new(Arc::clone(&needs.published));
    let raft_threads = RaftThreads::start(config.raft_threads)?;
    let options = Options {
        new_cluster_id: keystore.new_cluster_id(),
        keys: Some(Arc::<Needs>::clone(needs)),
        witnesses: Some(witness.clone()),
        ..store_options(config, tls)
    };
    let opening = Store::open(options, machine);
    let store: RegistryStore = raft_threads.run(opening).await??;
    Ok((raft_threads, store))
}
