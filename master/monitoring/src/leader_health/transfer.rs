//! Transfers leadership, and records why.

use std::time::Duration;

use caprock_master_state::config::MemberId;
use caprock_master_state::events;
use caprock_raft_store::TransferError;

use super::LeaderHealth;

/// A shorter delay of the event loop is not recorded as a hang.
const HANG_RECORDED: Duration = Duration::from_secs(2);

/// Records the reason as an event, and then transfers leadership to `to` or to any usable voter.
pub async fn transfer(
    context: &LeaderHealth,
    to: Option<MemberId>,
    reason: &str,
) -> Result<MemberId, TransferError> {
    // The next leader counts a hang as time without a leader.
    let hang = Some(context.health.hang()).filter(|it| *it >= HANG_RECORDED);
    events::announce_transfer(&context.store, &context.member, reason, hang).await;
    context.store.transfer_leadership(to).await
}
