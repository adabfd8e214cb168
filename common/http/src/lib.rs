//! The HTTP server of masters, agents and gateways, with Mesos' rules for paths, media types,
//! request bodies, responses and event streams.
//!
//! ```text
//!   connection ──► server (open files, CORS) ──► path (which route?) ──► the endpoint
//!                     │                             body, call (bounded, decoded) │
//!   response ◄────────┴─── reply (text, JSON, 202, 405, ...) ◄────────────────────┤
//!   stream   ◄──────────── stream (one RecordIO record, one HTTP chunk) ◄─────────┘
//! ```
//!
//! Reading order: [`server`] with [`limits`], [`tally`] and [`cors`]; [`path`], [`query`],
//! [`accept`], [`body`], [`call`], [`reply`], [`problem`]; [`stream`] with [`completion`];
//! [`outbox`] with [`backlog`] and [`account`] (clients that do not read). [`prometheus`] and
//! [`logging_level`] implement endpoints that masters and agents share.

pub mod accept;
pub mod account;
pub mod backlog;
pub mod body;
pub mod call;
pub mod completion;
pub mod cors;
pub mod cutoff;
pub mod download;
mod faults;
pub mod limits;
pub mod logging_level;
pub mod outbox;
pub mod path;
pub mod problem;
pub mod prometheus;
pub mod query;
pub mod reply;
pub mod server;
pub mod sizes;
pub mod stream;
pub mod tally;

/// The body of a response: either complete, or a stream of records.
pub type Body = http_body_util::combinators::BoxBody<bytes::Bytes, std::convert::Infallible>;

/// An HTTP response.
pub type Reply = http::Response<Body>;
