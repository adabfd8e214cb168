//! Probes a master's port on behalf of the agents that share connections. Real agents would each
//! retry a dead master every second, but on one machine that would take CPU from the next leader.

use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use tokio::sync::Mutex;

/// The delay between attempts.
const PAUSE: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub struct Port {
    pub address: String,
    found_open: Mutex<Option<Instant>>,
}

impl Port {
    pub fn new(address: String) -> Self {
        let found_open = Mutex::default();
        Self {
            address,
            found_open,
        }
    }

    /// Waits until the port accepts connections.
    pub async fn open(&self) {
        let mut found_open = self.found_open.lock().await;
        if found_open.is_some_and(|at| at.elapsed() < PAUSE) {
            return;
        }
        while TcpStream::connect(&self.address).await.is_err() {
            tokio::time::sleep(PAUSE).await;
        }
        *found_open = Some(Instant::now());
    }
}
