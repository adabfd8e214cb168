//! Records changes of the masters' membership, for which Raft uses its own entries.

use caprock_process::clock;
use caprock_proto::caprock::registry::RecordUpdates;
use caprock_proto::caprock::registry::entry::Command;

use super::Notice;
use crate::audit::{self, Kind, Requester};
use crate::machine::RegistryStore;

/// What an operator has done to a member.
#[derive(Debug)]
pub enum MemberChange {
    Added { address: String },
    Promoted,
    Removed,
    AskedToLead,
}

/// Returns the text of the audit record, and the event.
fn describe(member: u64, change: &MemberChange) -> (String, Notice) {
    let (action, subject) = match change {
        MemberChange::Added { address } => ("added", format!("{member} at {address}")),
        MemberChange::Promoted => ("promoted", member.to_string()),
        MemberChange::Removed => ("removed", member.to_string()),
        MemberChange::AskedToLead => {
            let text = format!("requested a transfer of leadership to {member}");
            let notice = Notice::new("election", "transferring", format!("an operator {text}"));
            return (text, notice);
        }
    };
    let notice = Notice::new("member", action, format!("member {subject} was {action}"));
    (
        format!("{action} {subject}"),
        notice.with("member", &member),
    )
}

/// Writes the record of a change in the name of the current requester.
pub async fn note_member(store: &RegistryStore, member: u64, change: MemberChange) {
    let (text, notice) = describe(member, &change);
    let nothing = Command::RecordUpdates(RecordUpdates::default());
    let mut entry = caprock_registry::entry(clock::now(), nothing);
    let requester = Requester::current();
    requester.stamp(&mut entry);
    let mut record = requester.record(None, Kind::Member, &text);
    record.event = Some(notice.details());
    entry.audit.push(record);
    if let Err(error) = store.propose(audit::encode(store, entry)).await {
        tracing::warn!(%error, ?requester, change = %text, "audit record may have been lost");
    }
}
