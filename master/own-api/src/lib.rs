//! The routes that Caprock adds to those of Mesos, including the routes of the web console.
//!
//! Reading order: [`api`] (how a route is declared); [`routes`] (the table of all routes, and how
//! one is served); then the handlers: [`jobs`], [`uploads`], `secrets`, `services`, [`teams`],
//! [`revoked_users`], [`cluster`], [`events`], [`audit`] and [`console`]. [`agent_proxy`] passes
//! requests on to agents.

pub mod agent_proxy;
pub mod api;
pub mod audit;
pub mod cluster;
pub mod console;
pub mod events;
pub mod jobs;
mod openings;
pub mod revoked_users;
pub mod routes;
mod secrets;
mod services;
pub mod teams;
pub mod uploads;
