//! Retries for commands that need a leader, so that they survive an election.

use std::time::{Duration, Instant};

use caprock_client::http::Http;
use caprock_client::{ClientError, Failover};
use caprock_pki::IdentityError;
use caprock_tls::{Mode, Role, Tls};

use crate::cli::Target;

/// The delay between attempts.
pub const PAUSE: Duration = Duration::from_millis(200);

/// Retries while there is no leader or another change is in progress, until the user's timeout.
pub async fn with_retries<T>(
    target: &Target,
    mut call: impl AsyncFnMut() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let started = Instant::now();
    loop {
        match call().await {
            Err(error) if error.is_retryable() && started.elapsed() < target.timeout => {
                tokio::time::sleep(PAUSE).await;
            }
            result => return result,
        }
    }
}

/// Retries a certificate request until a master responds. `call` receives the addresses to try.
pub async fn until_answered<T>(
    target: &Target,
    mut call: impl AsyncFnMut(Vec<String>) -> Result<T, IdentityError>,
) -> Result<T, IdentityError> {
    // Before a login no CA is known. Probes carry no credentials, and `call` verifies its server.
    let tls = Tls::new(Mode::Allow).map_err(|_| IdentityError::NoRandomness)?;
    let http = Http::with_connector(tls.link(Role::Master));
    let failover = Failover::new(target.masters.clone(), http);
    let started = Instant::now();
    loop {
        match call(failover.responding_first().await).await {
            Err(IdentityError::Unreachable(_)) if started.elapsed() < target.timeout => {
                tokio::time::sleep(PAUSE).await;
            }
            result => return result,
        }
    }
}
