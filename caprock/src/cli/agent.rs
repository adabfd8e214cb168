//! Flags of `caprock agent`: the agent's settings and the command-line-only options.

use std::path::PathBuf;

use caprock_agent::config::AgentConfig;
use caprock_client::Masters;
use clap::{Args, Subcommand};

use super::explain::without_framework;
use super::operate::AgentCommand;
use super::{AddressFlags, ExplainFlags, QueryFlags, values};

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct AgentFlags {
    #[command(subcommand)]
    pub command: Option<AgentVerb>,
    /// Addresses of all masters in the quorum; the agent discovers the leader among them
    #[arg(
        long,
        alias = "master",
        value_name = "HOST:PORT,...",
        default_value = values::LOCAL_MASTER,
 value_parser = values::masters
    )]
    pub masters: Masters,
    #[command(flatten)]
    pub settings: AgentConfig,
    #[command(flatten)]
    pub address: AddressFlags,
    /// TOML configuration file whose keys are the names of these flags
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Stop the tasks of an agent that has exited, instead of starting it; for a shutdown of the
    /// machine
    #[arg(long)]
    pub stop_tasks: bool,
    #[command(flatten)]
    pub log: crate::logging::LogFlags,
}

#[derive(Debug, Subcommand)]
pub enum AgentVerb {
    /// List the agents
    List(QueryFlags),
    /// Show what fills the disks of agents: tasks, volumes, images and other files
    ///
    /// Each agent measures the file system of its work directory. The sandboxes and volumes that
    /// you may not see appear as one sum.
    Disk {
        /// Host name, address, ID or unique ID prefix of the agent [default: all, each in brief]
        agent: Option<String>,
        #[command(flatten)]
        query: QueryFlags,
    },
    #[command(flatten)]
    Manage(AgentCommand),
    /// Explain which framework would be offered an agent's resources, and why not the others
    #[command(mut_args = without_framework)]
    Explain(ExplainFlags),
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
