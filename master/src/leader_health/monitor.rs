//! Checks this member while it is the leader, and transfers leadership when the policy decides so.

use std::sync::Arc;
use std::time::Duration;

use caprock_proto::caprock::admin::QuorumStatusRequest;
use caprock_proto::caprock::admin::admin_client::AdminClient;
use caprock_raft_store::MemberStatus;
use caprock_tls::{Connector, Role};
use futures::future::join_all;
use tonic::transport::Endpoint;

use super::policy::{Candidate, Cause, Limits, Policy, Reading};
use crate::context::Master;
use crate::events;

/// The interval between checks.
const TICK: Duration = Duration::from_millis(250);
/// A member that does not respond within this time is not a candidate.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs until it is dropped.
pub async fn monitor(master: Arc<Master>, limits: Limits) {
    let mut policy = Policy::new(limits);
    loop {
        tokio::time::sleep(TICK).await;
        let reading = master.health.reading_of_stalls(&master.store);
        let now = master.health.now();
        let Some(cause) = policy.check(now, master.is_serving(), reading) else {
            continue;
        };
        let others = candidates(&master).await;
        let chosen = policy.choose(master.health.now(), cause, reading, &others);
        master.health.count(chosen.is_some());
        let p99_ms = cause.of(reading).as_millis();
        let limit_ms = policy.limit(cause).as_millis();
        let problem = match cause {
            Cause::Disk => "disk is slow",
            Cause::Loop => "event loop is late",
        };
        let Some(target) = chosen else {
            tracing::warn!(
                p99_ms,
                limit_ms,
                candidates = others.len(),
                "this leader's {problem}, but no other member is much faster; check all masters"
            );
            continue;
        };
        tracing::warn!(
            p99_ms,
            limit_ms,
            target_member = target,
            "this leader's {problem}; transferring leadership"
        );
        let reason = format!("its {problem}: {p99_ms} ms, over the limit of {limit_ms} ms");
        events::announce_transfer(&master, &reason).await;
        if let Err(error) = master.store.transfer_leadership(Some(target)).await {
            tracing::warn!(%error, "leadership transfer failed");
        }
    }
}

/// Asks the other voters for their readings.
async fn candidates(master: &Master) -> Vec<Candidate> {
    let own = master.identity.member_id;
    let members = master.store.status().members;
    let others = members.iter().filter(|m| m.voter && m.id != own);
    let connector = master.tls.link(Role::Master);
    let asked = join_all(others.map(|member| ask(member, connector.clone()))).await;
    asked.into_iter().flatten().collect()
}

async fn ask(member: &MemberStatus, connector: Connector) -> Option<Candidate> {
    let lag_entries = member.lag_entries?;
    let asking = async {
        let endpoint = Endpoint::from_shared(format!("http://{}", member.address)).ok()?;
        let mut client = AdminClient::new(endpoint.connect_with_connector(connector).await.ok()?);
        let answer = client.quorum_status(QuorumStatusRequest {}).await.ok()?;
        let answer = answer.into_inner();
        Some(Candidate {
            id: member.id,
            reading: Reading {
                fsync: Duration::from_millis(answer.fsync_p99_ms?),
                loop_delay: Duration::from_millis(answer.loop_delay_p99_ms?),
            },
            lag_entries,
        })
    };
    tokio::time::timeout(RESPONSE_TIMEOUT, asking)
        .await
        .ok()
        .flatten()
}
