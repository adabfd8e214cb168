//! The routes that active services publish.
//!
//! The runner keeps each service's routes in a small record of their own, so that every master can
//! serve them from its registry without reading all jobs. [`traefik`] formats them.

pub mod traefik;

use crate::spec::Route;

/// The routes of one active service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Published {
    pub name: String,
    /// `None` is the default team.
    pub team: Option<String>,
    /// The name of the team from which the service has moved, whose instances may still serve.
    pub former_team: Option<String>,
    pub user: String,
    /// The version that has `routes`.
    pub version: u32,
    pub routes: Vec<Route>,
    /// During an update, the routes of the instances of earlier versions.
    pub previous: Option<Vec<Route>>,
}
