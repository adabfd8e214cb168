//! When a follower starts an election, and how a leader transfers its leadership. The engine runs
//! the election itself.

pub(crate) mod departure;
pub(crate) mod early_election;
pub(crate) mod leader_contact;
pub(crate) mod timeouts;
pub(crate) mod transfer;
