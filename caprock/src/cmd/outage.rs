//! Commands that wait outlast an outage of the masters, and never report it as failed work.

use std::time::{Duration, Instant};

use caprock_client::ClientError;

use crate::output;

/// The exit status for [`UnknownResult`], which is `EX_UNAVAILABLE` of sysexits.h.
pub const EXIT_STATUS: u8 = 69;
/// The longest outage that a command without a deadline waits for.
pub const OUTAGE_MAX: Duration = Duration::from_secs(10 * 60);

/// The context of an error that says nothing about the awaited work.
#[derive(Debug)]
pub struct UnknownResult;

impl std::fmt::Display for UnknownResult {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the masters are unavailable, so the result is unknown")
    }
}

/// Returns whether no master could answer a request. A load balancer reports that as 502 or 504.
pub fn is_outage(error: &anyhow::Error) -> bool {
    error.downcast_ref::<ClientError>().is_some_and(|error| {
        let is_from_proxy = matches!(
            error,
            ClientError::Status {
                status: 502 | 504,
                ..
            }
        );
        (error.is_retryable() || is_from_proxy) && error.access_problem().is_none()
    })
}

/// Marks the error of a command that waits, if it is an outage.
pub fn classify(error: anyhow::Error) -> anyhow::Error {
    match is_outage(&error) {
        true => error.context(UnknownResult),
        false => error,
    }
}

/// The time since which requests fail.
#[derive(Debug, Default)]
pub struct Outage(Option<Instant>);

impl Outage {
    /// Pauses before the next attempt. It returns the error if that is no outage, or if the outage
    /// has exceeded the limit.
    pub async fn tolerate(
        &mut self,
        error: anyhow::Error,
        limit: Option<Duration>,
    ) -> anyhow::Result<()> {
        let lasted = self.0.map(|since| since.elapsed()).unwrap_or_default();
        if !is_outage(&error) || limit.is_some_and(|limit| lasted >= limit) {
            return Err(error);
        }
        if self.0.is_none() {
            self.0 = Some(Instant::now());
            let text = format!("{error:#}");
            eprintln!(
                "waiting for the masters: {}",
                output::visible(text.trim_end())
            );
        }
        tokio::time::sleep(super::retry::PAUSE).await;
        Ok(())
    }

    /// Records that a master has answered.
    pub fn end(&mut self) {
        if self.0.take().is_some() {
            eprintln!("the masters are available again");
        }
    }

    pub fn is_ongoing(&self) -> bool {
        self.0.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answered(status: u16) -> anyhow::Error {
        let (address, text) = Default::default();
        ClientError::Status {
            address,
            status,
            code: caprock_model::ErrorCode::of_status(status),
            text,
        }
        .into()
    }

    #[tokio::test]
    async fn only_an_outage_within_the_limit_is_tolerated() {
        let mut outage = Outage::default();
        assert!(outage.tolerate(answered(403), None).await.is_err());
        assert!(!classify(answered(404)).is::<UnknownResult>());
        outage
            .tolerate(answered(502), Some(OUTAGE_MAX))
            .await
            .unwrap();
        let late = outage.tolerate(answered(503), Some(Duration::from_millis(1)));
        assert!(classify(late.await.unwrap_err()).is::<UnknownResult>());
    }
}
