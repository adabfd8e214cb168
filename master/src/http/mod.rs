//! The HTTP endpoints of a master.
//!
//! Reading order: [`server`] (one request from end to end), [`scheduler`], [`operator`],
//! [`legacy`], [`own_routes`]. The routes and their rules are in `caprock-master-api`.

pub(crate) mod answer;
mod batches;
mod explain;
mod kill_task;
mod leadership;
mod legacy;
mod migration;
mod operator;
mod own_routes;
mod revocation;
mod scheduler;
mod scheduler_stream;
mod server;
mod services;

pub(crate) use batches::ForwardingService;
pub(crate) use explain::Experiment;
pub(crate) use kill_task::Request as KillTask;
pub(crate) use migration::{AgentVersion, Migration};
pub(crate) use operator::OperatorApi;
pub(crate) use own_routes::OwnRoutes;
pub(crate) use scheduler::SchedulerApi;
pub(crate) use server::Server;
