//! The types with which Caprock's own routes are declared. The routes are in `routes`.
//!
//! A handler is an `async fn`. Its arguments (`Input`) and its result (`Output`) both do the
//! work and describe it for OpenAPI, so the two cannot differ:
//!
//! ```text
//! async fn set(
//!     State(secrets): State<Arc<SecretStore>>,   a part of the master
//!     caller: Caller,                            who asks, and what the ACLs allow
//!     Path(name): Path<SecretName>,              the parameters in the path
//!     condition: Condition,                      If-Match; without this argument it is refused
//!     body: Body<Value>,                         parsed after the caller has been authorized
//! ) -> Answer<Json<StoredSecret>>
//! ```
//!
//! Handlers are not those of axum. A response here is `Sync`, an error is a [`Reply`], and each
//! route costs the compiler only one small function.
//!
//! Reading order: `route`, `input`, `output`, `condition`; `parameters` parses a query;
//! `operation` and `components` write OpenAPI.

mod components;
mod condition;
mod input;
mod operation;
mod output;
mod parameters;
mod route;

use caprock_http::Reply;

pub(crate) use axum::extract::{FromRef, State};
pub(crate) use caprock_master_state::idempotency::Retry;
pub use condition::refuse_conditions;
pub(crate) use condition::{Condition, MayCreate, Tagged};
pub(crate) use input::{Body, Head, Input, NoQuery, OptionalBody, Path, Query, Request};
pub(crate) use operation::{Document, Operation};
pub(crate) use output::{Accepted, Done, Json, Output, Text};
pub(crate) use parameters::value as parse_parameter;
pub use route::{Confirmation, Declaration, Route};
pub(crate) use route::{leader, local};

/// The result of a handler, or the response that rejects its request.
pub type Answer<T> = Result<T, Box<Reply>>;
