//! The health of the masters, and the transfer of leadership.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caprock_client::{Admin, ClientError, Masters, Operator};
use serde_json::json;

const POLL: Duration = Duration::from_millis(200);

/// A quorum in which every voter is ready.
#[derive(Debug, Clone)]
pub struct Quorum {
    pub leader: u64,
    /// The address of each voter.
    pub voters: BTreeMap<u64, String>,
    pub applied_index: u64,
}

impl Quorum {
    /// Waits for full health. The error says what was missing.
    pub async fn healthy(masters: &Masters, timeout: Duration) -> Result<Self> {
        let (admin, started) = (Admin::new(masters.clone()), std::time::Instant::now());
        loop {
            match Box::pin(Self::survey(&admin)).await {
                Err(_) if started.elapsed() < timeout => tokio::time::sleep(POLL).await,
                result => return result,
            }
        }
    }

    async fn survey(admin: &Admin) -> Result<Self> {
        let (_, status) = admin.leader_status().await?;
        let leader = status.member.as_ref().filter(|_| status.serving);
        let leader = leader.context("an election is in progress")?.member_id;
        let mut voters = BTreeMap::new();
        for member in status.members.iter().filter(|it| it.voter) {
            let name = format!("member {} ({})", member.member_id, member.address);
            let own = admin.status(&member.address).await;
            let own = own.with_context(|| format!("{name} does not respond"))?;
            ensure!(
                own.not_ready().is_empty(),
                "{name} is not ready: {}",
                own.not_ready()
            );
            ensure!(own.term == status.term, "{name} does not follow the leader");
            ensure!(!member.state_differs, "the state of {name} differs");
            ensure!(!member.vote_changes, "{name} is being promoted");
            ensure!(
                member.missing_key.is_empty(),
                "{name} {}",
                member.missing_key
            );
            voters.insert(member.member_id, member.address.clone());
        }
        let tolerance = status.failure_tolerance() as usize;
        ensure!(
            tolerance >= voters.len().saturating_sub(1) / 2,
            "the leader reports a failure tolerance of {tolerance}"
        );
        Ok(Self {
            leader,
            voters,
            applied_index: status.applied_index,
        })
    }
}

/// Makes a member the leader, unless it already is.
pub async fn transfer(operator: &Operator, to: u64) -> Result<(), ClientError> {
    let body = json!({"to": to}).to_string();
    Box::pin(operator.post_path("/quorum/transfer-leader", body))
        .await
        .map(drop)
}

/// Checks the right to transfer leadership, by naming a member that cannot exist.
pub async fn check_right_to_transfer(operator: &Operator) -> Result<()> {
    match transfer(operator, 0).await {
        Err(ClientError::Status { status: 400, .. }) => Ok(()),
        result => result.context("a drill needs the ACL action 'manage_members', or --observe"),
    }
}
