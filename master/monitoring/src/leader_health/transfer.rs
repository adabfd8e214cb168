//! Transfers leadership, and records why.

use caprock_master_state::config::MemberId;
use caprock_master_state::events;
use caprock_raft_store::TransferError;

use super::LeaderHealth;

/// Records the reason as an event, and then transfers leadership to `to` or to any usable voter.
pub async fn transfer(
    context: &LeaderHealth,
    to: Option<MemberId>,
    reason: &str,
) -> Result<MemberId, TransferError> {
    events::announce_transfer(&context.store, &context.member, reason).await;
    context.store.transfer_leadership(to).await
}
