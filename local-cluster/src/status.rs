//! The queries with which a caller waits for a cluster to start or to recover.

use caprock_client::{Admin, ClientError, Operator};
use caprock_proto::caprock::admin::QuorumStatusResponse;
use caprock_proto::mesos::v1::master::call;

/// Returns the index of the serving leader among the client's masters, if there is one.
pub async fn serving_leader(admin: &Admin) -> Option<usize> {
    let mut all = admin.status_of_each().await.into_iter();
    all.position(|(_, status)| status.is_ok_and(|status| status.serving))
}

/// Returns the number of active agents.
///
/// # Errors
/// Fails if no leader responds.
pub async fn active_agents(operator: &Operator) -> Result<usize, ClientError> {
    let response = operator.get(call::Type::GetAgents).await?;
    let agents = response.get_agents.unwrap_or_default().agents;
    Ok(agents.iter().filter(|agent| agent.active).count())
}

/// Returns whether a member has given up on its leader, or on its own leadership. A leader stops
/// serving earlier, as soon as its lease expires.
pub fn is_leaderless(status: &QuorumStatusResponse) -> bool {
    status.not_ready() == "not in contact with a leader"
}
