//! Derives the settings of the agent's parts from its flags.

use caprock_agent_core::config::Config as CoreConfig;
use caprock_agent_core::gpus::Origin;
use caprock_agent_core::recovery;
use caprock_auth::token::Key;
use caprock_model::{Resources, attribute};
use caprock_pki::keeper::Start;
use caprock_pki::{Applicant, CertificateDir, MasterList};
use caprock_process::{invalid_setting, version};
use caprock_proto::mesos::v1::AgentInfo;
use caprock_tls::Role;

use crate::checkpoint_store::CheckpointStore;
use crate::config::{AgentConfig, ConfigError};
use crate::containerizer::tools::Tools;
use crate::containerizer::{CollectionPolicy, Settings, environment};
use crate::machine;
use crate::secrets::Resolver;

/// Configures the state machine, including the resources that the agent registers.
pub fn core(
    config: &AgentConfig,
    advertised: &str,
    tools: &Tools,
    store: &CheckpointStore,
) -> anyhow::Result<CoreConfig> {
    let given = config.resources.as_deref();
    let survey = tools.gpus.survey();
    let gpus = survey.inventory.offered;
    let detects_gpus = config.containers.isolation.gpu || tools.gpus.policy.origin == Origin::New;
    let before = match store.has_rebooted(&machine::boot_id())? {
        true => None,
        false => resources_before(store)?,
    };
    let before = before.as_ref();
    let resources = machine::resources(given, &config.default_role, &config.work_dir, gpus, before)
        .map_err(ConfigError::Resources)?;
    let attributes = attribute::parse(config.attributes.as_deref().unwrap_or_default())
        .map_err(ConfigError::Attributes)?;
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
        ip: host.trim_matches(['[', ']']).to_owned(),
        listed_host_paths: tools.allowed.host_paths.for_teams(&config.work_dir),
        executor_registration_timeout: config.executor_registration_timeout,
        executor_reregistration_timeout: config.executor_reregistration_timeout,
        executor_shutdown_grace_period: config.executor_shutdown_grace_period,
        limits_are_enforced: tools.groups.is_ok(),
        recover: config.recover,
        strict: config.strict,
        condition_recovery_period: config.health.condition_recovery_period,
        lending: config
            .revocable
            .lending(&resources)
            .map_err(invalid_setting::mark)?,
        lent_slack: config
            .revocable
            .lend_slack
            .iter()
            .map(|it| it.as_str().into())
            .collect(),
        max_eviction_grace_period: config.revocable.max_eviction_grace_period,
        sizes: config.sizes.limits(),
        reconfiguration_policy: config.reconfiguration_policy,
        detected: machine::detected(given, &config.default_role, detects_gpus)?,
        detected_attributes: survey.inventory.attributes.clone(),
        registration_backoff_factor: config.registration_backoff_factor,
        max_completed_executors_per_framework: config.max_completed_executors_per_framework,
        ..CoreConfig::new(info, advertised, version::MESOS_VERSION)
    })
}

/// Returns the resources that the agent had at its last start.
pub fn resources_before(store: &CheckpointStore) -> anyhow::Result<Option<Resources>> {
    let info = recovery::info_in(&store.records()?);
    Ok(info.and_then(|info| Resources::from_protos(&info.resources).ok()))
}

pub fn containerizer(
    config: &AgentConfig,
    advertised: &str,
    tools: Tools,
    secrets: Resolver,
    signing_key: Key,
) -> Settings {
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
            signing_key,
        },
        switch_user: config.switch_user,
        frameworks_home: config.frameworks_home.clone(),
        hadoop_home: config.hadoop_home.clone(),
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
        health: config.health.clone(),
        image_gc_delay: config.containers.image_gc_delay,
        image_gc: config.containers.image_gc_config.clone(),
        tools,
        secrets,
    }
}

/// Sets up the certificate with which the agent authenticates.
pub fn certificate(
    config: &AgentConfig,
    store: &CheckpointStore,
    advertised: &str,
    masters: MasterList,
) -> anyhow::Result<Start> {
    let hostname = config.hostname.clone().unwrap_or_else(machine::hostname);
    let (host, _) = advertised.rsplit_once(':').unwrap_or((advertised, ""));
    // An agent whose identity record is damaged starts as a new agent.
    let id = recovery::agent_id_in(&store.records()?).ok().flatten();
    Ok(Start {
        directory: CertificateDir::new(config.work_dir.join("tls")),
        token: config.join.token()?,
        was_member: id.is_some(),
        applicant: Applicant {
            role: Role::Agent,
            id,
            names: vec![hostname, host.trim_matches(['[', ']']).to_owned()],
        },
        masters,
        is_certified: config.tls.tls_cert.is_some(),
    })
}
