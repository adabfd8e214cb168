//! Sends the relay's requests to the masters.

use std::sync::Arc;

use caprock_client::failover::{Kind, Request, Retries};
use caprock_client::http::Http;
use caprock_client::{ClientError, Failover, Masters};
use http::{Method, Response};
use hyper::body::Incoming;

pub struct Upstream {
    masters: Masters,
    failover: Failover,
}

impl Upstream {
    pub fn new(masters: Masters) -> Self {
        let failover = Failover::new(masters.clone(), Http::default());
        Self { masters, failover }
    }

    /// Returns the first response of any master. Repeating a change is safe, because the console
    /// gives each an idempotency key. Calls to agents have none, so they are sent once.
    pub async fn send(&self, request: &Request<'_>) -> Result<Response<Incoming>, ClientError> {
        let is_read = request.method == Method::GET;
        let attempt = |address: String| async move { self.failover.send(&address, request).await };
        if !is_read && request.path.starts_with("/agents/") {
            return Ok(attempt(self.failover.find().await?).await?.1);
        }
        let retries = Retries {
            kind: if is_read { Kind::Read } else { Kind::Change },
            ..Retries::default()
        };
        Ok(self.failover.ask(&retries, attempt).await?.1)
    }

    /// Leaves a master that is cut off from the others, although it still answers some requests.
    pub async fn follow_ready_master(self: Arc<Self>) {
        loop {
            self.failover.lost(&self.masters.known()[0]).await;
        }
    }
}
