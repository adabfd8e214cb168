//! Flags of the `explain` verbs, `caprock cluster simulate` and `caprock quota`.

use std::path::PathBuf;

use clap::{Arg, Args, Subcommand};

use super::QueryFlags;

/// The kind of object to explain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Framework,
    Role,
    Agent,
    Task,
}

#[derive(Debug, Args)]
pub struct ExplainFlags {
    /// Name, ID or unique ID prefix
    pub name: String,
    /// Framework of the task; required if several frameworks have a task with this ID
    #[arg(long, value_name = "FRAMEWORK")]
    pub framework: Option<String>,
    #[command(flatten)]
    pub query: QueryFlags,
}

/// Hides `--framework`, which every `explain` accepts but only that of a task uses.
pub(super) fn without_framework(flag: Arg) -> Arg {
    let is_framework = flag.get_id() == "framework";
    flag.hide(is_framework)
}

#[derive(Debug, Args)]
#[command(after_help = simulate_help())]
pub struct SimulateFlags {
    /// Change to simulate, as KEY=VALUE; may be repeated
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub sets: Vec<String>,
    /// Use a file written by 'caprock snapshot save' instead of the live cluster
    #[arg(long, value_name = "FILE")]
    pub state: Option<PathBuf>,
    /// Keep outstanding offers; by default the simulation rescinds them first
    #[arg(long)]
    pub keep_offers: bool,
    /// Ignore the filters that frameworks set when declining offers
    #[arg(long)]
    pub forget_refusals: bool,
    #[command(flatten)]
    pub query: QueryFlags,
}

fn simulate_help() -> String {
    format!(
        "Runs one allocation cycle on the current state and one with the changes applied. The \
         cluster is not modified.\n  \
         caprock cluster simulate --set quota.eng.cpus=200\n  \
         caprock cluster simulate --state backup.snap --set weight.ops=2 \
         --set 'agents=5*cpus:16;mem:65536'\n\n\
         Available settings:\n{}",
        caprock_explain::edit::HELP
    )
}

#[derive(Debug, Args)]
pub struct QuotaFlags {
    #[command(subcommand)]
    pub command: QuotaCommand,
}

#[derive(Debug, Subcommand)]
pub enum QuotaCommand {
    /// List the quotas
    List(QueryFlags),
    /// Change the named resources in the quota of a top-level role, and print the whole quota
    Set {
        /// Name of the role
        role: String,
        /// Resources guaranteed to the role, such as cpus:10;mem:4GB; cpus:none removes one
        #[arg(long, value_name = "RESOURCES", default_value = "")]
        guarantees: String,
        /// Maximum resources that the role and its subroles may use; cpus:none removes one
        #[arg(long, value_name = "RESOURCES", default_value = "")]
        limits: String,
        /// Apply the quota even if total guarantees exceed the cluster's capacity, the role
        /// already exceeds the limits, or a resource name looks misspelled
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        query: QueryFlags,
    },
    /// Remove the quota of a role
    Remove {
        /// Name of the role
        role: String,
        #[command(flatten)]
        query: QueryFlags,
    },
}
