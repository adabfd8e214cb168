//! The path of an HTTP request to the API that answers it.
//!
//! Reading order: [`server`] (one request from end to end), [`own_routes`], [`batches`].

mod batches;
mod own_routes;
mod server;

pub(crate) use batches::ForwardingService;
pub(crate) use server::Server;
