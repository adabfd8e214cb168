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
        let silence = has_leader.then(|| node.contact.silence_of_current_leader());
        let rest = rest_of(state, silence, heartbeat, silence_max);
        node.raft.runtime_config().tick(rest.is_none());
        let sends_heartbeat = state == ServerState::Leader && !node.paused.load(Ordering::Relaxed);
        if sends_heartbeat && node.raft.trigger().heartbeat().await.is_err() {
            return;
        }
        let wait = rest.unwrap_or(silence_max);
        if let Ok(Err(_)) = tokio::time::timeout(wait, server.changed()).await {
            return;
        }
    }
}

/// Returns for how long the timer can stay stopped, or `None` if it must run. `silence` is the time
/// since the last message of the member's leader, if it has one.
fn rest_of(
    state: ServerState,
    silence: Option<Duration>,
    heartbeat: Duration,
    silence_max: Duration,
) -> Option<Duration> {
    match state {
        ServerState::Leader => Some(heartbeat),
        ServerState::Follower | ServerState::Learner => {
            Some(silence_max.saturating_sub(silence?)).filter(|left| !left.is_zero())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timer_runs_only_on_members_without_a_responsive_leader() {
        let ms = Duration::from_millis;
        let rest = |state, silence: Option<u64>| rest_of(state, silence.map(ms), ms(10), ms(30));
        assert_eq!(rest(ServerState::Leader, Some(1_000)), Some(ms(10)));
        for state in [ServerState::Follower, ServerState::Learner] {
            assert_eq!(rest(state, Some(4)), Some(ms(26)));
            assert_eq!(rest(state, Some(30)), None);
            assert_eq!(rest(state, Some(1_000)), None);
            assert_eq!(rest(state, None), None);
        }
        assert_eq!(rest(ServerState::Candidate, Some(4)), None);
    }
}
