//! The port of a master, as agents that share connections look for it. On machines of their own,
//! each would try a dead one every second. Here that takes the processors from the next leader, so
//! one tries for all.

use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use tokio::sync::Mutex;

/// Between two attempts.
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

    /// Returns when somebody listens.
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
