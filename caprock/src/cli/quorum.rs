//! Flags of `caprock quorum`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::operate::Confirmation;
use super::{QueryFlags, duration};
use crate::output::Format;

#[derive(Debug, Args)]
pub struct QuorumFlags {
    #[command(subcommand)]
    pub command: QuorumCommand,
}

#[derive(Debug, Subcommand)]
pub enum QuorumCommand {
    /// Show the status of each member; exits with status 1 if there is no leader
    Status(QueryFlags),
    /// Transfer leadership to another member
    ///
    /// Frameworks and agents continue with the new leader. A leader that receives SIGTERM transfers
    /// leadership automatically.
    TransferLeader {
        #[command(flatten)]
        query: QueryFlags,
        /// ID of the new leader; defaults to the member with the most up-to-date log
        #[arg(long, value_name = "MEMBER ID")]
        to: Option<u64>,
        /// ID of the new leader, as an alternative to --to
        #[arg(value_name = "MEMBER ID", conflicts_with = "to")]
        member: Option<u64>,
    },
    /// Add a member as a learner, and promote it to voter once it has caught up
    ///
    /// First start the new master with an empty --data-dir, an --id that has never been used, and a
    /// --quorum that lists the current members and itself. `caprock token create --role master`
    /// prints these flags. The member gets a vote once it has the log and the encryption keys. If
    /// the command is interrupted, run it again to resume.
    ///
    /// With `caprock token create --voter`, a master joins without this command and without an ID.
    Add(AddFlags),
    /// Promote a learner to voter, waiting until it has caught up
    Promote {
        #[command(flatten)]
        query: QueryFlags,
        /// ID of the member to promote
        #[arg(value_name = "MEMBER ID")]
        id: u64,
        /// Promote the member even if it is lagging or unreachable; the cluster may lose quorum
        #[arg(long)]
        force: bool,
    },
    /// Remove a member permanently; its ID cannot be reused
    ///
    /// Fails unless a majority of the remaining members is usable and has the encryption keys. If
    /// the member is the leader, it transfers leadership first. The command is safe to repeat.
    Remove {
        #[command(flatten)]
        query: QueryFlags,
        /// ID of the member to remove
        #[arg(value_name = "MEMBER ID")]
        id: u64,
        /// Remove the member even if a majority of the remaining members is not usable; the
        /// cluster may lose its quorum, an encryption key, or workspaces and results
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Replace a member: add a new one, wait until it votes, and remove the old one
    ///
    /// First start the new master as for `caprock quorum add`. The old member may be running or
    /// down. If the command is interrupted, run it again to resume.
    ///
    /// With `caprock token create --replace`, a master replaces another without this command.
    ///
    /// For example: caprock quorum replace 3 --with 10.0.0.4:5050
    Replace(ReplaceFlags),
    /// Recover from quorum loss, using the data directory of a surviving member
    ///
    /// Use this when a majority of the members has permanently lost its data. Stop the surviving
    /// member first. Without --yes, the command only prints the state that the member holds, the
    /// changes that are uncertain or lost, and the members that would be removed. With --yes, the
    /// member becomes a single-member cluster in a new epoch: agents and tasks continue with it,
    /// and the previous members are shut out and their certificates revoked. Add new members
    /// afterwards.
    ///
    /// The command refuses while the other members still have a leader; to repair one master, use
    /// `caprock quorum replace`.
    Recover(RecoverFlags),
}

#[derive(Debug, Args)]
pub struct AddFlags {
    #[command(flatten)]
    pub query: QueryFlags,
    /// Address of the new master, such as 10.0.0.4:5050; the ID is needed if it is not running yet
    #[arg(value_name = "[ID=]HOST:PORT", value_parser = new_member)]
    pub member: (Option<u64>, String),
    /// Keep the member as a learner, which replicates the log but does not vote
    #[arg(long, conflicts_with = "wait")]
    pub learner: bool,
    /// Maximum time to wait for the member to catch up
    #[arg(long = "deadline", alias = "wait")]
    #[arg(default_value = "10mins", value_parser = duration, value_name = "DURATION")]
    pub wait: Duration,
}

#[derive(Debug, Args)]
pub struct ReplaceFlags {
    /// ID, address or host of the member to remove
    pub old: String,
    /// Address of the new master, which must be running
    #[arg(long, value_name = "[ID=]HOST:PORT", value_parser = new_member)]
    pub with: (Option<u64>, String),
    /// Maximum time to wait for the new member to catch up
    #[arg(long = "deadline", alias = "wait")]
    #[arg(default_value = "10mins", value_parser = duration, value_name = "DURATION")]
    pub wait: Duration,
    #[command(flatten)]
    pub confirmation: Confirmation,
    #[command(flatten)]
    pub query: QueryFlags,
}

#[derive(Debug, Args)]
pub struct RecoverFlags {
    /// Data directory of the surviving member
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Perform the recovery instead of a dry run
    #[arg(short, long, alias = "force")]
    pub yes: bool,
    /// Do not wait for `caprock restore resolve`: run this member's unfinished jobs again, and kill
    /// the tasks of newer jobs
    #[arg(long)]
    pub no_hold: bool,
    /// Recover although the other members still have a leader, and make them stop
    #[arg(long)]
    pub take_over: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: Format,
}

/// Parses one member, such as `4=10.0.0.4:5050`.
fn member(text: &str) -> anyhow::Result<(u64, String)> {
    let members = caprock_master::config::quorum(text)?;
    match members.into_iter().next() {
        Some(member) if !text.contains(',') => Ok(member),
        _ => anyhow::bail!("only one member can be added at a time"),
    }
}

/// Parses a member whose ID is optional.
fn new_member(text: &str) -> anyhow::Result<(Option<u64>, String)> {
    if text.contains('=') {
        return member(text).map(|(id, address)| (Some(id), address));
    }
    let parsed = member(&format!("1={text}"));
    let (_, address) =
        parsed.map_err(|_| anyhow::anyhow!("expected HOST:PORT, such as 10.0.0.4:5050"))?;
    Ok((None, address))
}
