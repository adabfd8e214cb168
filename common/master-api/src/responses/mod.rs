//! The JSON responses of a master that the CLI reads. Fields may be added but not changed. The
//! responses about jobs are in `caprock-jobs`.

pub mod agent_problems;
pub mod allocation;
pub mod audit;
pub mod clients;
pub mod events;
pub mod openings;
pub mod revoked_users;
pub mod settings;
pub mod teams;
