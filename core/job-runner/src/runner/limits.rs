//! The limits of what the runner accepts: in jobs and tasks, in bytes, and in time.

pub(super) mod extensions;
pub(super) mod occupancy;
pub(super) mod sizes;
pub(super) mod time_limits;
