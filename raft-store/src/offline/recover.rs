//! Turns a member's data directory into a single-member cluster after quorum loss.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use caprock_quorum::epochs::LogEnd;

use super::install::{Content, gap, install};
use super::{Disk, NewEpoch, Survey, unusable};
use crate::machine::{Erased, ErasedMachine};
use crate::{LogIndex, MemberId, OpenError, StateMachine};

/// The result of a recovery.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// The only member of the cluster now.
    pub member_id: MemberId,
    /// The member's address.
    pub address: String,
    /// The new epoch.
    pub epoch: u64,
    /// The index of the new snapshot; the log continues after it.
    pub index: LogIndex,
    /// A copy of the directory before the recovery.
    pub kept: PathBuf,
}

/// Makes this directory's member the only member of its cluster, in the given epoch, and keeps
/// every entry in its log.
///
/// # Errors
/// Fails like [`super::survey`], if the epoch does not increase, or if the log cannot be
/// applied. The directory is then unchanged.
pub fn recover<S: StateMachine>(
    data_dir: &Path,
    epoch: NewEpoch,
    machine: S,
) -> Result<Recovered, OpenError> {
    recover_erased(data_dir, epoch, Box::new(Erased(machine)))
}

/// Applies snapshot and log of a stopped member to the machine and writes nothing.
///
/// # Errors
/// Fails like [`recover`].
pub fn recover_dry<S: StateMachine>(data_dir: &Path, machine: S) -> Result<Survey, OpenError> {
    let disk = Disk::open(data_dir)?;
    let replayed = disk.replay(&mut Erased(machine));
    replayed.map_err(|error| unusable(data_dir, error))?;
    disk.survey(data_dir)
}

fn recover_erased(
    data_dir: &Path,
    new_epoch: NewEpoch,
    mut machine: Box<dyn ErasedMachine>,
) -> Result<Recovered, OpenError> {
    let disk = Disk::open(data_dir)?;
    let survey = disk.survey(data_dir)?;
    let (me, epoch) = (survey.member_id, new_epoch.number);
    let address = survey.members.iter().find(|(id, ..)| *id == me);
    let Some((_, address, _)) = address.cloned() else {
        let reason = format!("member {me} is not in the membership recorded in its log");
        return Err(unusable(data_dir, reason));
    };
    if epoch <= survey.epoch {
        let reason = format!("epoch {epoch} is not after its epoch {}", survey.epoch);
        return Err(unusable(data_dir, reason));
    }
    let failed = |error: anyhow::Error| unusable(data_dir, error);
    let mut cluster = disk.replay(machine.as_mut()).map_err(failed)?;
    cluster.epoch = epoch;
    let (term, index) = survey.last;
    let mut identity = disk.identity.value();
    identity.epoch = epoch;
    identity.admitted = true;
    identity.lost_index = 0;
    identity.lost_term = 0;
    identity.contradicted_index = 0;
    identity.differing_index = 0;
    // The log may not have bound this member to its disk yet.
    cluster.disks.insert(me, identity.disk_id.clone());
    // A recovery that is repeated must still know the members that the first one dropped.
    let mut epoch_record = new_epoch.record(&survey.members);
    for (id, address) in survey.previous_members {
        epoch_record.previous_members.entry(id).or_insert(address);
    }
    // Repeating a recovery that never ran, for example to add `--no-hold`, makes no log newer.
    let is_unused = (disk.identity).with_epoch_record(|it| it.is_new && it.gave_way_to == 0);
    let earlier = disk.identity.origin().filter(|_| is_unused);
    let recovered = earlier.and_then(|it| it.log).unwrap_or(LogEnd {
        epoch: survey.epoch,
        term,
        index: index.0,
    });
    let content = Content {
        identity,
        epoch_record,
        recovered: Some(recovered),
        cluster,
        members: BTreeMap::from([(me, address.clone())]),
        last: gap(term.max(survey.term), index, epoch),
    };
    let kept = data_dir.join(format!("raft-before-epoch-{epoch}"));
    disk.db
        .copy_to(&kept)
        .map_err(|error| unusable(data_dir, error))?;
    let frozen = machine.freeze();
    install(&disk.db, &disk.snapshots, &content, |sink| {
        frozen.write(sink)
    })
    .map_err(failed)?;
    Ok(Recovered {
        member_id: me,
        address,
        epoch,
        index: LogIndex(content.last.index),
        kept,
    })
}
