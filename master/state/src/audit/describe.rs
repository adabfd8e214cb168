//! Describes commands for the audit log. Only IDs, names and amounts are included, because
//! commands, environments, labels and data may contain secrets.

use std::collections::BTreeMap;

use caprock_auth::acl::permissions_name;
use caprock_master_api::responses::audit::Kind;
use caprock_model::{DurationMs, Resources, team};
use caprock_proto::caprock::registry::accept_step::Step;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{
    AgentDescription, ChangeOpenings, ChangeTeam, CreateJoinToken, IdentityRole, Import,
    IssueCertificate, Launch, TeamSettings,
};
use caprock_proto::mesos::v1::offer::Operation;
use caprock_proto::mesos::v1::quota::QuotaConfig;
use caprock_proto::mesos::v1::{FrameworkInfo, MachineId, Resource, WeightInfo, value};
use caprock_tls::is_master_principal;

use crate::secret_names::is_environment;

type Change = (Kind, String);

/// Describes a command's changes. Bookkeeping commands have none.
pub(super) fn changes(command: &Command) -> Vec<Change> {
    let agent = |verb: &str, id: &str| (Kind::Agent, format!("{verb} {id}"));
    vec![match command {
        Command::AdmitAgent(admit) => admission(admit.agent.as_ref()),
        Command::MarkAgentUnreachable(mark) => agent("marked unreachable", &mark.agent_id),
        Command::RemoveAgent(it) => agent("removed", &format!("{}: {}", it.agent_id, it.cause)),
        Command::DrainAgent(drain) => agent("began to drain", &drain.agent_id),
        Command::DeactivateAgent(it) => agent("deactivated", &it.agent_id),
        Command::ReactivateAgent(it) => agent("reactivated", &it.agent_id),
        Command::SubscribeFramework(it) => framework("subscribed", it.info.as_ref()),
        Command::UpdateFramework(it) => framework("updated", it.info.as_ref()),
        Command::RemoveFramework(it) => (
            Kind::Framework,
            format!("removed {}: {}", it.framework_id, it.cause),
        ),
        Command::Launch(it) => launch(it, &it.framework_id, &it.agent_id),
        Command::RequestKill(kill) => (
            Kind::Task,
            format!("killed {} of {}", kill.task_id, kill.framework_id),
        ),
        Command::Accept(accept) => {
            let steps = accept.steps.iter().filter_map(|step| step.step.as_ref());
            let change = |step: &Step| match step {
                Step::Launch(it) => launch(it, &accept.framework_id, &accept.agent_id),
                Step::Operation(it) => operation(it, &accept.agent_id),
            };
            return steps.map(change).collect();
        }
        Command::ApplyOperation(apply) => {
            return apply
                .operation
                .iter()
                .map(|it| operation(it, &apply.agent_id))
                .collect();
        }
        Command::UpdateQuotas(update) => return update.configs.iter().map(quota).collect(),
        Command::UpdateWeights(update) => return update.weight_infos.iter().map(weight).collect(),
        Command::UpdateMaintenanceSchedule(update) => {
            let windows = update.schedule.iter().flat_map(|it| &it.windows);
            maintenance("scheduled", windows.flat_map(|it| &it.machine_ids))
        }
        Command::StartMaintenance(start) => maintenance("took down", start.machines.iter()),
        Command::StopMaintenance(stop) => maintenance("brought up", stop.machines.iter()),
        Command::ReplaceAuthorities(it) => (
            Kind::Certificate,
            format!("changed the authorities: {} trusted", it.authorities.len()),
        ),
        // The record of the certificate stands for the token with which a master vouches for it.
        Command::CreateJoinToken(it) if it.token.iter().any(|it| is_master_principal(&it.id)) => {
            return Vec::new();
        }
        Command::CreateJoinToken(it) => join_token(it),
        Command::ClaimJoinToken(it) => (Kind::Token, format!("a new master has used {}", it.id)),
        Command::RevokeJoinToken(revoke) => (Kind::Token, format!("revoked {}", revoke.id)),
        Command::IssueCertificate(it) => certificate(it),
        Command::RevokeCertificates(it) if it.id.is_empty() => {
            (Kind::Certificate, format!("revoked {:x}", it.serial))
        }
        Command::RevokeCertificates(it) => (
            Kind::Certificate,
            format!("revoked {}/{}", role(it.role()), it.id),
        ),
        // The record of its job stands for an environment.
        Command::PutSecret(put) if put.secret.iter().any(|it| is_environment(&it.name)) => {
            return Vec::new();
        }
        Command::DeleteSecret(delete) if is_environment(&delete.name) => return Vec::new(),
        Command::PutSecret(put) => {
            let names = put.secret.iter().map(|secret| &secret.name);
            (Kind::Secret, format!("set {}", list(names)))
        }
        Command::DeleteSecret(delete) => (Kind::Secret, format!("deleted {}", delete.name)),
        Command::ChangeTeam(it) => (Kind::Team, team_change(it)),
        Command::ChangeOpenings(it) => (Kind::Opening, opening(it)),
        Command::RevokeUser(it) => (Kind::User, format!("revoked {}", it.principal)),
        Command::RestoreUser(it) => (Kind::User, format!("restored {}", it.principal)),
        Command::EndLogin(it) => (Kind::User, format!("logged out {}", it.principal)),
        Command::Import(it) => import(it),
        Command::FinishMigration(_) => (Kind::Migration, "finished".to_owned()),
        Command::DiscardHeld(it) => {
            let discarded = |item| (Kind::Restore, format!("discarded {item}"));
            return it.items.iter().map(discarded).collect();
        }
        Command::CreateCluster(_)
        | Command::RaiseRevision(_)
        | Command::AttachAgent(_)
        | Command::FinishDrain(_)
        | Command::DisconnectFramework(_)
        | Command::SuppressRoles(_)
        | Command::ReviveRoles(_)
        | Command::RecordUpdates(_)
        | Command::AcknowledgeTask(_)
        | Command::ForgetExecutor(_)
        | Command::RecordOperation(_)
        | Command::AcknowledgeOperation(_)
        // Its proposer adds the records, because the command does not say what has changed.
        | Command::ChangeSettings(_)
        | Command::ResealSecrets(_)
        | Command::WriteJobs(_) => return Vec::new(),
    }]
}

/// Returns the team whose secret or settings a command changes. Jobs and frameworks have their team
/// in the details of their events.
pub(super) fn team_of(command: &Command) -> Option<&str> {
    match command {
        Command::PutSecret(put) => team::split(&put.secret.as_ref()?.name).1,
        Command::DeleteSecret(delete) => team::split(&delete.name).1,
        Command::ChangeTeam(call) => team::stored(&call.name),
        _ => None,
    }
}

fn opening(call: &ChangeOpenings) -> String {
    let verb = if call.close { "closed" } else { "opened" };
    let mut text = format!("{verb} {}", call.source);
    if !call.purposes.is_empty() {
        text = format!("{text} for {}", call.purposes.join(","));
    }
    if !call.principal.is_empty() {
        text = format!("{text} as {}", call.principal);
    }
    text
}

fn join_token(create: &CreateJoinToken) -> Change {
    let token = create.token.clone().unwrap_or_default();
    let mut text = format!("created {} for role {}", token.id, role(token.role()));
    if !token.name.is_empty() {
        text = format!("{text} and name {}", token.name);
    }
    if let Some(place) = token.place {
        text = match place.replaces {
            0 if place.reusable => format!("{text}, to add up to {} spares", token.uses),
            0 if place.spare => format!("{text}, to add a spare"),
            0 => format!("{text}, to add a voter"),
            old => format!("{text}, to replace member {old}"),
        };
    }
    (Kind::Token, text)
}

fn certificate(issue: &IssueCertificate) -> Change {
    let it = issue.certificate.clone().unwrap_or_default();
    let how = if !it.login.is_empty() {
        format!(" to renew the login {:x}", it.login)
    } else if is_master_principal(&it.token) {
        " to the holder of a master's directory".to_owned()
    } else if it.token.is_empty() {
        String::new()
    } else {
        format!(" with token {}", it.token)
    };
    let text = format!("issued {}/{}{how}", role(it.role()), it.id);
    (Kind::Certificate, text)
}

fn import(import: &Import) -> Change {
    let (agents, frameworks) = (import.agents.len(), import.frameworks.len());
    let source = &import.source;
    let text = if !import.incomplete && agents + frameworks == 0 {
        format!("completed the import from {source}")
    } else {
        format!("imported {agents} agents and {frameworks} frameworks from {source}")
    };
    (Kind::Migration, text)
}

fn team_change(call: &ChangeTeam) -> String {
    use caprock_proto::caprock::registry::change_team::Change as C;

    let team = &call.name;
    let settings = |verb: &str, it: &TeamSettings| {
        let policy = it.policy.clone().unwrap_or_default();
        let limit = |ms| Vec::from_iter((ms != 0).then(|| DurationMs(ms).to_string()));
        let allowed = Vec::from_iter(policy.jobs_submit_jobs.then(|| "true".to_owned()));
        let lists = [
            ("roles", &it.roles),
            ("users", &it.users),
            ("hosts", &policy.hosts),
            ("ports", &policy.ports),
            ("default_time_limit", &limit(policy.default_time_limit_ms)),
            ("max_time_limit", &limit(policy.max_time_limit_ms)),
            ("relaxed", &policy.relaxed),
            ("jobs_submit_jobs", &allowed),
            ("cleared", &it.cleared),
        ];
        let lists = lists.into_iter().filter(|(_, items)| !items.is_empty());
        let lists = lists.map(|(name, items)| format!("; {name} {}", items.join(", ")));
        format!("{verb} {team}{}", lists.collect::<String>())
    };
    match &call.change {
        Some(C::Create(it)) => settings("created", it),
        Some(C::Update(it)) => settings("updated", it),
        Some(C::PutMember(it)) => {
            let permissions = permissions_name(it.permissions());
            format!("added {} to {team} as {permissions}", it.principal)
        }
        Some(C::RemoveMember(principal)) => format!("removed {principal} from {team}"),
        Some(C::Delete(_)) | None => format!("deleted {team}"),
    }
}

fn list<T: ToString>(items: impl Iterator<Item = T>) -> String {
    let items: Vec<String> = items.map(|item| item.to_string()).collect();
    if items.is_empty() {
        "nothing".to_owned()
    } else {
        items.join(", ")
    }
}

fn role(role: IdentityRole) -> String {
    role.as_str_name().to_lowercase()
}

fn admission(agent: Option<&AgentDescription>) -> Change {
    let names = agent
        .iter()
        .map(|it| format!("{} at {}", it.agent_id, it.address));
    (Kind::Agent, format!("admitted {}", list(names)))
}

fn framework(verb: &str, info: Option<&FrameworkInfo>) -> Change {
    let id = info
        .and_then(|info| info.id.as_ref())
        .map_or("", |id| &id.value);
    let name = info.map_or("", |info| &info.name);
    (Kind::Framework, format!("{verb} {id} ({name})"))
}

fn launch(launch: &Launch, framework: &str, agent: &str) -> Change {
    let tasks = list(launch.tasks.iter().map(|task| &task.task_id.value));
    (
        Kind::Task,
        format!(
            "launched {} of {framework} on {agent}: {tasks}",
            launch.tasks.len()
        ),
    )
}

fn operation(operation: &Operation, agent: &str) -> Change {
    let reserved = operation.reserve.iter().flat_map(|it| &it.resources);
    let reserved = reserved.chain(operation.unreserve.iter().flat_map(|it| &it.resources));
    let volumes = operation
        .create
        .iter()
        .flat_map(|it| &it.volumes)
        .chain(operation.destroy.iter().flat_map(|it| &it.volumes))
        .chain(operation.grow_volume.iter().map(|it| &it.volume))
        .chain(operation.shrink_volume.iter().map(|it| &it.volume));
    let kind = reserved
        .clone()
        .next()
        .map_or(Kind::Volume, |_| Kind::Reservation);
    let resources = list(reserved.chain(volumes).map(resource));
    (
        kind,
        format!(
            "{} on {agent}: {resources}",
            operation.r#type().as_str_name()
        ),
    )
}

fn resource(resource: &Resource) -> String {
    let mut bare = resource.clone();
    for reservation in bare.reservations.iter_mut().chain(&mut bare.reservation) {
        reservation.labels = None;
    }
    Resources::from_protos(&[bare]).map_or_else(|_| resource.name.clone(), |it| it.to_string())
}

fn quota(config: &QuotaConfig) -> Change {
    let amounts = |amounts: &BTreeMap<String, value::Scalar>| {
        list(
            amounts
                .iter()
                .map(|(name, amount)| format!("{name}:{}", amount.value)),
        )
    };
    let (guarantees, limits) = (amounts(&config.guarantees), amounts(&config.limits));
    (
        Kind::Quota,
        format!(
            "role {}: guarantees {guarantees}; limits {limits}",
            config.role
        ),
    )
}

fn weight(info: &WeightInfo) -> Change {
    (
        Kind::Weight,
        format!("role {}: {}", info.role(), info.weight),
    )
}

fn maintenance<'a>(verb: &str, machines: impl Iterator<Item = &'a MachineId>) -> Change {
    let names = machines.map(|it| it.hostname.as_deref().unwrap_or(it.ip()));
    (Kind::Maintenance, format!("{verb} {}", list(names)))
}
