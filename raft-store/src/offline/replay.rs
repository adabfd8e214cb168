//! Rebuilds the state of a stopped member from its snapshot and its log.

use openraft::EntryPayload;
use openraft::entry::RaftEntry;

use super::Disk;
use crate::LogIndex;
use crate::disk::identity::FIRST_EPOCH;
use crate::engine::state_machine::cluster_of;
use crate::engine::types::{ClusterState, Command};
use crate::machine::{Committed, ErasedMachine};

impl Disk {
    /// Applies all entries of the log, also those that are not known to be committed: lost members
    /// may have acknowledged them.
    pub(super) fn replay(&self, machine: &mut dyn ErasedMachine) -> anyhow::Result<ClusterState> {
        let mut cluster = ClusterState::default();
        let mut next = 0;
        if let Some(snapshot) = self.snapshots.current() {
            machine.restore(&mut snapshot.chunks())?;
            cluster = cluster_of(snapshot.meta());
            next = snapshot.meta().last_log_id.map_or(0, |id| id.index + 1);
        }
        self.each_entry(next, |entry| {
            let id = entry.log_id();
            anyhow::ensure!(
                id.index() == next,
                "the log has a gap: expected entry {next}, found {}",
                id.index()
            );
            next += 1;
            match entry.payload {
                EntryPayload::Normal(Command::User(command)) => {
                    let committed = Committed {
                        index: LogIndex(id.index()),
                        term: id.committed_leader_id().term,
                        command,
                    };
                    drop(machine.apply(&[committed])?);
                }
                EntryPayload::Normal(Command::Formed { cluster_id }) => {
                    if cluster.cluster_id.is_empty() {
                        cluster.cluster_id = cluster_id;
                        cluster.epoch = FIRST_EPOCH;
                    }
                }
                EntryPayload::Normal(Command::Bound { member_id, disk_id }) => {
                    cluster.disks.entry(member_id).or_insert(disk_id);
                }
                EntryPayload::Membership(membership) => {
                    cluster.used.extend(membership.nodes().map(|(id, _)| *id));
                }
                EntryPayload::Blank => {}
            }
            Ok(())
        })?;
        Ok(cluster)
    }
}
