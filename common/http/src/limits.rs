//! Limits on the resources that clients may use. Each error names the flag that sets the limit.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::ensure;
use caprock_admission::buffers::Budget;
use caprock_model::units::parse_limit;
use caprock_tls::Peer;
use clap::{Args, FromArgMatches};
use http::{Extensions, StatusCode};

use crate::account::{Account, Responses};
use crate::sizes::size_or_share;
use crate::{Reply, reply};

/// Every request may use this much memory, so that large requests cannot block ordinary calls.
const ALLOWANCE_BYTES: usize = 128 << 10;

/// The limits of a port. Clones share the memory for requests and responses.
#[derive(Debug, Clone, Args)]
pub struct Limits {
    /// Maximum size of a request body, after decompression
    #[arg(long, default_value = "64MB", value_parser = size)]
    #[arg(value_name = "SIZE", help_heading = "Tuning")]
    pub max_request_body: usize,
    /// Maximum total size of a request's headers
    #[arg(long, default_value = "512KB", value_parser = size)]
    #[arg(value_name = "SIZE", help_heading = "Tuning")]
    pub max_request_header: usize,
    /// Maximum memory for all large requests that are being read or decoded
    #[arg(long, default_value = "1GB", value_parser = total_size)]
    #[arg(value_name = "SIZE", help_heading = "Tuning")]
    pub max_request_memory: usize,
    /// Maximum nesting depth of JSON in a request; the parser supports up to 127
    #[arg(long, default_value_t = 127, value_parser = clap::value_parser!(u8).range(1..=128))]
    #[arg(value_name = "N", help_heading = "Tuning")]
    pub max_json_depth: u8,
    /// Maximum number of client connections from one IP address; masters, agents and executors are
    /// exempt
    #[arg(
        long,
        default_value_t = 10_000,
        value_name = "N",
        help_heading = "Tuning"
    )]
    pub max_connections_per_address: usize,
    /// Timeout from the first byte of a request to the end of its headers
    #[arg(long, default_value = "30secs", value_parser = duration)]
    #[arg(value_name = "DURATION", help_heading = "Tuning")]
    pub request_header_timeout: Duration,
    /// Timeout for a TLS handshake
    #[arg(long, default_value = "10secs", value_parser = duration)]
    #[arg(value_name = "DURATION", help_heading = "Tuning")]
    pub tls_handshake_timeout: Duration,
    /// Maximum memory for responses and events that clients have not read; above half of it, slow
    /// readers are disconnected. `auto` is an eighth of the available memory, up to 512MB
    #[arg(long, default_value = "auto", value_parser = size_or_share::<8, 512>)]
    #[arg(value_name = "SIZE", help_heading = "Tuning")]
    pub max_response_memory: usize,
    /// Like --max-response-memory, for the clients at one IP address. `auto` is a sixteenth of the
    /// available memory, up to 256MB
    #[arg(long, default_value = "auto", value_parser = size_or_share::<16, 256>)]
    #[arg(value_name = "SIZE", help_heading = "Tuning")]
    pub max_response_memory_per_client: usize,
    /// Disconnect a client that reads nothing of a waiting response or event for this long
    #[arg(long, default_value = "1mins", value_parser = duration)]
    #[arg(value_name = "DURATION", help_heading = "Tuning")]
    pub response_write_timeout: Duration,
    #[arg(skip)]
    memory_in_use: Arc<AtomicUsize>,
    #[arg(skip)]
    responses: Arc<Responses>,
}

impl Default for Limits {
    fn default() -> Self {
        let matches = Self::augment_args(clap::Command::new("limits")).get_matches_from([""]);
        Self::from_arg_matches(&matches).expect("every flag has a default")
    }
}

impl Limits {
    /// Opens the account of a connection to this client.
    pub fn account(&self, client: IpAddr) -> Account {
        let budget = Budget {
            total: self.max_response_memory,
            per_client: self.max_response_memory_per_client,
        };
        Account::new(Arc::clone(&self.responses), budget, client)
    }

    /// Returns the account of a request's connection. A request that this process makes on behalf
    /// of a peer gets a new one.
    pub fn account_of(&self, request: &Extensions) -> Account {
        request.get().cloned().unwrap_or_else(|| {
            let peer = request.get::<Peer>().map(|peer| peer.address.ip());
            self.account(peer.unwrap_or(Ipv4Addr::UNSPECIFIED.into()))
        })
    }

    /// Returns the responses that clients have not read.
    pub fn responses(&self) -> &Responses {
        &self.responses
    }

    /// Returns an empty reservation in `--max-request-memory` for one request.
    pub fn memory(&self) -> Memory {
        Memory {
            in_use: Arc::clone(&self.memory_in_use),
            limit: self.max_request_memory,
            bytes: 0,
        }
    }
}

/// The memory that a request has reserved. It is released on drop.
#[derive(Debug)]
pub struct Memory {
    in_use: Arc<AtomicUsize>,
    limit: usize,
    bytes: usize,
}

impl Memory {
    /// Reserves more memory. Call this before allocating it.
    ///
    /// # Errors
    /// Returns 413 if this request alone exceeds the limit, and 503 if other requests currently use
    /// too much.
    pub fn grow(&mut self, more: usize) -> Result<(), Box<Reply>> {
        let (bytes, limit) = (self.bytes.saturating_add(more), self.limit);
        if counted(bytes) > limit {
            let text =
                format!("Request needs more memory than {limit} bytes (--max-request-memory)");
            return Err(Box::new(reply::text(StatusCode::PAYLOAD_TOO_LARGE, text)));
        }
        let more = counted(bytes) - counted(self.bytes);
        let take = |in_use: usize| in_use.checked_add(more).filter(|sum| *sum <= limit);
        if self
            .in_use
            .try_update(Ordering::Relaxed, Ordering::Relaxed, take)
            .is_err()
        {
            let text = "Too many concurrent large requests (--max-request-memory); retry later";
            let status = StatusCode::SERVICE_UNAVAILABLE;
            return Err(Box::new(reply::retry_later(status, text, Duration::ZERO)));
        }
        self.bytes = bytes;
        Ok(())
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        self.in_use
            .fetch_sub(counted(self.bytes), Ordering::Relaxed);
    }
}

fn counted(bytes: usize) -> usize {
    bytes.saturating_sub(ALLOWANCE_BYTES)
}

/// Parses the positive size of one request or message.
pub fn size(text: &str) -> anyhow::Result<usize> {
    positive(parse_limit::<{ 4 << 10 }>(text)?)
}

/// Parses a positive size that many requests or objects share.
pub fn total_size(text: &str) -> anyhow::Result<usize> {
    positive(parse_limit::<{ 1 << 20 }>(text)?)
}

fn positive(bytes: u64) -> anyhow::Result<usize> {
    ensure!(bytes > 0, "the size must be at least 1 byte");
    Ok(bytes.try_into()?)
}

fn duration(text: &str) -> anyhow::Result<Duration> {
    let duration = caprock_process::durations::duration(text)?;
    ensure!(!duration.is_zero(), "the duration must be at least 1ms");
    Ok(duration)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_parsed_with_common_units() {
        for text in ["2097152", "2048KB", "2MB", " 2 MiB ", "2m"] {
            assert_eq!(size(text).unwrap(), 2 << 20, "{text}");
        }
        for text in ["", "0", "-1MB", "MB", "2XB", "99999999999999GB"] {
            assert!(size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn large_requests_share_the_memory_limit_and_small_ones_are_exempt() {
        let limits = Limits {
            max_request_memory: 1 << 20,
            ..Limits::default()
        };
        let status = |bytes| {
            limits
                .memory()
                .grow(bytes)
                .map_err(|it| it.status().as_u16())
        };
        let mut first = limits.memory();
        first.grow((1 << 20) + ALLOWANCE_BYTES).unwrap();
        assert_eq!(
            [ALLOWANCE_BYTES, 1 << 20, 2 << 20].map(status),
            [Ok(()), Err(503), Err(413)]
        );
        drop(first);
        assert_eq!(status(1 << 20), Ok(()));
    }
}
