//! The agent's HTTP server: the executor API, the operator API, and Mesos' legacy endpoints.
//!
//! Reading order: `table`, `route`, `executor`, `operator`, then the `legacy` readers.

mod access;
mod byte_range;
mod clusterd;
mod container_metrics;
mod containers;
mod executor;
mod files;
mod legacy;
mod metrics;
mod nested;
mod on_behalf;
mod operator;
mod output;
mod route;
mod sandbox_file;
mod session;
mod state;
pub mod table;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use caprock_agent_core::view::AgentView;
use caprock_http::logging_level::LoggingLevel;
use caprock_http::{Reply, reply};
use http::StatusCode;

use crate::acl::Acls;
use crate::auth::{Authenticator, Caller};
use crate::config::AgentConfig;
use crate::containerizer::Containerizer;
use crate::inbox::Inbox;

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
    pub authenticator: Arc<Authenticator>,
    pub acls: Arc<Acls>,
    pub tls: caprock_tls::Tls,
    /// The caller's principal; `None` for executors and without authentication.
    pub principal: Option<String>,
    pub logging_level: Arc<LoggingLevel>,
}

impl Context {
    /// Returns the context for a request from this caller.
    fn of(&self, caller: &Caller) -> Self {
        Self {
            principal: caller.principal().map(str::to_owned),
            ..self.clone()
        }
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
