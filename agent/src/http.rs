//! The agent's HTTP server: the executor API, the operator API, and Mesos' legacy endpoints.
//!
//! Reading order: `table`, `route`, `executor`, `operator`, then the `legacy` readers.

mod access;
mod archive;
mod audit;
mod byte_range;
mod clusterd;
mod container_io;
mod container_metrics;
mod containers;
mod disk;
mod executor;
pub mod executor_identity;
mod files;
mod legacy;
mod log_batch;
mod lookups;
mod metrics;
mod nested;
mod on_behalf;
mod operator;
mod output;
mod permission;
mod port_forward;
mod route;
mod sandbox_file;
mod sandboxes;
mod state;
pub mod table;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use caprock_agent_core::view::AgentView;
use caprock_auth::policy::Realm;
use caprock_http::logging_level::LoggingLevel;
use caprock_http::{Reply, reply};
use http::{Extensions, HeaderMap, StatusCode};

use crate::auth::Caller;
use crate::config::AgentConfig;
use crate::containerizer::Containerizer;
use crate::inbox::Inbox;
pub use audit::Audit;
pub use lookups::Lookups;
pub use permission::{Guard, Permission};
pub use port_forward::Forwards;

/// A response that ends the handling of a request early.
type Refusal = Box<Reply>;

/// The cheaply cloneable context of a request handler.
#[derive(Debug, Clone)]
pub struct Context {
    pub inbox: Inbox,
    pub containerizer: Containerizer,
    /// Whether recovery has finished, so that executors can subscribe.
    pub recovered: Arc<AtomicBool>,
    pub config: Arc<AgentConfig>,
    /// The advertised host and port.
    pub address: String,
    pub guard: Arc<Guard>,
    pub audit: Arc<Audit>,
    pub lookups: Arc<Lookups>,
    pub forwards: Arc<Forwards>,
    pub tls: caprock_tls::Tls,
    /// What the caller may do.
    pub permission: Arc<Permission>,
    pub logging_level: Arc<LoggingLevel>,
}

impl Context {
    /// Authenticates a request. Returns the caller, and the context with its permissions.
    async fn of(
        &self,
        realm: Realm,
        headers: &HeaderMap,
        extensions: &Extensions,
    ) -> Result<(Caller, Self), Refusal> {
        let found = Permission::of_request(&self.guard, realm, headers, extensions);
        let (caller, permission) = found.await?;
        let context = Self {
            permission: Arc::new(permission),
            ..self.clone()
        };
        Ok((caller, context))
    }

    fn is_recovered(&self) -> bool {
        self.recovered.load(Ordering::Acquire)
    }

    /// Returns the agent's state, or an error response during recovery.
    async fn view(&self) -> Result<Arc<AgentView>, Refusal> {
        if !self.is_recovered() {
            return Err(recovering().into());
        }
        Ok(self.inbox.view().await.ok_or_else(recovering)?)
    }
}

fn recovering() -> Reply {
    reply::text(
        StatusCode::SERVICE_UNAVAILABLE,
        "Agent has not finished recovery",
    )
}
