//! How a new leader continues from the records, also after a downtime or a restore.

pub(super) mod downtime;
mod last_known;
pub(super) mod load;
pub(super) mod prepared_tasks;
pub(super) mod quarantine;
pub(super) mod standby;
