//! Commits a higher log revision once every member allows it, and refuses binaries that lack the
//! cluster's revision. `caprock_quorum::revision` has the rule. The [floor] does not wait for
//! every member.
//!
//! The state machine stores the revision. A binary that passes the checks here, for example because
//! it starts only after it was added, stops at the command or the snapshot that has the revision.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use caprock_quorum::Members;
use caprock_quorum::revision::{self, Peer, Report};

use crate::node::Node;
use crate::node::writes::Author;
use crate::peers::{floor, polling};
use crate::{MemberError, MemberId, OpenError, Options, ProposeError};

/// The interval between attempts. An attempt sends nothing while a member is known to object.
const PAUSE: Duration = Duration::from_millis(200);

/// Checks the revision that the data directory has stored.
pub(crate) fn check_directory(options: &Options, found: u32) -> Result<(), OpenError> {
    if found > options.revision {
        let (path, known) = (options.data_dir.clone(), options.revision);
        return Err(OpenError::NewerRevision { path, found, known });
    }
    if let Some(pinned) = options.pinned_revision.filter(|pinned| *pinned < found) {
        tracing::warn!(
            pinned,
            revision = found,
            "the log revision is already higher than --pin-revision, and cannot be lowered"
        );
    }
    Ok(())
}

/// Refuses to add a running master that is too old.
pub(crate) async fn check_newcomer(
    node: &Node,
    member_id: MemberId,
    address: &str,
) -> Result<(), MemberError> {
    if node.common_revision() == 0 {
        return Ok(());
    }
    let answers = polling::ask(node, &BTreeMap::from([(member_id, address.to_owned())])).await;
    let report = answers.first().map(|(_, it)| polling::revisions_of(it));
    check_member(node, member_id, report)
}

/// Fails if the report shows that the member is too old.
pub(crate) fn check_member(
    node: &Node,
    member_id: MemberId,
    report: Option<Report>,
) -> Result<(), MemberError> {
    let needed = node.common_revision();
    match report {
        Some(it) if it.supported < needed => Err(MemberError::TooOld { member_id, needed }),
        _ => Ok(()),
    }
}

/// Returns whether this member allows a higher revision than the committed one.
pub(crate) fn is_unfinished(node: &Node) -> bool {
    node.revisions().allowed > node.common_revision()
}

/// Tries to raise the revision whenever this member leads, until it is as high as it allows.
/// Stops this member if older ones need that.
pub(crate) async fn run(node: Arc<Node>) {
    while is_unfinished(&node) {
        tokio::time::sleep(PAUSE).await;
        if let Err(error) = floor::check_while_running(&node) {
            return node.refuse(error.into()).await;
        }
        let own = node.published.leadership().own();
        if let Some(own) = own
            && let Err(error) = Box::pin(raise(&node, own.term, false)).await
        {
            tracing::debug!(%error, "the new log revision is not committed yet");
        }
    }
}

/// Commits the revision that all members allow if it is higher, or else the floor. A new cluster
/// has no release to return to, so it does not wait for a member that is slow to respond.
///
/// # Errors
/// Fails unless the floor is committed afterwards.
pub(crate) async fn raise(
    node: &Node,
    term: u64,
    is_new_cluster: bool,
) -> Result<(), ProposeError> {
    let needs_floor = !floor::is_committed(node);
    if !needs_floor && next(node, |_| true).is_none() {
        return Ok(());
    }
    let answers = polling::query_all(node).await.into_iter();
    let responded: Members = answers
        .filter(|(_, it)| node.identity.may_share_log(&it.cluster_id, it.epoch))
        .map(|(id, _)| id)
        .collect();
    let mut revision = next(node, |id| is_new_cluster || responded.contains(&id));
    if needs_floor {
        match floor::may_commit(node, &responded) {
            Ok(true) => revision = revision.max(Some(node.options.oldest_revision)),
            Ok(false) => {
                let reason = "no majority has reported its log revision".to_owned();
                return Err(ProposeError::Unknown { reason });
            }
            Err(error) => {
                node.refuse(error.into()).await;
                return Err(ProposeError::Stopped);
            }
        }
    }
    let Some(revision) = revision else {
        return Ok(());
    };
    let command = node.raft.with_state_machine(move |state| {
        let command = state.raise_command(revision);
        Box::pin(std::future::ready(command))
    });
    let Some(command) = command.await.map_err(|_| ProposeError::Stopped)? else {
        return Ok(());
    };
    Box::pin(node.propose(Author::StoreInTerm(term), command)).await?;
    let mut cluster = node.cluster.clone();
    let stored = cluster.wait_for(|it| it.revision >= revision).await;
    stored.map(drop).map_err(|_| ProposeError::Stopped)?;
    tracing::info!(revision, "committed the log revision");
    Ok(())
}

fn next(node: &Node, responds: impl Fn(MemberId) -> bool) -> Option<u32> {
    // After a recovery, the directory may name a higher revision than the recovered log.
    let own = Report {
        committed: node.common_revision(),
        ..node.revisions()
    };
    let cluster = node.cluster.borrow();
    let others = cluster.members.iter().filter(|id| **id != node.id());
    let peer = |id: &MemberId| Peer {
        report: node.links.revisions.of(*id),
        is_missing: cluster.disks.contains_key(id) && !responds(*id),
    };
    let peers: Vec<Peer> = others.map(peer).collect();
    revision::next(own, &peers)
}
