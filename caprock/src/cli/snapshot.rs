//! Flags of `caprock snapshot`.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;

use caprock_master::config::{Quorum, quorum};
use clap::{Args, Subcommand};

use super::{Target, own_id};
use crate::output::Format;

#[derive(Debug, Args)]
pub struct SnapshotFlags {
    #[command(subcommand)]
    pub command: SnapshotCommand,
}

#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save the state of a running cluster to FILE, and the key of its CA to FILE.key
    ///
    /// The snapshot contains every change that was accepted before the command started. A restore
    /// needs both files. The workspaces of unfinished jobs go to FILE.workspaces. The files contain
    /// secrets, so only their owner can read them. With a pipe or -, the key and the workspaces are
    /// saved only if --key-file and --workspaces-file are given.
    Save(SaveFlags),
    /// Verify a snapshot file and show its contents
    ///
    /// Exits with 1 if the file is damaged or was written in a newer format.
    Inspect(InspectFlags),
    /// Test a backup: restore it on a throwaway master, and list what it contains
    ///
    /// The master runs in a temporary directory and has no network, so this is safe while the
    /// cluster runs. The command opens the CA, decrypts every secret, verifies FILE.workspaces, and
    /// exits with 1 if a real restore would fail or lack a workspace.
    Rehearse(RehearseFlags),
    /// Create a master's data directory from a snapshot file, after all masters were lost
    ///
    /// The command refuses while the masters in the snapshot still have a leader; to repair one
    /// master, use `caprock token create --replace`. The cluster keeps its id and starts a new
    /// epoch, which shuts out the old masters. Changes made after the snapshot are lost, but tasks
    /// that still run are adopted. Run it on every master with the same file and --epoch, and then
    /// start the masters.
    Restore(RestoreFlags),
}

#[derive(Debug, Args)]
pub struct SaveFlags {
    /// Snapshot file to write, which must not exist; a named pipe; or - for stdout
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    #[command(flatten)]
    pub target: Target,
    /// Write the CA's key to this file instead of FILE.key, and fail if the key is unavailable
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// Do not save the CA's key
    #[arg(long, conflicts_with = "key_file")]
    pub no_key: bool,
    /// Write the workspaces of unfinished jobs to this file instead of FILE.workspaces
    #[arg(long, value_name = "FILE")]
    pub workspaces_file: Option<PathBuf>,
    /// Save the state of the first master even without a leader; it may be out of date
    #[arg(long)]
    pub stale: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: Format,
}

#[derive(Debug, Args)]
pub struct InspectFlags {
    /// Snapshot file
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: Format,
}

#[derive(Debug, Args)]
pub struct RehearseFlags {
    /// Snapshot file
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    #[command(flatten)]
    pub keys: KeyFlags,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: Format,
}

// The keys with which a snapshot is opened.
#[derive(Debug, Args)]
pub struct KeyFlags {
    /// Key file from `snapshot save`, or a master's tls/unlock.key; by default FILE.key
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// The masters' --unlock-key-file, if they use one
    #[arg(long, value_name = "FILE")]
    pub unlock_key_file: Option<PathBuf>,
    /// Create a new CA, because the key is lost or compromised. Agents and gateways then need new
    /// join tokens, and operators log in again
    #[arg(long)]
    pub new_ca: bool,
    /// Restore although the key of the secrets and the encrypted settings is lost; they have to be
    /// set again
    #[arg(long)]
    pub without_secrets: bool,
}

#[derive(Debug, Args)]
pub struct RestoreFlags {
    /// Snapshot file
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Data directory to create; it may contain only scheduled snapshots and the store
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
    /// ID of this member in the restored cluster; 0 selects the member that has an address of this
    /// machine [default: 1 with --listen or --quorum, otherwise 0]
    #[arg(long)]
    pub id: Option<u64>,
    /// Address of this member; restores a single-member cluster
    #[arg(long, value_name = "HOST:PORT")]
    pub listen: Option<SocketAddr>,
    /// All members of the restored cluster; restore each with the same file, list and --epoch
    /// [default: the voters in the snapshot]
    #[arg(long, value_name = "ID=HOST:PORT,...", value_parser = quorum)]
    pub quorum: Option<Quorum>,
    /// Epoch of the restored cluster; by default the current time in seconds
    #[arg(long, value_name = "N")]
    pub epoch: Option<u64>,
    /// Replace the old masters: make them stop even if they have a leader, and call their agents to
    /// the new addresses
    #[arg(long)]
    pub take_over: bool,
    /// Do not wait for `caprock restore resolve`: run the snapshot's unfinished jobs again, and
    /// kill the tasks of newer jobs. Give it for all members or for none
    #[arg(long)]
    pub no_hold: bool,
    #[command(flatten)]
    pub keys: KeyFlags,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: Format,
}

impl RestoreFlags {
    /// Returns the ID of this member, and all members of the restored cluster.
    pub fn members(&self, saved_voters: Quorum) -> anyhow::Result<(u64, Quorum)> {
        let (id, members) = match (&self.quorum, self.listen) {
            (Some(quorum), _) => (self.id.unwrap_or(1), quorum.clone()),
            (None, Some(listen)) => {
                let id = self.id.filter(|id| *id != 0).unwrap_or(1);
                (id, Quorum::from([(id, listen.to_string())]))
            }
            (None, None) => (self.id.unwrap_or(0), saved_voters),
        };
        if id != 0 {
            return Ok((id, members));
        }
        // The master's own port is unknown here, so every port of the list is a candidate.
        let port = |address: &String| address.rsplit_once(':')?.1.parse::<u16>().ok();
        let ports: BTreeSet<_> = members.values().filter_map(port).collect();
        let local: Vec<_> = ports
            .into_iter()
            .filter_map(|port| own_id::find(&members, port).ok())
            .collect();
        if let [id] = local[..] {
            return Ok((id, members));
        }
        let listed: Vec<_> = members
            .iter()
            .map(|(id, address)| format!("{id}={address}"))
            .collect();
        anyhow::bail!(
            "cannot tell which of the members {} is this machine: give --id, and if the masters \
             have new addresses, also --quorum or --listen",
            listed.join(",")
        )
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Restore {
        #[command(flatten)]
        flags: RestoreFlags,
    }

    #[test]
    fn restore_with_new_addresses_is_member_1_by_default() {
        for flag in ["--listen=192.0.2.1:5050", "--quorum=1=a:5050,2=b:5050"] {
            let parsed = Restore::parse_from(["restore", "file", "--data-dir=data", flag]);
            let saved = Quorum::from([(7, "127.0.0.1:5050".to_owned())]);
            assert_eq!(parsed.flags.members(saved).unwrap().0, 1, "{flag}");
        }
    }
}
