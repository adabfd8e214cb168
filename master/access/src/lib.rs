//! Decides whether a master answers a request: who the [`Caller`] is, what it may see and do, when
//! it gets its turn, and whether this member may answer at all.
//!
//! It has no handlers for HTTP and no keys. `caprock-master-keys` verifies bearer tokens, and notes
//! the result in the request.
//!
//! ```text
//!   request ──► authenticator ──► Caller ──► table (the rule of its route)
//!                                   ├──► lookups, viewer ──► only what it may see
//!                                   └──► changes ──► Approved<T> ──► driver, log
//! ```
//!
//! Handlers receive a [`Caller`], and never the rules of other principals. They reach jobs through
//! `caprock_job_runner::access`. The rules themselves are in `caprock-access`.
//!
//! `members` checks the names in a change of a team.
//! [`openings`] gives principals to requests without credentials.
//! `frameworks` authorizes the calls of schedulers, with `users`, `secrets` and `operations`.
//! `service` gives agents the teams for their own decisions.
//!
//! Built on these are [`reads`] (the state as a caller sees it), [`revocation`] (streams whose
//! caller loses access), [`admission`] (queues and rate limits) and [`leadership`] (answer, forward
//! or redirect).

mod acls;
pub mod admission;
mod authenticator;
mod caller;
mod changes;
pub mod frameworks;
pub mod leadership;
mod lookups;
pub mod members;
pub mod openings;
mod operations;
pub mod owners;
pub mod reads;
pub mod revocation;
mod secrets;
mod selection;
mod service;
mod table;
mod users;
mod viewer;

pub use acls::{AclFile, Acls};
pub use authenticator::{Authenticator, Bearer};
pub use caller::Caller;
pub use changes::{Approved, SecretName};
pub use secrets::disown_references;
pub use selection::{Selection, check_exists};
pub use service::AccessService;
pub use table::{
    Access, adopt_source, check_agent, check_call, check_grpc, check_mesos_agent, check_peer,
    check_registration, is_own,
};
pub use viewer::Viewer;
