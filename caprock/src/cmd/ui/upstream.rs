//! Chooses the master that receives the relay's requests.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use caprock_client::http::Http;
use caprock_client::{ClientError, Masters};
use http::{HeaderMap, Method, Response};
use hyper::body::Incoming;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Upstream {
    http: Http,
    masters: Mutex<Masters>,
}

impl Upstream {
    pub fn new(masters: Masters) -> Self {
        Self {
            http: Http::default(),
            masters: Mutex::new(masters),
        }
    }

    fn masters(&self) -> MutexGuard<'_, Masters> {
        self.masters.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a request to the first master that responds. Repeating a change is safe, because the
    /// console gives each an idempotency key.
    pub async fn send(
        &self,
        method: &Method,
        path: &str,
        headers: &HeaderMap,
        body: &Bytes,
    ) -> Result<Response<Incoming>, ClientError> {
        let masters = self.masters().clone();
        let mut last = String::new();
        for (_, address) in masters.in_order() {
            let (method, headers, body) = (method.clone(), headers.clone(), body.clone());
            match self.http.send(method, address, path, headers, body).await {
                Ok((_, response)) => return Ok(response),
                Err(error) => last = error.to_string(),
            }
        }
        let tried = masters.addresses().join(", ");
        Err(ClientError::Unreachable { tried, last })
    }

    /// Switches to another master if the current one hangs or is cut off from the others. Without a
    /// quorum, any master that responds can still report the cluster's status.
    pub async fn follow_ready_master(self: Arc<Self>) {
        loop {
            for path in ["/ready", "/health"] {
                if let Some(index) = self.first_to_pass(path).await {
                    self.masters().prefer(index);
                    break;
                }
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    async fn first_to_pass(&self, path: &str) -> Option<usize> {
        let masters = self.masters().clone();
        for (index, address) in masters.in_order() {
            let checked = tokio::time::timeout(CHECK_TIMEOUT, self.http.get(address, path)).await;
            if matches!(checked, Ok(Ok((_, response))) if response.status().is_success()) {
                return Some(index);
            }
        }
        None
    }
}
