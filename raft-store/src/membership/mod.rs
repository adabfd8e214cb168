//! Who belongs to the cluster. `formation` creates or joins it, `changes` adds and removes members,
//! `seats` does so without an operator, and `rolling` is a member's own part in that. `epoch`
//! separates a recovered cluster from the members that it has left behind.

pub(crate) mod changes;
pub(crate) mod epoch;
pub(crate) mod formation;
pub(crate) mod joint_configuration;
pub(crate) mod removal;
pub(crate) mod rolling;
pub(crate) mod seats;
