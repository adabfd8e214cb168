//! Regularly compares the state of all members, so that a bug, bad memory or a manipulated disk
//! cannot make them diverge unnoticed.
//!
//! The leader commits a checkpoint entry, after which every member keeps a clone of its registry.
//! It then asks each usable member for the digest of that clone. The log stops a member that
//! differs from the majority, and `events::alarms` records the result.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use caprock_master_state::config::{MasterConfig, MemberId};
use caprock_master_state::machine::{Leading, RegistryStore};
use caprock_master_state::member::MemberInfo;
use caprock_master_state::published::Published;
use caprock_process::clock;
use caprock_proto::caprock::admin::{DigestRequest, DigestResponse};
use caprock_proto::caprock::registry::RecordUpdates;
use caprock_proto::caprock::registry::entry::Command;
use caprock_raft_store::{Finding, LeadershipId, LogIndex, ProposeError};
use caprock_registry::Registry;
use caprock_tls::Tls;
use futures::future::join_all;
use parking_lot::Mutex;
use tonic::Status;

use crate::leader_health;

/// How long a member waits until it has applied the checkpoint.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a member may take to respond, including the computation of its digest.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// A digest reads the whole state, so a larger state is compared less often. Its cost then stays
/// below a percent of one CPU at the default interval.
const BYTES_PER_INTERVAL: usize = 16 << 20;

/// For each member that could be compared, a description of its difference if it has one.
type Findings = BTreeMap<MemberId, Option<String>>;

/// The latest finding for each member, and the term in which the findings were made.
#[derive(Debug, Default)]
pub struct Verdicts(Mutex<(u64, Findings)>);

impl Verdicts {
    /// Returns the findings of this term. Another leader may have made newer ones since an earlier
    /// term.
    pub(crate) fn of_term(&self, term: u64) -> Findings {
        let known = self.0.lock();
        match known.0 == term {
            true => known.1.clone(),
            false => Findings::new(),
        }
    }

    fn add(&self, term: u64, findings: Findings) {
        let mut all = self.of_term(term);
        all.extend(findings);
        *self.0.lock() = (term, all);
    }
}

/// What the comparison of the members uses.
#[derive(Debug)]
pub struct Checker {
    pub config: Arc<MasterConfig>,
    pub member: MemberInfo,
    pub store: RegistryStore,
    pub published: Arc<Published>,
    pub tls: Tls,
    pub verdicts: Arc<Verdicts>,
}

/// Compares the members whenever this member is the leader, until it is dropped.
pub(crate) async fn run(checker: Arc<Checker>) {
    let interval = Duration::from_millis(checker.config.digest_check_interval_ms);
    while !interval.is_zero() {
        let units = checker.published.registry().state_bytes() / BYTES_PER_INTERVAL;
        let units = u32::try_from(units).unwrap_or(u32::MAX).max(1);
        tokio::time::sleep(interval.saturating_mul(units)).await;
        if let Some(leadership) = checker.store.current_leadership().serving()
            && checker.store.status().members.len() > 1
            && let Err(error) = compare(&checker, leadership).await
        {
            tracing::info!(%error, "skipping a comparison of the members' digests");
        }
    }
}

async fn compare(checker: &Checker, leadership: LeadershipId) -> Result<(), ProposeError> {
    // A member that is behind would not reach the checkpoint in time, and would delay the result.
    let usable = checker.store.storing_members();
    let nothing = Command::RecordUpdates(RecordUpdates::default());
    let mut entry = caprock_registry::entry(clock::now(), nothing);
    entry.checkpoint = true;
    let entry = caprock_master_state::audit::encode(&checker.store, entry);
    let index = checker.store.propose_in(leadership, entry).await?.index.0;
    let (own, members) = (checker.member.id, checker.store.status().members);
    let members = members.iter().filter(|member| usable.contains(&member.id));
    let asked = members.map(async |member| {
        let asking = async {
            if member.id == own {
                return digest(&checker.published, index).await.ok();
            }
            let request = DigestRequest {
                checkpoint_index: index,
            };
            let mut client = leader_health::connect(&checker.tls, &member.address).await?;
            Some(client.digest(request).await.ok()?.into_inner())
        };
        let answer = tokio::time::timeout(RESPONSE_TIMEOUT, asking)
            .await
            .ok()??;
        (answer.applied_index == index).then_some((member.id, answer.digest))
    });
    let digests: BTreeMap<_, _> = join_all(asked).await.into_iter().flatten().collect();
    let mut findings = Findings::new();
    for (member, finding) in checker.store.compare_states(LogIndex(index), &digests) {
        let finding = describe(member, index, finding);
        if let Some(finding) = &finding {
            tracing::error!(member, index, finding, "the digests of members differ");
        }
        findings.insert(member, finding);
    }
    checker.verdicts.add(leadership.term, findings);
    Ok(())
}

/// Describes a difference, if the finding is one.
pub(crate) fn describe(member: MemberId, index: u64, finding: Finding) -> Option<String> {
    let other = match finding {
        Finding::Agrees => return None,
        Finding::Differs => "the majority; replace this member",
        Finding::Disputed => "another member, and no majority agrees",
    };
    Some(format!(
        "the state of member {member} at index {index} differs from that of {other}"
    ))
}

/// Returns the digest of this member's registry at a checkpoint, or of its current one for index 0.
pub(crate) async fn digest(published: &Published, index: u64) -> Result<DigestResponse, Status> {
    let registry = match index {
        0 => published.registry_to_keep(),
        _ => take_checkpoint(published, index).await.ok_or_else(|| {
            Status::not_found(format!("this member has no checkpoint at index {index}"))
        })?,
    };
    let digested = tokio::task::spawn_blocking(move || DigestResponse {
        applied_index: registry.applied(),
        digest: registry.digest().0.to_vec().into(),
    });
    let failed = |error: tokio::task::JoinError| Status::internal(error.to_string());
    digested.await.map_err(failed)
}

/// Removes the checkpoint, which would otherwise keep outdated records in memory.
async fn take_checkpoint(published: &Published, index: u64) -> Option<Arc<Registry>> {
    let checkpoint = &published.checkpoint;
    let mut kept = checkpoint.subscribe();
    let reached = kept.wait_for(|it| it.as_ref().is_some_and(|it| it.applied() >= index));
    drop(
        tokio::time::timeout(APPLY_TIMEOUT, reached)
            .await
            .ok()?
            .ok()?,
    );
    let mut taken = None;
    checkpoint.send_modify(|kept| taken = kept.take_if(|it| it.applied() == index));
    taken
}
