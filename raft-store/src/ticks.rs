//! Stops openraft's timer while it has nothing to decide. The timer fires five times per heartbeat
//! interval on every member, which would be most of the CPU time of an idle cluster.
//!
//! | Member | openraft's timer |
//! |---|---|
//! | the leader | is stopped, and this module requests the heartbeats |
//! | a follower or learner that is in contact with its leader | is stopped |
//! | any other | runs, and starts elections |

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;

use crate::node::Node;

/// The number of heartbeat intervals of silence after which a follower's timer runs again.
const HEARTBEATS_MISSED: u64 = 3;

/// Runs until the engine stops.
pub(crate) async fn run(node: Arc<Node>) {
    let options = &node.options;
    let heartbeat = Duration::from_millis(options.heartbeat_ms);
    // openraft starts no election before its shortest timeout, so none is delayed.
    let silence_max_ms = options.heartbeat_ms.saturating_mul(HEARTBEATS_MISSED);
    let silence_max = Duration::from_millis(silence_max_ms.min(options.election_timeout_ms.0));
    let mut server = node.raft.server_metrics();
    loop {
        let (state, has_leader) = {
            let metrics = server.borrow_and_update();
            (metrics.state, metrics.current_leader.is_some())
        };
        let left = silence_max.saturating_sub(node.contact.silence_of_current_leader());
        let (needs_timer, wait) = match state {
            ServerState::Leader => (false, heartbeat),
            ServerState::Follower | ServerState::Learner if has_leader && !left.is_zero() => {
                (false, left)
            }
            _ => (true, silence_max),
        };
        node.raft.runtime_config().tick(needs_timer);
        let sends_heartbeat = state == ServerState::Leader && !node.paused.load(Ordering::Relaxed);
        if sends_heartbeat && node.raft.trigger().heartbeat().await.is_err() {
            return;
        }
        if let Ok(Err(_)) = tokio::time::timeout(wait, server.changed()).await {
            return;
        }
    }
}
