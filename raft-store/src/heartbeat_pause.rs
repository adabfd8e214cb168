//! Pauses the heartbeats of a leader that gets no responses from a quorum. If only the responses
//! are lost, its heartbeats would prevent the others from electing a leader that they can reach.
//!
//! openraft can do this itself, but it pauses as soon as the lease expires, so a short delay on a
//! busy machine would cost the leadership.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::node::Node;

/// The number of lease periods without a quorum before the pause starts.
const LEASES_BEFORE: u32 = 4;
/// The length of the pause, in lease periods. Followers wait for one lease and an election timeout.
const LEASES_PAUSED: u32 = 3;

pub(crate) async fn run(node: Arc<Node>) {
    let lease = Duration::from_millis(node.options.lease_ms());
    let mut without_quorum = 0;
    loop {
        tokio::time::sleep(lease).await;
        let is_unanswered = node.leads() && !node.is_followed();
        without_quorum = if is_unanswered { without_quorum + 1 } else { 0 };
        if without_quorum < LEASES_BEFORE {
            continue;
        }
        tracing::warn!(
            member = node.id(),
            "no response from a quorum; pausing heartbeats so that another leader can be elected"
        );
        // Replication pauses too, because each resent entry counts as a heartbeat.
        node.paused.store(true, Ordering::Relaxed);
        let stated = Duration::from_millis(node.timeouts.stated_ms());
        tokio::time::sleep(lease * LEASES_PAUSED + stated).await;
        node.paused.store(false, Ordering::Relaxed);
        without_quorum = 0;
    }
}
