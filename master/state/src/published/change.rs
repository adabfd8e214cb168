//! An applied entry with the registry before and after it, from which operator streams build their
//! events. The two registries share all unchanged data.

use caprock_proto::caprock::registry::Entry;
use caprock_registry::{LogIndex, Registry};

/// An entry that changed the registry.
#[derive(Debug, Clone)]
pub struct Change {
    pub index: LogIndex,
    pub entry: Entry,
    pub before: Registry,
    pub after: Registry,
}
