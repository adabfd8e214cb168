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
//! | elections, members and alarms, in entries of their own | `elections`, `members`, `alarms` |
//!
//! `page` has the form in which `GET /events` shows them.

pub mod agent_conditions;
pub mod alarms;
mod commands;
pub mod elections;
pub mod jobs;
mod members;
pub mod notice;
pub mod page;

use caprock_proto::caprock::registry::Entry;
use caprock_registry::Registry;
use clap::ValueEnum;

use crate::audit::{self, KIND_PREFIX, Kind};
use crate::machine::RegistryStore;
pub use alarms::differing_members;
pub use elections::announce_transfer;
pub use members::{MemberChange, note_member, note_steps};
pub use notice::Notice;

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
