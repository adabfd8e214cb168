//! Stops a member that was removed. It learns that from its peers, because no leader contacts it
//! any more.

use crate::OpenError;
use crate::disk::blocking::blocking;
use crate::node::Node;
use crate::peers::polling::Peers;

/// Fails if a peer of the same epoch reports the removal. The removal is also stored, because the
/// peers cannot report it again once they reject this member's certificate.
pub(crate) async fn check(node: &Node, peers: &Peers) -> Result<(), OpenError> {
    let mut reports = peers
        .iter()
        .filter(|(_, peer)| peer.removed && !node.is_rival(&peer.claim));
    if !reports.any(|(_, peer)| node.identity.shares_log(&peer.cluster_id, peer.epoch)) {
        return Ok(());
    }
    let identity = node.identity.clone();
    if let Err(error) = blocking(move || identity.set_removed()).await {
        tracing::error!(%error, "cannot store that this member was removed");
    }
    Err(OpenError::Removed {
        member_id: node.id(),
    })
}
