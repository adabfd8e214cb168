//! The interfaces that a master has in common with Mesos. `caprock-master-api` declares their
//! routes and calls, which gateways also need; this crate answers them.
//!
//! Reading order: [`scheduler`] (`/api/v1/scheduler`); [`operator`] (`/api/v1`) with [`reads`] (its
//! responses); [`legacy`] (the endpoints older than the v1 API); [`mesos_agents`] (the sessions of
//! Apache Mesos agents).

pub mod legacy;
pub mod mesos_agents;
pub mod operator;
pub mod reads;
pub mod scheduler;
