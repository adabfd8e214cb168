//! The endpoints behind `caprock migrate`, and the kinds and versions of agents.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use caprock_http::{Reply, reply};
use caprock_leader::MigrationStep;
use caprock_master_access::reads::Snapshot;
use caprock_master_access::{Access, Caller};
use caprock_master_driver::agent_versions::AgentVersions;
use caprock_master_driver::takeover::Takeover;
use caprock_master_driver::{Answer, DriverHandle};
use caprock_master_state::published::Published;
use caprock_mesos::migrate::{AwaitedFramework, Progress};
use caprock_model::opening::Purpose;
use caprock_model::{Confinement, Protection};
use caprock_proto::Protobuf;
use caprock_proto::caprock::registry::Import;
use caprock_registry::closing::Ways;
use http::StatusCode;
use schemars::JsonSchema;
use serde::Serialize;

use crate::api::{self, Done, Input, Json, Operation, State};

/// The parts that these endpoints use.
#[derive(Debug)]
pub struct Migration {
    pub published: Arc<Published>,
    pub access: Arc<Access>,
    pub driver: DriverHandle,
    pub agent_versions: Arc<AgentVersions>,
    pub takeover: Arc<Takeover>,
}

/// The software of an agent.
#[derive(Serialize, JsonSchema)]
pub(crate) struct AgentVersion {
    #[schemars(extend("enum" = ["caprock", "mesos"]))]
    kind: &'static str,
    /// It is null while a Caprock agent is not connected.
    version: Option<String>,
    hostname: String,
    /// The agent's `host:port`.
    address: String,
    /// `active`, `unhealthy`, `deactivated`, `draining`, `drained`, `disconnected` or
    /// `unreachable`.
    state: &'static str,
    reachable: bool,
    /// Whether the agent limits the memory of tasks without an image, if it reports that.
    limits_memory: Option<bool>,
    /// The parts of the confinement of teams that the agent cannot provide. It is null while a
    /// Caprock agent is not connected.
    missing_protections: Option<Vec<&'static str>>,
}

/// The body of an import.
pub(crate) struct Imported(Import);

impl<S> Input<S> for Imported {
    fn extract(_: &S, request: &Arc<api::Request>) -> api::Answer<Self> {
        let why = match Import::from_protobuf(&request.body) {
            Ok(import) if import.source.is_empty() => "it names no Mesos master".to_owned(),
            Ok(import) => return Ok(Self(import)),
            Err(error) => error.to_string(),
        };
        Err(reply::bad_request(format!("Invalid import: {why}")).into())
    }

    fn describe(operation: Operation<'_>) -> Operation<'_> {
        operation.binary_body("The message `caprock.registry.Import`.")
    }
}

pub(crate) async fn show(State(migration): State<Arc<Migration>>) -> api::Answer<Json<Progress>> {
    Ok(Json::of(&progress(&migration)))
}

pub(crate) async fn agent_versions(
    State(migration): State<Arc<Migration>>,
) -> api::Answer<Json<BTreeMap<String, AgentVersion>>> {
    Ok(Json::of(&versions(&migration)))
}

pub(crate) async fn import(
    State(migration): State<Arc<Migration>>,
    caller: Caller,
    Imported(import): Imported,
) -> api::Answer<Done> {
    check_openings(&migration, &import)?;
    let step = MigrationStep::Import(Box::new(import));
    Ok(migrate(&migration, &caller, step).await.into())
}

/// Refuses to import an agent that the masters would not admit after the switch.
fn check_openings(migration: &Migration, import: &Import) -> api::Answer<()> {
    let (config, registry) = (migration.published.config(), migration.published.registry());
    // Agents with certificates of this PKI and with passwords need no opening.
    if config.authenticate_agents && config.tls.tls_ca.is_some() {
        return Ok(());
    }
    let wide = migration.access.tls.open_networks();
    let ways = Ways {
        wide: &wide,
        narrow: registry.openings(),
        mesos_agents: &config.plaintext_mesos_agents,
    };
    let agents = import.agents.iter();
    let agents = agents.filter_map(|it| it.report.as_ref()?.agent.as_ref());
    let addresses = agents.filter_map(|it| Some(it.address.parse::<SocketAddr>().ok()?.ip()));
    let mut outside =
        addresses.filter(|it| !ways.admits(&(*it).into(), Some(Purpose::MesosAgents)));
    let Some(address) = outside.next() else {
        return Ok(());
    };
    let text = format!(
        "No opening admits the Mesos agent at {address}, so it could not switch: run `caprock \
         cluster open {address} --for mesos-agents`. `caprock migrate check` prints the openings \
         for all agents"
    );
    Err(Box::new(reply::text(StatusCode::CONFLICT, text)))
}

pub(crate) async fn finish(
    State(migration): State<Arc<Migration>>,
    caller: Caller,
) -> api::Answer<Done> {
    Ok(migrate(&migration, &caller, MigrationStep::Finish)
        .await
        .into())
}

async fn migrate(migration: &Migration, caller: &Caller, step: MigrationStep) -> Reply {
    let principal = caller.principal().map(str::to_owned);
    match migration.driver.migrate(principal, step).await {
        Answer::Reply(answer) => caprock_master_driver::answer::reply(answer),
        Answer::Stream(_) => reply::status_line(StatusCode::INTERNAL_SERVER_ERROR),
    }
}

fn progress(migration: &Migration) -> Progress {
    let registry = migration.published.registry();
    let recorded = registry.migration();
    let imported = registry.agents().filter(|agent| agent.is_imported());
    let (unreachable, imported): (Vec<_>, Vec<_>) =
        imported.partition(|agent| agent.was_imported_as_unreachable());
    let frameworks = registry.frameworks();
    let awaited = frameworks.filter(|it| !it.subscribed && it.deadline.is_none());
    Progress {
        phase: recorded.phase().as_str_name().to_lowercase(),
        source: recorded.source.clone(),
        awaited_agents: imported.iter().map(|it| it.id.to_string()).collect(),
        unreachable_agents: unreachable.iter().map(|it| it.id.to_string()).collect(),
        awaits_import: migration.takeover.awaits_import(),
        mesos_masters: migration.takeover.mesos_masters().addresses,
        awaited_frameworks: awaited
            .map(|framework| AwaitedFramework {
                id: framework.id.to_string(),
                name: framework.info.name.clone(),
                tasks: framework.tasks.size() + framework.unreachable_tasks.size(),
            })
            .collect(),
    }
}

/// Returns the kind and version of each agent. The log records only the Mesos API version of a
/// Caprock agent, so its Caprock version is known only while it is connected.
fn versions(migration: &Migration) -> BTreeMap<String, AgentVersion> {
    let (published, known) = (&migration.published, &migration.agent_versions);
    let (registry, view) = (published.registry_to_keep(), published.view());
    let snapshot = Snapshot::without_sums(registry, view, published.shown);
    let rows = snapshot.registry.agents().map(|agent| {
        let (kind, version) = match agent.is_mesos() {
            true => ("mesos", Some(agent.version.to_string())),
            false => ("caprock", known.at(&agent.address).map(|it| it.to_string())),
        };
        let row = AgentVersion {
            kind,
            version,
            hostname: agent.info.hostname.clone(),
            address: agent.address.to_string(),
            state: snapshot.agent_state(agent),
            reachable: agent.is_reachable(),
            limits_memory: known.limits_memory(&agent.address),
            missing_protections: known.confinement(agent).map(|provided| {
                let missing = Confinement::FULL.without(provided.protections());
                missing.protections().map(Protection::name).collect()
            }),
        };
        (agent.id.to_string(), row)
    });
    rows.collect()
}
