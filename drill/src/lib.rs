//! Runs a failover drill, for `caprock cluster drill` and `caprock dev --chaos`. It uses only the
//! public APIs of a cluster, and leaves the judgement to `caprock-findings`.
//!
//! ```text
//!   rounds ── faults ──► masters ◄── probes: write, read, job, stream, lookup, custom
//!      │                    ▲           │
//!      └── audit, agents ───┘           ▼
//!                └───► findings ──► Report ◄── Record
//! ```
//!
//! Everything runs on one thread, and shares a `Context`.
//!
//! Reading order: `run`, `rounds`, `faults`, `probes`, `audit`, `agents`, `quorum`, `timeouts`.

mod agents;
mod audit;
mod child;
mod context;
mod faults;
mod probes;
mod quorum;
mod rounds;
mod run;
mod timeouts;

pub use child::Child;
pub use context::{Settings, progress};
pub use faults::Faults;
pub use run::Drill;
