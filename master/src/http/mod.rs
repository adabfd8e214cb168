//! The HTTP endpoints of a master.
//!
//! Reading order: [`server`] (one request from end to end), [`scheduler`], [`operator`],
//! [`legacy`], [`own_routes`]. Caprock's own routes are declared in [`routes`], and those of Mesos
//! in `caprock-master-api`.

pub(crate) mod answer;
mod batches;
mod explain;
mod kill_task;
mod leadership;
mod legacy;
mod migration;
mod monitoring;
mod operator;
mod own_routes;
mod queue_notice;
mod revocation;
pub(crate) mod routes;
mod scheduler;
mod scheduler_stream;
mod server;
mod services;

pub(crate) use batches::ForwardingService;
pub(crate) use migration::Migration;
pub(crate) use operator::OperatorApi;
pub(crate) use routes::OwnRoutes;
pub(crate) use scheduler::SchedulerApi;
pub(crate) use server::Server;
