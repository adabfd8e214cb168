//! `caprock service`: service discovery.

use clap::{Args, Subcommand};

use super::QueryFlags;

#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct ServiceFlags {
    #[command(subcommand)]
    pub command: ServiceCommand,
}

const HELP: &str = "\
A service of `caprock job` has the name of its job. The tasks of another framework are named
TASK.FRAMEWORK, such as search.marathon.

  caprock service list
  caprock service show web
  curl \"http://$(caprock service resolve web --port http | head -n 1)/\"

Any master answers, also while there is no leader. To change a service, use `caprock job`.";

#[derive(Debug, Subcommand)]
pub enum ServiceCommand {
    /// List services with their numbers of healthy instances
    List(QueryFlags),
    /// Show the address, ports and health of every instance of a service
    Show {
        /// Job name, or TASK.FRAMEWORK
        name: String,
        #[command(flatten)]
        query: QueryFlags,
    },
    /// Print ADDRESS:PORT of each healthy instance; exit with 1 if there is none
    Resolve {
        /// Job name, or TASK.FRAMEWORK
        name: String,
        /// Name of the port; defaults to the first port
        #[arg(long, value_name = "NAME")]
        port: Option<String>,
        #[command(flatten)]
        query: QueryFlags,
    },
}
