//! What happens to a task after its launch, and what follows for its run and its job: status
//! updates, lost agents, evictions, retries and completion.

pub(super) mod agents;
pub(super) mod end;
pub(super) mod eviction;
mod failed_launches;
mod failure_limit;
mod gangs;
mod interruptions;
pub(super) mod live;
pub(super) mod phases;
mod rank_zero;
pub(super) mod reconcile;
mod status;
mod unsaved;
