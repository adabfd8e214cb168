//! Flags of `caprock agent`: the agent's settings and the command-line-only options.

use std::path::PathBuf;

use caprock_agent::config::AgentConfig;
use caprock_client::Masters;
use clap::Args;

use super::AddressFlags;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct AgentFlags {
    #[command(subcommand)]
    pub command: Option<super::operate::AgentCommand>,
    /// Addresses of all masters in the quorum; the agent discovers the leader among them
    #[arg(
        long,
        alias = "master",
        value_name = "HOST:PORT,...",
        default_value = "127.0.0.1:5050"
    )]
    pub masters: Masters,
    #[command(flatten)]
    pub settings: AgentConfig,
    #[command(flatten)]
    pub address: AddressFlags,
    /// TOML configuration file whose keys are the names of these flags
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    #[command(flatten)]
    pub log: crate::logging::LogFlags,
}

impl AgentFlags {
    /// Returns the agent's settings, with the separate IP and port flags merged into addresses.
    pub fn to_config(&self) -> AgentConfig {
        let given = &self.settings;
        AgentConfig {
            masters: self.masters.addresses().to_vec(),
            listen: self.address.listen(given.listen),
            advertise: self
                .address
                .advertise(given.advertise.as_ref(), given.listen),
            ..given.clone()
        }
    }
}
