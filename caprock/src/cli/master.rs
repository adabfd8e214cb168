//! Flags of `caprock master`: the master's settings and the command-line-only options.

use std::path::PathBuf;

use caprock_master::config::MasterConfig;
use caprock_master::joining;
use clap::Args;

use super::{AddressFlags, own_id};

#[derive(Debug, Args)]
pub struct MasterFlags {
    #[command(flatten)]
    pub settings: MasterConfig,
    #[command(flatten)]
    pub address: AddressFlags,
    /// TOML configuration file whose keys are the names of these flags
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    #[command(flatten)]
    pub log: crate::logging::LogFlags,
    /// Authentication method for HTTP schedulers; only basic is supported
    #[arg(long, value_parser = ["basic"], help_heading = "Mesos compatibility")]
    pub http_framework_authenticators: Option<String>,
}

impl MasterFlags {
    /// Returns the master's settings, with the separate IP and port flags merged into addresses.
    pub fn to_config(&self) -> anyhow::Result<MasterConfig> {
        let given = self.settings.clone();
        let mut config = MasterConfig {
            listen: self.address.listen(given.listen),
            advertise: self
                .address
                .advertise(given.advertise.as_ref(), given.listen),
            // This path refers to the running binary even after an upgrade has replaced the file.
            watchdog_program: Some("/proc/self/exe".into()),
            ..given
        };
        let own_entry = |it: &MasterConfig| own_id::find(&it.quorum, it.listen.port());
        joining::find_place(&mut config, own_entry).map_err(crate::permanent::classify)?;
        config.validate().map_err(crate::permanent::Permanent)?;
        Ok(config)
    }
}
