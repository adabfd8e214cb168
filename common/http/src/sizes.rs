//! The size flags that masters and agents have in common.

use anyhow::anyhow;
use caprock_model::sizes::SizeLimits;
use clap::Args;

use crate::limits::{size, total_size};

/// The limits of what executors and schedulers send to each other.
#[derive(Debug, Clone, Copy, Args)]
pub struct RelayFlags {
    /// Maximum size of a task status without its data; a longer message is truncated
    #[arg(long, default_value = "256KB", value_parser = size_within::<{ 4 << 10 }, { 16 << 20 }>)]
    #[arg(value_name = "SIZE", help_heading = "Tuning")]
    pub max_status_size: usize,
    /// Maximum size of a message between a scheduler and an executor, and of the data of a status
    #[arg(long, default_value = "32MB", value_parser = size_within::<1, { 128 << 20 }>)]
    #[arg(value_name = "SIZE", help_heading = "Tuning")]
    pub max_message_size: usize,
}

impl RelayFlags {
    /// Returns the default limits with these flags applied.
    pub fn limits(self) -> SizeLimits {
        SizeLimits {
            status: self.max_status_size,
            message: self.max_message_size,
            ..SizeLimits::default()
        }
    }
}

/// Parses a size, and rejects one with which accepted data could not be committed or delivered.
pub fn size_within<const MIN: usize, const MAX: usize>(text: &str) -> anyhow::Result<usize> {
    match size(text)? {
        bytes if (MIN..=MAX).contains(&bytes) => Ok(bytes),
        _ => Err(anyhow!(
            "invalid size '{text}': expected {MIN} to {MAX} bytes"
        )),
    }
}

/// Parses a size, or `auto` for the available memory divided by `DIVISOR`, up to `MAX_MB`.
pub fn size_or_share<const DIVISOR: u64, const MAX_MB: u64>(text: &str) -> anyhow::Result<usize> {
    if text != "auto" {
        return total_size(text);
    }
    let share = caprock_process::memory::available() / DIVISOR;
    Ok(share.min(MAX_MB << 20).try_into()?)
}
