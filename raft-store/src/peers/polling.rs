//! Queries the identity of the other members, before a cluster is formed and periodically
//! afterwards, because a member may have moved or be in a newer epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use caprock_proto::caprock::raft as pb;
use caprock_quorum::revision::Report;
use futures::future::join_all;
use openraft::ChangeMembers;
use tokio::time::Instant;

use crate::disk::identity::Loss;
use crate::engine::types::{MemberRecord, StoredMembership};
use crate::membership::{epoch, removal};
use crate::network::{Channels, Lane, Throttle, header};
use crate::node::Node;
use crate::options::describe_members;
use crate::{Leadership, MemberError, MemberId};

/// How long a peer has to respond to a query.
const QUERY_TIMEOUT: Duration = Duration::from_millis(300);
/// The interval between rounds of queries.
const PAUSE: Duration = Duration::from_secs(2);
/// The interval while no leader is known, which may be because members have moved.
const PAUSE_LEADERLESS: Duration = Duration::from_millis(300);
/// The time without a leader after which this member logs the likely cause.
const LEADERLESS_MAX: Duration = Duration::from_secs(5);

pub(crate) type Peers = Vec<(MemberId, pb::IdentifyResponse)>;

pub(crate) fn revisions_of(answer: &pb::IdentifyResponse) -> Report {
    Report {
        allowed: answer.revision,
        supported: answer.supported_revision,
        committed: answer.committed_revision,
        oldest: answer.oldest_revision,
    }
}

/// Queries the identity of these members. Returns the responses that arrive in time.
pub(crate) async fn ask(node: &Node, members: &BTreeMap<MemberId, String>) -> Peers {
    let others = members.iter().filter(|(id, _)| **id != node.id());
    let questions = others.map(|(id, address)| async move {
        let answer = identify(node, *id, address).await?;
        if answer.member_id != *id {
            tracing::warn!(
                expected = id,
                found = answer.member_id,
                address,
                "a different member responded at this address; check --quorum"
            );
            return None;
        }
        Some((*id, answer))
    });
    join_all(questions).await.into_iter().flatten().collect()
}

/// Queries the identity of the process at the address where member `id` is expected.
async fn identify(node: &Node, id: MemberId, address: &str) -> Option<pb::IdentifyResponse> {
    identify_through(node, &node.links.channels, id, address).await
}

/// Does the same on other connections.
pub(crate) async fn identify_through(
    node: &Node,
    channels: &Channels,
    id: MemberId,
    address: &str,
) -> Option<pb::IdentifyResponse> {
    let mut client = channels.client(address, Lane::Control).ok()?;
    let loss = node.integrity.rollback.loss();
    let revisions = node.revisions();
    let question = client.identify(pb::IdentifyRequest {
        member_id: node.id(),
        disk_id: node.identity.disk_id(),
        header: Some(pb::Header {
            differing: node.integrity.differing.members(),
            ..header(&node.identity, id)
        }),
        address: node.options.address.clone(),
        revision: revisions.allowed,
        supported_revision: revisions.supported,
        committed_revision: revisions.committed,
        oldest_revision: revisions.oldest,
        rolled_back: matches!(loss, Some(Loss::Entry(_) | Loss::Vote(_))),
        claim: node.claim().to_string(),
        gives_way_to: node.standing.gives_way_to(),
        checksum_of: node.integrity.landmark.question(),
        contradicted_index: match loss {
            Some(Loss::Contradicted(index)) => index,
            _ => 0,
        },
    });
    let answer = tokio::time::timeout(QUERY_TIMEOUT, question)
        .await
        .ok()?
        .ok()?
        .into_inner();
    if answer.stopped {
        channels.forget(address, Lane::Control);
        return None;
    }
    Some(answer)
}

/// Queries the other members periodically for as long as this member runs. Stops this member if it
/// is out of date, and writes new addresses into the log.
pub(crate) async fn run(node: Arc<Node>) {
    let log = Throttle::default();
    let mut leader_seen = Instant::now();
    loop {
        // Do not ask openraft, which keeps reporting the last leader, even after a restart.
        let has_leader = *node.published.leadership() != Leadership::Unknown;
        let is_settled = has_leader && node.standing.has_kept_working();
        let pause = if is_settled { PAUSE } else { PAUSE_LEADERLESS };
        tokio::time::sleep(pause).await;
        let peers = query_all(&node).await;
        let checked = async {
            epoch::review(&node, &peers).await?;
            removal::check(&node, &peers).await
        };
        if let Err(error) = Box::pin(checked).await {
            return node.refuse(error.into()).await;
        }
        if has_leader {
            leader_seen = Instant::now();
        } else if leader_seen.elapsed() >= LEADERLESS_MAX && log.allows() {
            log_why_leaderless(&node, &peers).await;
        }
        if let Err(error) = log_addresses(&node).await {
            tracing::debug!(%error, "the new addresses are not in the log yet");
        }
    }
}

/// Queries each member at all its candidate addresses, and records where it responds. The
/// candidates are the address in the log, the one in `--quorum` and the advertised one.
pub(crate) async fn query_all(node: &Node) -> Peers {
    let membership = node.metrics().membership_config;
    let mut places: BTreeMap<MemberId, BTreeSet<String>> = BTreeMap::new();
    for (id, member) in membership.nodes() {
        let known = places.entry(*id).or_default();
        known.insert(member.addr.clone());
        known.extend(node.links.addresses.candidates(*id));
    }
    for (id, address) in node.options.first_quorum() {
        places.entry(id).or_default().insert(address);
    }
    places.remove(&node.id());
    let questions = places.iter().flat_map(|(id, addresses)| {
        addresses.iter().map(move |address| async move {
            let answer = identify(node, *id, address).await?;
            (answer.member_id == *id).then(|| (*id, address.clone(), answer))
        })
    });
    let answers: Vec<_> = join_all(questions).await.into_iter().flatten().collect();

    let mut answered: BTreeMap<MemberId, BTreeSet<String>> = BTreeMap::new();
    for (id, address, answer) in &answers {
        if node.is_rival(&answer.claim) {
            continue;
        }
        node.integrity.rollback.merge(
            &answer.cluster_id,
            answer.epoch,
            &answer.acknowledged,
            &answer.voted,
        );
        node.integrity
            .differing
            .merge(&answer.cluster_id, answer.epoch, &answer.differing);
        if node
            .identity
            .may_share_log(&answer.cluster_id, answer.epoch)
        {
            node.links.revisions.note(*id, revisions_of(answer));
        }
        if node.identity.shares_log(&answer.cluster_id, answer.epoch) {
            if let Some(checksum) = answer.entry_checksum
                && let Some(index) = node.integrity.landmark.compare(checksum)
            {
                node.integrity.rollback.note_loss(Loss::Contradicted(index));
            }
            node.links.addresses.claim(*id, &answer.address);
            answered.entry(*id).or_default().insert(address.clone());
        }
    }
    for (id, at) in &answered {
        let logged = membership.get_node(id).map(|member| &*member.addr);
        node.links.addresses.answered(*id, at, logged);
    }
    answers
        .into_iter()
        .map(|(id, _, answer)| (id, answer))
        .collect()
}

/// Logs why there may be no leader, and what to do: other members do not answer, or they cannot
/// reach this one.
async fn log_why_leaderless(node: &Node, peers: &Peers) {
    let membership = node.metrics().membership_config;
    let voters: BTreeSet<MemberId> = membership.voter_ids().collect();
    if voters.is_empty() {
        // This member has no cluster yet, and `formation` logs what it is waiting for.
        return;
    }
    let answers = |id: &MemberId| *id == node.id() || peers.iter().any(|(peer, _)| peer == id);
    let silent: BTreeMap<MemberId, String> = membership
        .nodes()
        .filter(|(id, _)| voters.contains(id) && !answers(id))
        .map(|(id, member)| (*id, node.links.addresses.of(*id, &member.addr)))
        .collect();
    if voters.len() - silent.len() <= voters.len() / 2 {
        tracing::warn!(
            silent = describe_members(&silent),
            "cannot elect a leader because no majority is responding; start the missing members \
             or, if they have moved, restart this member with their new addresses in --quorum"
        );
    } else if !reaches_self(node, &node.options.address).await {
        tracing::warn!(
            address = node.options.address,
            "this member is unreachable at its own address; correct --advertise or its entry in \
             --quorum"
        );
    }
}

/// Logs a warning if `--quorum` names a member that the cluster has never had, since the flag
/// cannot add it. Members that have come or gone since the flag was written need no edit.
pub(crate) fn compare_quorum(node: &Node) {
    let reported = &node.options.members;
    let membership = node.metrics().membership_config;
    let members = membership.nodes();
    let members: BTreeMap<MemberId, String> = members
        .map(|(id, member)| (*id, member.addr.clone()))
        .collect();
    let used = node.cluster.borrow().used.clone();
    let is_unknown = |id: &MemberId| !members.contains_key(id) && !used.contains(id);
    if reported.keys().any(is_unknown) {
        tracing::warn!(
            reported = describe_members(reported),
            members = describe_members(&members),
            "--quorum differs from the cluster's membership and does not change it; add a master \
             with `caprock token create --voter`"
        );
    }
}

/// Writes the new addresses of members that have moved into the log. Only the leader does this.
async fn log_addresses(node: &Node) -> Result<(), MemberError> {
    if !node.leads()
        || moved(node, &node.metrics().membership_config)
            .await
            .is_empty()
    {
        return Ok(());
    }
    let _turn = node.begin_change().await?;
    let membership = node.metrics().membership_config;
    let moved = moved(node, &membership).await;
    if moved.is_empty() {
        return Ok(());
    }
    tracing::info!(
        members = describe_members(&moved),
        "member addresses have changed"
    );
    let nodes = moved.into_iter().filter_map(|(id, addr)| {
        let intent = membership.get_node(&id)?.intent;
        Some((id, MemberRecord { addr, intent }))
    });
    let change = ChangeMembers::SetNodes(nodes.collect());
    node.change_members(change).await
}

/// Returns the members, including this one, whose address differs from the one in the log, each
/// with its new address.
async fn moved(node: &Node, membership: &StoredMembership) -> BTreeMap<MemberId, String> {
    let mut moved = BTreeMap::new();
    let is_alone = membership.nodes().count() == 1;
    for (id, member) in membership.nodes() {
        let now = match *id == node.id() {
            true => own_address(node, &member.addr, is_alone).await,
            false => node.links.addresses.of(*id, &member.addr),
        };
        if now != member.addr {
            moved.insert(*id, now);
        }
    }
    moved
}

/// Returns this member's address, which is the configured one unless only the address in the log
/// reaches this member. In a cluster with other members, the address in the log is kept as long as
/// it reaches this member, because only the other members can verify a new address. The next leader
/// records the new address.
async fn own_address(node: &Node, logged: &str, is_alone: bool) -> String {
    let reported = &node.options.address;
    if reported == logged {
        return reported.clone();
    }
    let may_stay = !is_alone || !reaches_self(node, reported).await;
    if may_stay && reaches_self(node, logged).await {
        return logged.to_owned();
    }
    reported.clone()
}

/// Returns whether the address reaches this member itself.
async fn reaches_self(node: &Node, address: &str) -> bool {
    let answer = identify(node, node.id(), address).await;
    answer.is_some_and(|answer| {
        answer.member_id == node.id() && answer.cluster_id == node.identity.cluster_id()
    })
}
