//! Checks this member while it is the leader, and transfers leadership when the policy decides so.

use std::sync::Arc;
use std::time::Duration;

use caprock_master_state::machine::Leading;
use caprock_proto::caprock::admin::QuorumStatusRequest;
use caprock_proto::caprock::admin::admin_client::AdminClient;
use caprock_raft_store::{MemberStatus, Remedy};
use caprock_tls::{Role, Tls};
use futures::future::join_all;
use tonic::transport::{Channel, Endpoint};

use super::policy::{Candidate, Cause, Limits, Policy, Reading};
use super::reach::Reach;
use super::{LeaderHealth, transfer};

/// The interval between checks.
const TICK: Duration = Duration::from_millis(250);
/// A member that does not respond within this time is not a candidate.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs until it is dropped.
pub async fn monitor(context: Arc<LeaderHealth>, limits: Limits) {
    let mut policy = Policy::new(limits);
    let mut reach = Reach::new(limits.tenure);
    loop {
        tokio::time::sleep(TICK).await;
        check_keys(&context).await;
        check_reach(&context, &mut reach).await;
        let reading = context.health.reading_of_stalls(&context.store);
        let now = context.health.now();
        // A member that hangs can win an election, and then never begins to serve.
        let is_elected = context.store.current_leadership().own().is_some();
        let hang = context.health.hang();
        let hung = policy.check_hang(now, is_elected && context.store.has_quorum_lease(), hang);
        let slow = policy.check(now, context.store.is_serving(), reading);
        let Some(cause) = hung.or(slow) else {
            continue;
        };
        let mut others = candidates(&context).await;
        // A successor that most agents cannot reach would transfer leadership back.
        let sessions = context.published.open().agent_streams as u64;
        others.retain(|it| {
            it.agent_sessions
                .is_none_or(|theirs| theirs * 2 >= sessions)
        });
        let chosen = policy.choose(context.health.now(), cause, reading, &others);
        context.health.count(chosen.is_some());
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
        if let Err(error) = transfer(&context, Some(target), &reason).await {
            tracing::warn!(%error, "leadership transfer failed");
        }
    }
}

/// Transfers leadership if this leader cannot get a key that another voter has. An election does
/// not consider keys, because only the log decides who may win it.
async fn check_keys(context: &LeaderHealth) {
    let missing = context.store.key_that_leader_lacks();
    let Some(key) = missing.filter(|it| it.remedy != Remedy::Wait && context.store.leads()) else {
        return;
    };
    let reason = format!("it {key}");
    tracing::warn!(reason, "this leader lacks a key; transferring leadership");
    if let Err(error) = transfer(context, None, &reason).await {
        tracing::warn!(%error, "leadership transfer failed");
    }
}

/// Transfers leadership if the agents reach another member much better than this leader.
async fn check_reach(context: &LeaderHealth, reach: &mut Reach) {
    let sessions = context.published.open().agent_streams as u64;
    let agents = context.published.registry().agents().len() as u64;
    if !reach.check(
        context.health.now(),
        context.store.leads(),
        sessions,
        agents,
    ) {
        return;
    }
    let others = candidates(context).await;
    let sessions_of = |it: &Candidate| Some((it.id, it.agent_sessions?));
    let others: Vec<_> = others.iter().filter_map(sessions_of).collect();
    let Some((target, theirs)) = reach.choose(context.health.now(), sessions, &others) else {
        return;
    };
    context.health.count(true);
    tracing::warn!(
        sessions,
        target_sessions = theirs,
        target_member = target,
        "most agents cannot reach this leader; transferring leadership"
    );
    let reason = format!("{sessions} agents reach it, but {theirs} reach member {target}");
    if let Err(error) = transfer(context, Some(target), &reason).await {
        tracing::warn!(%error, "leadership transfer failed");
    }
}

/// Asks the other usable voters for their readings.
async fn candidates(context: &LeaderHealth) -> Vec<Candidate> {
    let mut usable = context.store.usable_members();
    usable.remove(&context.member.id);
    let members = context.store.status().members;
    let others = members.iter().filter(|m| m.voter && usable.contains(&m.id));
    let asked = join_all(others.map(|member| ask(context, member))).await;
    asked.into_iter().flatten().collect()
}

/// Connects to the administration service of another member.
pub async fn connect(tls: &Tls, address: &str) -> Option<AdminClient<Channel>> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).ok()?;
    let channel = tls.link(Role::Master).channel(endpoint);
    Some(AdminClient::new(channel.await.ok()?))
}

async fn ask(context: &LeaderHealth, member: &MemberStatus) -> Option<Candidate> {
    let asking = async {
        let mut client = connect(&context.tls, &member.address).await?;
        let answer = client.quorum_status(QuorumStatusRequest {}).await.ok()?;
        let answer = answer.into_inner();
        Some(Candidate {
            id: member.id,
            reading: Reading {
                fsync: Duration::from_millis(answer.fsync_p99_ms?),
                loop_delay: Duration::from_millis(answer.loop_delay_p99_ms?),
            },
            agent_sessions: answer.agent_sessions,
        })
    };
    tokio::time::timeout(RESPONSE_TIMEOUT, asking)
        .await
        .ok()
        .flatten()
}
