//! Pauses the heartbeats of a leader that cannot commit, because they would prevent the others from
//! electing one that can. That happens if only the responses to this leader are lost, or only its
//! large messages, as on a link with a wrong MTU.
//!
//! openraft can do the former itself, but it pauses as soon as the lease expires, so a short
//! delay on a busy machine would cost the leadership.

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
        let cause = if without_quorum >= LEASES_BEFORE {
            "a majority does not respond"
        } else if node.survey().is_some_and(|it| it.leader_must_step_down()) {
            "heartbeats reach the other members, but entries do not; check this machine's MTU"
        } else {
            continue;
        };
        tracing::warn!(
            member = node.id(),
            cause,
            "this leader cannot commit; pausing heartbeats so that another leader can be elected"
        );
        // Replication pauses too, because each resent entry counts as a heartbeat.
        node.followers.paused.store(true, Ordering::Relaxed);
        let stated = Duration::from_millis(node.timeouts.stated_ms());
        tokio::time::sleep(lease * LEASES_PAUSED + stated).await;
        node.followers.paused.store(false, Ordering::Relaxed);
        without_quorum = 0;
    }
}
