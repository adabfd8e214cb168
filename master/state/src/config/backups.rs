//! The flags of scheduled snapshots.

use std::path::PathBuf;

use anyhow::anyhow;
use clap::Args;

use super::milliseconds;

/// The flags of scheduled snapshots.
#[derive(Debug, Clone, Args)]
pub struct BackupFlags {
    /// Directory for scheduled snapshots. Without it, none are written, unless the cluster has a
    /// --snapshot-command: then it is backups in --data-dir
    #[arg(long, value_name = "DIR", help_heading = "Backups")]
    pub snapshot_dir: Option<PathBuf>,
    /// Interval between scheduled snapshots
    #[arg(long = "snapshot-interval", default_value = "1hrs", value_parser = interval)]
    #[arg(value_name = "DURATION", help_heading = "Backups")]
    pub snapshot_interval_ms: u64,
    /// Number of scheduled snapshots that this master keeps
    #[arg(long, default_value_t = 24, value_name = "N", help_heading = "Backups")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub snapshot_retain: u32,
    /// Shell command that copies a file elsewhere, run for each file of a scheduled snapshot with
    /// the path in $SNAPSHOT_FILE; if it fails, the backup has failed
    #[arg(long, value_name = "COMMAND", help_heading = "Backups")]
    #[arg(value_parser = command)]
    pub snapshot_command: Option<String>,
}

impl super::MasterConfig {
    /// Returns the directory for scheduled snapshots, if this master writes any. The command is
    /// the cluster's, so a master that has joined without flags must be able to run it.
    pub fn snapshot_dir(&self) -> Option<PathBuf> {
        let default = || self.data_dir.join("backups");
        let has_command = self.backups.snapshot_command.is_some();
        (self.backups.snapshot_dir.clone()).or_else(|| has_command.then(default))
    }
}

fn interval(text: &str) -> anyhow::Result<u64> {
    match milliseconds(text)? {
        0..1_000 => Err(anyhow!("the interval must be at least 1s")),
        interval_ms => Ok(interval_ms),
    }
}

/// Rejects a blank command, which would report success without copying anything.
fn command(text: &str) -> anyhow::Result<String> {
    match text.trim().is_empty() {
        true => Err(anyhow!("the command is empty")),
        false => Ok(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interval_is_at_least_one_second() {
        assert_eq!(interval("1secs").unwrap(), 1_000);
        assert!(interval("999ms").is_err());
    }
}
