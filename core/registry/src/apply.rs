//! Applies commands to the registry, with one module per group of commands. Each command is
//! validated first, because other proposals may have been applied since it was proposed. A rejected
//! command changes nothing.

mod agent;
mod attach;
mod cluster;
mod drain;
mod executor;
mod framework;
mod jobs;
mod launch;
mod loss;
mod maintenance;
mod migration;
mod operation;
mod pki;
mod quota;
mod secrets;
mod task;
mod teams;

use caprock_model::Millis;
use caprock_proto::caprock::registry::entry::Command;

use crate::outcome::Outcome;
use crate::{LogIndex, Registry};

/// An entry's position in the log and its proposer's timestamp.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    pub index: LogIndex,
    pub now: Millis,
    /// The wall-clock time for events of failed tasks, or 0 if none may be recorded.
    pub failure_time_ms: i64,
    pub audit_by_team: bool,
}

/// Applies one command.
pub(crate) fn command(registry: &mut Registry, moment: Moment, command: &Command) -> Outcome {
    let now = moment.now;
    let result = match command {
        Command::CreateCluster(create) => cluster::create(registry, create),
        Command::RaiseRevision(revision) => Ok(cluster::raise_revision(registry, *revision)),
        Command::AdmitAgent(admit) => agent::admit(registry, now, admit),
        Command::AttachAgent(attach) => attach::attach(registry, now, attach),
        Command::MarkAgentUnreachable(mark) => agent::mark_unreachable(registry, moment, mark),
        Command::RemoveAgent(remove) => agent::remove(registry, moment, remove),
        Command::SubscribeFramework(call) => framework::subscribe(registry, now, call),
        Command::UpdateFramework(update) => framework::update(registry, update),
        Command::DisconnectFramework(call) => framework::disconnect(registry, call),
        Command::RemoveFramework(remove) => framework::remove(registry, now, remove),
        Command::SuppressRoles(suppress) => framework::suppress(registry, suppress),
        Command::ReviveRoles(revive) => framework::revive(registry, revive),
        Command::Launch(launch) => launch::launch(registry, moment, launch),
        Command::RecordUpdates(record) => task::record_updates(registry, moment, record),
        Command::AcknowledgeTask(call) => task::acknowledge(registry, call),
        Command::RequestKill(request) => task::request_kill(registry, moment, request),
        Command::ForgetExecutor(forget) => executor::forget(registry, forget),
        Command::Accept(accept) => operation::accept(registry, moment, accept),
        Command::ApplyOperation(apply) => operation::apply_operation(registry, moment, apply),
        Command::RecordOperation(record) => operation::record(registry, record),
        Command::AcknowledgeOperation(call) => operation::acknowledge(registry, call),
        Command::DrainAgent(call) => drain::drain(registry, now, call),
        Command::FinishDrain(call) => drain::finish(registry, call),
        Command::DeactivateAgent(call) => drain::deactivate(registry, call),
        Command::ReactivateAgent(call) => drain::reactivate(registry, call),
        Command::UpdateMaintenanceSchedule(call) => maintenance::update(registry, call),
        Command::StartMaintenance(call) => maintenance::start(registry, call),
        Command::StopMaintenance(call) => maintenance::stop(registry, call),
        Command::UpdateQuotas(update) => quota::update_quotas(registry, update),
        Command::UpdateWeights(update) => quota::update_weights(registry, update),
        Command::Import(import) => migration::import(registry, now, import),
        Command::FinishMigration(_) => migration::finish(registry),
        Command::WriteJobs(write) => jobs::write(registry, write),
        Command::ReplaceAuthorities(replace) => pki::replace(registry, replace),
        Command::CreateJoinToken(create) => pki::create_token(registry, now, create),
        Command::ClaimJoinToken(claim) => pki::claim_token(registry, now, claim),
        Command::RevokeJoinToken(revoke) => pki::revoke_token(registry, revoke),
        Command::IssueCertificate(issue) => pki::issue(registry, now, issue),
        Command::RevokeCertificates(revoke) => pki::revoke(registry, now, revoke),
        Command::PutSecret(put) => secrets::put(registry, moment, put),
        Command::DeleteSecret(delete) => secrets::delete(registry, delete),
        Command::ResealSecrets(reseal) => Ok(secrets::reseal(registry, moment, reseal)),
        Command::ChangeSettings(change) => registry.change_settings(moment.index, change),
        Command::ChangeTeam(change) => teams::change(registry, change),
        Command::ChangeOpenings(change) => registry.change_openings(change),
        Command::RevokeUser(user) => registry.revoke_user(user),
        Command::RestoreUser(user) => registry.restore_user(user),
        Command::EndLogin(login) => Ok(registry.end_login(now, login)),
        Command::DiscardHeld(discard) => {
            registry.discard_quarantined(&discard.items);
            Ok(Outcome::Applied)
        }
    };
    Outcome::from(result)
}
