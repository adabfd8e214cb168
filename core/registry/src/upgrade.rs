//! Versions of entries and snapshots. Older formats are upgraded here and newer ones are rejected,
//! so that an outdated member stops instead of diverging. Within a format, a leader writes only
//! what the oldest member supports.

use caprock_proto::caprock::registry::change_team::Change;
use caprock_proto::caprock::registry::{
    AcceptStep, AttachAgent, ChangeTeam, Entry, JoinTokenRecord,
};
use caprock_proto::caprock::registry::{accept_step::Step, entry::Command};

use crate::{FORMAT, Feature, REVISION};

/// An entry that this build cannot apply. The member must stop, because others may have applied it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unsupported {
    #[error("format {found} of the log is newer than {FORMAT}, the newest that this build knows")]
    Newer { found: u32 },
    #[error(
        "the cluster has log revision {found}, but this version supports revisions up to \
         {REVISION}; run a newer version"
    )]
    NewerRevision { found: u32 },
    #[error("the log has an entry without a format")]
    NoFormat,
    #[error("the log has a command that this build does not know")]
    UnknownCommand,
}

/// Checks that this build can read the format. Only one format exists so far; the conversion for a
/// second one belongs here.
pub(crate) fn check_format(format: u32) -> Result<(), Unsupported> {
    match format {
        0 => Err(Unsupported::NoFormat),
        FORMAT => Ok(()),
        found => Err(Unsupported::Newer { found }),
    }
}

/// Checks whether this build can apply the entry as it is.
pub(crate) fn check_entry(entry: &Entry) -> Result<(), Unsupported> {
    check_format(entry.format)?;
    match entry.command {
        Some(Command::RaiseRevision(revision)) => check_revision(revision),
        _ => Ok(()),
    }
}

pub(crate) fn check_revision(found: u32) -> Result<(), Unsupported> {
    match found <= REVISION {
        true => Ok(()),
        false => Err(Unsupported::NewerRevision { found }),
    }
}

/// Removes from an entry what members of this revision do not support, and would therefore apply
/// differently.
///
/// `tests/revisions.rs` fails for an addition that is neither removed here nor reported by
/// [`needed_revision`].
pub fn to_revision(entry: &mut Entry, revision: u32) {
    if !Feature::Attempts.is_in(revision) {
        match &mut entry.command {
            Some(Command::SubscribeFramework(subscribe)) => subscribe.attempt = None,
            Some(Command::DisconnectFramework(disconnect)) => disconnect.has_left = false,
            _ => {}
        }
    }
    if !Feature::AuditByTeam.is_in(revision) {
        entry.audit_by_team = false;
    }
    if !Feature::Owners.is_in(revision) {
        for record in &mut entry.audit {
            record.team.clear();
        }
        let origins = entry.audit.iter_mut().flat_map(|it| &mut it.origin);
        for origin in origins.chain(&mut entry.origin) {
            origin.run.clear();
        }
        if let Some(command) = &mut entry.command {
            remove_killers(command);
        }
    }
    if !Feature::Checkpoint.is_in(revision) {
        entry.checkpoint = false;
    }
    if !Feature::History.is_in(revision) {
        entry.history_limits = None;
    }
    if !Feature::Events.is_in(revision) {
        entry.failure_time_ms = 0;
        for record in &mut entry.audit {
            record.event = None;
        }
    }
    if !Feature::AuditTime.is_in(revision) {
        for record in &mut entry.audit {
            record.time_ms = 0;
        }
    }
    if !Feature::Receipts.is_in(revision) {
        entry.receipts.clear();
    }
    if !Feature::Audit.is_in(revision) {
        entry.audit.clear();
    }
    if !Feature::SchedulerFence.is_in(revision)
        && let Some(Command::SubscribeFramework(subscribe)) = &mut entry.command
    {
        subscribe.scheduler_id.clear();
        subscribe.resumes = false;
    }
    if !Feature::KeyExpiry.is_in(revision) {
        entry.forget_keys_to = None;
    }
}

/// Removes who has requested the kills in a command.
fn remove_killers(command: &mut Command) {
    let of_report = |report: &mut AttachAgent| {
        for task in &mut report.unknown_tasks {
            task.kill_requested_by = None;
        }
    };
    match command {
        Command::RequestKill(kill) => kill.requested_by = None,
        Command::AttachAgent(report) => of_report(report),
        Command::Import(import) => {
            let reports = import.agents.iter_mut().flat_map(|it| &mut it.report);
            reports.for_each(of_report);
        }
        _ => {}
    }
}

/// Returns the revision that all members need for an entry of the leader's state machine, because
/// [`to_revision`] cannot remove the addition without changing what the entry means. The master
/// does not propose the entry until then. Jobs, certificates and secrets have their own proposers.
pub fn needed_revision(entry: &Entry) -> u32 {
    let borrows = |it: &AcceptStep| matches!(&it.step, Some(Step::Launch(it)) if it.borrows);
    match &entry.command {
        Some(Command::Import(it))
            if it.incomplete || !it.unreachable_agents.is_empty() || !it.gone_agents.is_empty() =>
        {
            Feature::LostAgentsImport.revision()
        }
        Some(Command::Import(_) | Command::FinishMigration(_)) => Feature::Migration.revision(),
        Some(Command::ChangeTeam(it)) if has_policy(it) => Feature::Owners.revision(),
        Some(Command::ChangeTeam(_)) => Feature::Teams.revision(),
        Some(Command::RevokeUser(_) | Command::RestoreUser(_)) => Feature::Login.revision(),
        Some(Command::DrainAgent(it)) if it.force_after_ms.is_some() => Feature::Drains.revision(),
        Some(Command::ReactivateAgent(it)) if it.cancels_drain => Feature::Drains.revision(),
        Some(Command::RaiseRevision(_)) => Feature::CommittedRevision.revision(),
        Some(Command::ClaimJoinToken(_)) => Feature::Spares.revision(),
        Some(Command::CreateJoinToken(it)) if it.token.as_ref().is_some_and(is_for_quorum) => {
            Feature::Spares.revision()
        }
        Some(Command::DiscardHeld(_)) => Feature::Quarantine.revision(),
        Some(Command::Launch(it)) if it.borrows => Feature::Lending.revision(),
        Some(Command::Accept(it)) if it.steps.iter().any(borrows) => Feature::Lending.revision(),
        _ => 0,
    }
}

fn is_for_quorum(token: &JoinTokenRecord) -> bool {
    token.place.is_some() || !token.claimant.is_empty() || token.member_id != 0
}

fn has_policy(call: &ChangeTeam) -> bool {
    matches!(&call.change, Some(Change::Create(it) | Change::Update(it))
        if it.policy.is_some() || !it.cleared.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_without_revisions_forget_keys_by_time() {
        let keyed = Entry {
            forget_keys_to: Some(7),
            ..Entry::default()
        };
        let written_for = |revision| {
            let mut entry = keyed.clone();
            to_revision(&mut entry, revision);
            entry.forget_keys_to
        };
        assert_eq!([0, 1, 2].map(written_for), [None, Some(7), Some(7)]);
    }

    #[test]
    fn scheduler_fence_is_written_only_when_all_members_know_it() {
        use caprock_proto::caprock::registry::SubscribeFramework;

        let subscribe = SubscribeFramework {
            scheduler_id: "first".to_owned(),
            resumes: true,
            ..SubscribeFramework::default()
        };
        for (revision, expected) in [(4, SubscribeFramework::default()), (5, subscribe.clone())] {
            let mut entry = Entry {
                command: Some(Command::SubscribeFramework(subscribe.clone())),
                ..Entry::default()
            };
            to_revision(&mut entry, revision);
            assert_eq!(entry.command, Some(Command::SubscribeFramework(expected)));
        }
    }

    #[test]
    fn only_the_current_format_is_read() {
        assert_eq!(check_format(FORMAT), Ok(()));
        assert_eq!(check_format(0), Err(Unsupported::NoFormat));
        assert_eq!(
            check_format(FORMAT + 1),
            Err(Unsupported::Newer { found: FORMAT + 1 })
        );
    }
}
