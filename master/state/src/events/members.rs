//! Records changes of the masters' membership, for which Raft uses its own entries.

use caprock_process::clock;
use caprock_proto::caprock::registry::RecordUpdates;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::event_details::Severity;
use caprock_raft_store::{Eviction, Move, Reason, Step};
use tokio::sync::broadcast::error::RecvError;

use super::{Notice, notice};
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

/// Records the changes that this member makes by itself while it leads.
pub async fn note_steps(store: &RegistryStore) {
    let mut steps = store.steps();
    loop {
        let notices = match steps.recv().await {
            // The eviction has its own event.
            Ok(Step::Remove(id)) if store.was_evicted(id) => continue,
            Ok(step) => describe_step(step),
            Err(RecvError::Lagged(count)) => {
                tracing::warn!(count, "events of membership changes were lost");
                continue;
            }
            Err(RecvError::Closed) => return,
        };
        let records = Vec::from_iter(notices.into_iter().map(|it| it.record(None)));
        if !records.is_empty()
            && let Err(error) = store.propose(notice::entry(store, records)).await
        {
            tracing::warn!(%error, "the event of a membership change may have been lost");
        }
    }
}

fn describe_step(step: Step) -> Vec<Notice> {
    let notice = |action: &str, member: u64, cause: &str, words: &str| {
        let message = format!("member {member} {words}");
        let notice = Notice::new("member", action, message);
        notice.with("member", &member).with("cause", cause)
    };
    let Move { from, to, reason } = match step {
        Step::Move(change) => change,
        Step::Evict(Eviction { member, heir }) => {
            let words = "was removed, because it has stayed unusable; it can join again";
            let removed = notice("removed", member, "evicted", words).severity(Severity::Warning);
            let words = format!("is a voter in place of member {member} permanently");
            let promoted = heir.map(|heir| notice("promoted", heir, "evicted", &words));
            return std::iter::once(removed).chain(promoted).collect();
        }
        Step::Remove(old) => {
            let words = "was removed, because a new master has replaced it";
            return vec![notice("removed", old, "replaced", words)];
        }
        // The next leader records its election.
        Step::Transfer => return Vec::new(),
        Step::KeepOffer(_) | Step::EndOffer(_) => return Vec::new(),
    };
    let (cause, loss, gain) = match reason {
        Reason::Join => (
            "join",
            "lost its vote to a new master",
            "has joined, and got a vote",
        ),
        Reason::Takeover => (
            "takeover",
            "lost its vote, because it has been unusable for --spare-delay",
            "took over the vote of a member that has failed",
        ),
        Reason::Offer => (
            "offer",
            "gave its vote to a spare, because it has shut down",
            "took over the vote of a member that has shut down",
        ),
        Reason::Return => (
            "return",
            "is a spare without a vote again",
            "is usable again, and got its vote back",
        ),
        Reason::Surplus => (
            "surplus",
            "lost a vote that is no longer needed",
            "got a vote",
        ),
    };
    let severity = if reason == Reason::Takeover {
        Severity::Warning
    } else {
        Severity::Info
    };
    let demoted = from.map(|member| notice("demoted", member, cause, loss));
    let promoted = to.map(|member| notice("promoted", member, cause, gain));
    let notices = demoted.into_iter().chain(promoted);
    notices.map(|it| it.severity(severity)).collect()
}
