//! One consistent snapshot of the state, without what the ACLs hide from its reader. Both APIs and
//! the metrics build their responses from it.

mod roles;
mod snapshot;

pub use roles::{RoleUse, role_uses, roles};
pub use snapshot::{Snapshot, completed_tasks, live_tasks, shown_state, unreachable_tasks};
