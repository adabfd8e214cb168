//! Flags of `caprock restore`.

use clap::{Args, Subcommand};

use super::QueryFlags;
use super::operate::Confirmation;

#[derive(Debug, Subcommand)]
pub enum RestoreCommand {
    /// List what is held back, and what resolving or discarding each item does
    Status(QueryFlags),
    /// Carry out held actions, or discard them
    ///
    /// Runs the held jobs, kills the jobs that the restored state does not know, and returns
    /// updated services to their restored version. With --discard, nothing is run or killed: jobs
    /// are cancelled once none of their tasks runs, and unknown tasks keep running. Items that are
    /// no longer held are skipped, so the command can be repeated.
    ///
    /// For example: caprock restore resolve job/12 job/13 --discard
    Resolve(ResolveFlags),
}

#[derive(Debug, Args)]
pub struct ResolveFlags {
    /// Items from `caprock restore status`, such as job/12, or a kind, such as job
    #[arg(value_name = "ITEM", required_unless_present = "all")]
    pub items: Vec<String>,
    /// Resolve all items
    #[arg(long, conflicts_with = "items")]
    pub all: bool,
    /// Drop the held actions instead of carrying them out
    #[arg(long)]
    pub discard: bool,
    /// Record that held jobs have already succeeded, so that the jobs after them can run
    #[arg(long, conflicts_with_all = ["discard", "all"])]
    pub done: bool,
    #[command(flatten)]
    pub confirmation: Confirmation,
    #[command(flatten)]
    pub query: QueryFlags,
}
