//! The health of the masters, and the transfer of leadership.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caprock_client::{Admin, ClientError, Masters, Operator};
use caprock_findings::drill::Master;
use caprock_proto::caprock::admin::MemberIntent;
use serde_json::{Value, json};

use crate::context::get;

const POLL: Duration = Duration::from_millis(200);
/// How long a question to one master may take.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The fewest voters that tolerate a failure.
pub const VOTERS_MIN: usize = 3;

/// A quorum in which every voter is ready.
#[derive(Debug, Clone)]
pub struct Quorum {
    pub leader: u64,
    /// The address of each voter.
    pub voters: BTreeMap<u64, String>,
    /// The address of each spare that has no vote.
    pub spares: BTreeMap<u64, String>,
    /// The voters with their versions.
    pub masters: Vec<Master>,
    pub cluster_id: String,
    pub applied_index: u64,
}

impl Quorum {
    /// Waits for full health. The error says what was missing.
    pub async fn healthy(masters: &Masters, timeout: Duration) -> Result<Self> {
        let admin = Admin::new(masters.clone());
        wait(timeout, async || Self::survey(&admin, None).await).await
    }

    /// Waits until the quorum tolerates the next fault. The repaired member must be back even if a
    /// spare has taken its vote.
    pub async fn recovered(
        masters: &Masters,
        timeout: Duration,
        repaired: Option<u64>,
    ) -> Result<Self> {
        let admin = Admin::new(masters.clone());
        wait(timeout, async || {
            let quorum = Self::survey(&admin, repaired).await?;
            let voters = quorum.voters.len();
            ensure!(voters >= VOTERS_MIN, "only {voters} masters vote");
            Ok(quorum)
        })
        .await
    }

    async fn survey(admin: &Admin, repaired: Option<u64>) -> Result<Self> {
        let (_, status) = admin.leader_status().await?;
        let leader = status.member.as_ref().filter(|_| status.serving);
        let leader = leader.context("an election is in progress")?.member_id;
        let (mut voters, mut spares, mut masters) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        for member in &status.members {
            if !member.voter && member.intent() == MemberIntent::Spare {
                spares.insert(member.member_id, member.address.clone());
            }
            if !member.voter && Some(member.member_id) != repaired {
                continue;
            }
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
            if member.voter {
                voters.insert(member.member_id, member.address.clone());
                masters.push(Master {
                    member: member.member_id,
                    address: member.address.clone(),
                    version: own.version,
                });
            }
        }
        let tolerance = status.failure_tolerance() as usize;
        ensure!(
            tolerance >= voters.len().saturating_sub(1) / 2,
            "the leader reports a failure tolerance of {tolerance}"
        );
        Ok(Self {
            leader,
            voters,
            spares,
            masters,
            cluster_id: status.cluster_id,
            applied_index: status.applied_index,
        })
    }
}

async fn wait(timeout: Duration, survey: impl AsyncFn() -> Result<Quorum>) -> Result<Quorum> {
    let started = std::time::Instant::now();
    loop {
        match Box::pin(survey()).await {
            Err(_) if started.elapsed() < timeout => tokio::time::sleep(POLL).await,
            result => return result,
        }
    }
}

/// Returns a client that asks only the master at this address.
pub fn client_of(address: &str, timeout: Duration) -> Result<Operator> {
    Ok(Operator::new(address.parse::<Masters>()?.pinned(), timeout))
}

/// Returns whether a master responds promptly, and is ready.
pub async fn is_ready(masters: &Masters, address: &str) -> bool {
    let admin = Admin::new(masters.clone());
    let status = tokio::time::timeout(RESPONSE_TIMEOUT, Box::pin(admin.status(address))).await;
    matches!(status, Ok(Ok(status)) if status.not_ready().is_empty())
}

async fn read_number(address: &str, path: &str, field: &str) -> Result<u64> {
    let client = client_of(address, RESPONSE_TIMEOUT)?;
    let response = tokio::time::timeout(RESPONSE_TIMEOUT, get::<Value>(&client, path)).await??;
    let number = response[field].as_f64();
    Ok(number.with_context(|| format!("{path} lacks {field}"))? as u64)
}

/// Returns the election timeout of a leader. The report does without it if the master is broken
/// already, or if the caller may not read its metrics.
pub async fn election_timeout_ms(address: &str) -> Option<u64> {
    let metric = "caprock/log/election_timeout_ms";
    read_number(address, "/metrics/snapshot", metric).await.ok()
}

/// Returns the number of schedulers' streams that a master serves or forwards.
pub async fn scheduler_streams(address: &str) -> Result<usize> {
    Ok(read_number(address, "/console/figures", "frameworks").await? as usize)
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
