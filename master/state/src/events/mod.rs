//! The event timeline: what happened in the cluster, in the order of the log.
//!
//! Events are records of the audit trail, so every member has the same events under the same log
//! indexes. A change that a user requested has a single record, which is both an audit record and
//! an event. All other events are stored under a kind that starts with `event/`, which `/audit`
//! omits.
//!
//! | Source | Module |
//! |---|---|
//! | the leader's commands: agents, drains, frameworks | `commands` |
//! | task failures | derived by the registry while it applies an entry |
//! | deployments and jobs | `jobs` |
//! | elections and alarms, each with an entry of its own | `elections`, `alarms` |
//!
//! `page` has the form in which `GET /events` shows them.

pub mod agent_conditions;
pub mod alarms;
mod commands;
pub mod elections;
pub mod jobs;
pub mod notice;
pub mod page;

use caprock_process::clock;
use caprock_proto::caprock::registry::{Entry, EventDetails, RecordUpdates, entry::Command};
use caprock_registry::Registry;
use clap::ValueEnum;

use crate::audit::{self, KIND_PREFIX, Kind, Requester};
use crate::machine::RegistryStore;
pub use alarms::differing_members;
pub use elections::announce_transfer;
pub use notice::Notice;
pub use page::{Event, Incomplete, Page, Severity};

/// Returns the names of all kinds of events, sorted.
pub fn kinds() -> Vec<String> {
    let audited = Kind::value_variants().iter().map(ToString::to_string);
    let own = ["alarm", "deployment", "drain", "election"].map(str::to_owned);
    let mut kinds: Vec<String> = audited.chain(own).collect();
    kinds.sort();
    kinds
}

/// Encodes an entry like [`audit::encode`], and adds the events that need names from the registry.
pub fn encode(store: &RegistryStore, registry: &Registry, entry: Entry) -> bytes::Bytes {
    audit::encode_annotated(store, entry, |entry| commands::annotate(registry, entry))
}

/// Records a membership change, for which Raft uses its own entries.
pub async fn note_member(store: &RegistryStore, text: String) {
    let nothing = Command::RecordUpdates(RecordUpdates::default());
    let mut entry = caprock_registry::entry(clock::now(), nothing);
    let requester = Requester::current();
    requester.stamp(&mut entry);
    let mut record = requester.record(None, Kind::Member, &text);
    record.event = Some(member_change(&text));
    entry.audit.push(record);
    if let Err(error) = store.propose(audit::encode(store, entry)).await {
        tracing::warn!(%error, ?requester, change = %text, "audit record may have been lost");
    }
}

/// Returns the details for a membership change, whose text is a verb, an ID and perhaps an address,
/// or for a requested transfer of leadership.
fn member_change(text: &str) -> EventDetails {
    let (verb, rest) = text.split_once(' ').unwrap_or_default();
    if verb == "requested" {
        return Notice::new("election", "transferring", format!("an operator {text}")).details();
    }
    let notice = Notice::new("member", verb, format!("member {rest} was {verb}"));
    let id = rest.split(' ').next().unwrap_or_default();
    notice.with("member", id).details()
}
