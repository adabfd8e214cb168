//! The Rust SDK of Caprock: schedulers, executors and operator tools.
//!
//! It uses the Mesos v1 HTTP API in protobuf with any master or gateway, finds the leader, and
//! continues at another master when one is lost. The SDK is optional: every Mesos v1 client
//! works with Caprock unchanged.
//!
//! ```text
//!   Masters "a:5050,b:5050,c:5050"
//!      │
//!      ├── Operator ── call() ──────────────► POST /api/v1
//!      ├── Scheduler ─ subscribe(), call() ─► POST /api/v1/scheduler   ◄── EventStream
//!      ├── Agent ───── read(), exec() ──────► /agents/{agent_id}/..., proxied to the agent
//!      ├── Uploader ── upload() ────────────► /trees and /chunks
//!      └── Admin ───── quorum status, ... ──► gRPC caprock.admin
//!   Executor ───────── subscribe(), call() ─► POST /api/v1/executor of the agent
//!   sandbox::read_bytes ───────────────────► GET /files/download of the agent
//!   Session ────────── open(), input() ────► POST /api/v1 of the agent
//! ```
//!
//! `examples/scheduler.rs` is a complete scheduler. The messages are in [`proto`], and the other
//! types that methods take are exported here, in [`http`] and in [`tls`].
//!
//! Reading order: [`masters`], [`http`], [`failover`], [`members`], [`stream`], [`scheduler`],
//! [`executor`], [`operator`], [`admin`], [`agent`], [`sandbox`], [`log_batch`], [`session`],
//! [`upload`], [`tls`], [`credentials`], [`epochs`], [`retry_after`], [`error`].

pub mod admin;
pub mod agent;
pub mod credentials;
pub mod epochs;
pub mod error;
pub mod executor;
pub mod failover;
pub mod http;
pub mod lines;
pub mod log_batch;
pub mod masters;
pub mod members;
pub mod operator;
pub mod retry_after;
pub mod sandbox;
pub mod scheduler;
pub mod session;
pub mod stream;
pub mod tls;
pub mod upload;

pub use admin::Admin;
pub use agent::Agent;
pub use bytes::Bytes;
pub use caprock_model::ErrorCode;
pub use caprock_proto as proto;
pub use error::{AccessProblem, ClientError};
pub use executor::Executor;
pub use failover::Failover;
pub use masters::Masters;
pub use operator::Operator;
pub use scheduler::{CallKey, Scheduler};
pub use stream::EventStream;
pub use {prost, tonic};
