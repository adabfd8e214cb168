//! The flags of the store for workspaces and results.

use std::path::PathBuf;

use anyhow::{anyhow, ensure};
use caprock_http::limits::total_size;
use clap::Args;

use super::milliseconds;

const MB: u64 = 1 << 20;
/// The manifest of a much larger tree would not fit into one chunk.
const WORKSPACE_MAX: u64 = 32 << 30;
const RETENTION_MAX_MS: u64 = 3_650 * 86_400_000;

/// The flags of the store. The doc comment of each flag is its help text.
#[derive(Debug, Clone, Args)]
pub struct StoreFlags {
    /// Directory for workspaces and results; by default, store in --data-dir
    #[arg(long, value_name = "DIR", help_heading = "Store")]
    pub store_dir: Option<PathBuf>,
    /// S3 bucket that holds workspaces and results instead of the masters' disks
    #[arg(long = "store", value_name = "s3://BUCKET/PREFIX", value_parser = bucket)]
    #[arg(help_heading = "Store")]
    pub bucket: Option<String>,
    /// Endpoint, region and keys for the bucket, as a file or JSON; see docs/operating/store.md
    #[arg(long, value_name = "FILE|JSON", help_heading = "Store")]
    pub store_credentials: Option<String>,
    /// Quota of workspaces and results. One owner can fill it with uploads, and all owners together
    /// half as much again. `auto` is up to a quarter of the smallest master's disk, or 1TB with a
    /// bucket
    #[arg(long, default_value = "auto", value_parser = store_size)]
    #[arg(value_name = "SIZE", help_heading = "Store")]
    pub max_store_size: StoreSize,
    /// Maximum size of one workspace
    #[arg(long, default_value = "1GB", value_parser = workspace_size)]
    #[arg(value_name = "SIZE", help_heading = "Store")]
    pub max_workspace_size: u64,
    /// Time for which a workspace or a result is kept once no unfinished job needs it
    #[arg(long = "store-retention", default_value = "7days", value_parser = retention)]
    #[arg(value_name = "DURATION", help_heading = "Store")]
    pub store_retention_ms: u64,
}

/// The value of `--max-store-size`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreSize {
    Auto,
    Bytes(u64),
}

impl super::MasterConfig {
    /// Returns the directory of this master's chunks.
    pub fn store_dir(&self) -> PathBuf {
        let default = || self.data_dir.join("store");
        self.store.store_dir.clone().unwrap_or_else(default)
    }
}

fn store_size(text: &str) -> anyhow::Result<StoreSize> {
    if text == "auto" {
        return Ok(StoreSize::Auto);
    }
    let bytes = total_size(text)? as u64;
    ensure!(bytes >= MB, "the size must be at least 1MB, or auto");
    Ok(StoreSize::Bytes(bytes))
}

fn workspace_size(text: &str) -> anyhow::Result<u64> {
    let bytes = total_size(text)? as u64;
    let is_valid = (64 << 10..=WORKSPACE_MAX).contains(&bytes);
    ensure!(is_valid, "the size must be from 64KB to 32GB");
    Ok(bytes)
}

fn retention(text: &str) -> anyhow::Result<u64> {
    match milliseconds(text)? {
        retention_ms @ 1_000..=RETENTION_MAX_MS => Ok(retention_ms),
        _ => Err(anyhow!("the retention must be from 1s to 3650d")),
    }
}

fn bucket(text: &str) -> anyhow::Result<String> {
    let url = text.parse::<http::Uri>().ok();
    let is_bucket = url.is_some_and(|url| url.scheme_str() == Some("s3") && url.host().is_some());
    ensure!(
        is_bucket && !text.contains(['@', '#', '?']),
        "expected a URL without credentials, such as s3://caprock/production"
    );
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absurd_values_are_refused() {
        assert_eq!(store_size("2MB").unwrap(), StoreSize::Bytes(2 * MB));
        for text in ["0", "100", "-1GB", "lots"] {
            assert!(store_size(text).is_err(), "{text}");
            assert!(workspace_size(text).is_err(), "{text}");
        }
        assert!(workspace_size("33GB").is_err());
        for text in ["0secs", "999ms", "3651days"] {
            assert!(retention(text).is_err(), "{text}");
        }
        assert!(bucket("s3://caprock/production").is_ok());
        for text in [
            "/srv/store",
            "s3://",
            "https://caprock",
            "s3://key:secret@b",
        ] {
            assert!(bucket(text).is_err(), "{text}");
        }
    }
}
