//! Stops members that are out of date. A cluster gets a new epoch when it is recovered without a
//! quorum or restored from a snapshot. A member of the old epoch stops with an explanatory error as
//! soon as a peer reports the new one. A removed member stops in the same way, because no leader
//! contacts it any more.

use caprock_proto::caprock::raft as pb;

use crate::blocking::blocking;
use crate::node::Node;
use crate::{MemberId, OpenError};

/// Returns the reason why this member must stop, if a peer of its cluster reports one. A removal
/// is also stored, because the peers cannot report it again once they reject this member's
/// certificate.
pub(crate) async fn out_of_date(
    node: &Node,
    peers: &[(MemberId, pb::IdentifyResponse)],
) -> Option<OpenError> {
    let (cluster_id, found) = (node.identity.cluster_id(), node.identity.epoch());
    if found == 0 {
        return None;
    }
    let same = peers
        .iter()
        .map(|(_, peer)| peer)
        .filter(|peer| peer.cluster_id == cluster_id);
    let newest = same.max_by_key(|peer| (peer.epoch, peer.removed))?;
    if newest.epoch > found {
        return Some(OpenError::OldEpoch {
            path: node.options.data_dir.clone(),
            found,
            peers: newest.epoch,
        });
    }
    if newest.epoch < found || !newest.removed {
        return None;
    }
    let identity = node.identity.clone();
    if let Err(error) = blocking(move || identity.set_removed()).await {
        tracing::error!(%error, "cannot store that this member was removed");
    }
    Some(OpenError::Removed {
        member_id: node.id(),
    })
}
