//! What the processes of masters, agents and gateways have in common: their port, Mesos' rules for
//! paths, media types, request bodies, answers and event streams, and what each process tells of
//! itself.
//!
//! ```text
//!   connection ──► server (open files, CORS) ──► path (which route?) ──► the endpoint
//!                     │                             body, call (bounded, decoded) │
//!   answer  ◄─────────┴─── reply (text, JSON, 202, 405, ...) ◄────────────────────┤
//!   stream  ◄───────────── stream (one RecordIO record, one HTTP chunk) ◄─────────┘
//! ```
//!
//! Reading order: [`server`] with [`limits`], [`open_files`] and [`cors`]; [`path`], [`accept`],
//! [`body`], [`call`], [`reply`], [`stream`]. [`credentials`] and [`token`] authenticate callers,
//! [`acl`] authorizes them, [`policy`] ties both to routes, and [`source`] reads their files.
//! [`clock`], [`version`], [`host`], [`metrics`], [`own_log`] and [`logging_level`] are about the
//! process itself.

pub mod accept;
pub mod acl;
pub mod backlog;
pub mod body;
pub mod call;
pub mod clock;
pub mod cors;
pub mod credentials;
pub mod host;
pub mod limits;
pub mod logging_level;
pub mod metrics;
pub mod open_files;
pub mod own_log;
pub mod path;
pub mod policy;
pub mod query;
pub mod reply;
pub mod server;
pub mod source;
pub mod stream;
pub mod tally;
pub mod threads;
pub mod token;
pub mod version;

/// The body of every answer: bytes at once, or a stream of records.
pub type Body = http_body_util::combinators::BoxBody<bytes::Bytes, std::convert::Infallible>;

/// An answer.
pub type Reply = http::Response<Body>;
