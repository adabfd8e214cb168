//! Asks the other members who they are: before a cluster is formed, and now and then after that,
//! since one may have moved, or be in a newer epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use caprock_proto::caprock::raft as pb;
use futures::future::join_all;
use openraft::{BasicNode, ChangeMembers};
use tokio::time::Instant;

use crate::network::{Lane, Throttle, header};
use crate::node::Node;
use crate::options::describe_members;
use crate::types::StoredMembership;
use crate::{Leadership, MemberError, MemberId, epoch};

/// How long a peer has to answer a question.
const ANSWER: Duration = Duration::from_millis(300);
/// Between two rounds of questions ...
const PAUSE: Duration = Duration::from_secs(2);
/// ... and while nobody is known to lead, perhaps because members have moved.
const PAUSE_LEADERLESS: Duration = Duration::from_millis(300);
/// After so long without a leader, this member logs what may be the cause.
const LEADERLESS_MAX: Duration = Duration::from_secs(5);

pub(crate) type Peers = Vec<(MemberId, pb::IdentifyResponse)>;

/// Asks these members who they are. Returns the answers that arrive in time.
pub(crate) async fn ask(node: &Node, members: &BTreeMap<MemberId, String>) -> Peers {
    let others = members.iter().filter(|(id, _)| **id != node.id());
    let questions = others.map(|(id, address)| async move {
        let answer = identify(node, *id, address).await?;
        if answer.member_id != *id {
            tracing::warn!(
                expected = id,
                found = answer.member_id,
                address,
                "another member answers at this address; check the quorum"
            );
            return None;
        }
        Some((*id, answer))
    });
    join_all(questions).await.into_iter().flatten().collect()
}

/// Asks whoever answers at this address, where this member is expected, who it is.
async fn identify(node: &Node, id: MemberId, address: &str) -> Option<pb::IdentifyResponse> {
    let mut client = node.channels.client(address, Lane::Control).ok()?;
    let question = client.identify(pb::IdentifyRequest {
        member_id: node.id(),
        disk_id: node.identity.disk_id(),
        header: Some(header(&node.identity, id)),
        address: node.options.address.clone(),
        revision: node.options.revision,
        rolled_back: node.rollback.is_detected(),
    });
    let answer = tokio::time::timeout(ANSWER, question)
        .await
        .ok()?
        .ok()?
        .into_inner();
    if answer.stopped {
        node.channels.forget(address, Lane::Control);
        return None;
    }
    Some(answer)
}

/// Asks the other members regularly for as long as this one runs. Stops this one if it is out of
/// date, and writes new addresses into the log.
pub(crate) async fn run(node: Arc<Node>) {
    let log = Throttle::default();
    let mut leader_seen = Instant::now();
    loop {
        // Not from the engine, which goes on naming the last leader, also after a restart.
        let has_leader = *node.leadership.borrow() != Leadership::Unknown;
        let pause = if has_leader { PAUSE } else { PAUSE_LEADERLESS };
        tokio::time::sleep(pause).await;
        let peers = look(&node).await;
        if let Some(error) = epoch::out_of_date(&node, &peers) {
            return node.refuse(error.to_string()).await;
        }
        if has_leader {
            leader_seen = Instant::now();
        } else if leader_seen.elapsed() >= LEADERLESS_MAX && log.allows() {
            say_what_is_missing(&node, &peers).await;
        }
        if let Err(error) = log_addresses(&node).await {
            tracing::debug!(%error, "the new addresses are not in the log yet");
        }
    }
}

/// Asks each member at every address that it may have, and notes those at which it answers: the
/// address in the log, the one in `--quorum`, and the one that the member names itself.
pub(crate) async fn look(node: &Node) -> Peers {
    let membership = node.metrics().membership_config;
    let mut places: BTreeMap<MemberId, BTreeSet<String>> = BTreeMap::new();
    for (id, member) in membership.nodes() {
        let known = places.entry(*id).or_default();
        known.insert(member.addr.clone());
        known.extend(node.addresses.candidates(*id));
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

    let cluster_id = node.identity.cluster_id();
    let mut answered: BTreeMap<MemberId, BTreeSet<String>> = BTreeMap::new();
    for (id, address, answer) in &answers {
        node.rollback
            .merge(&answer.cluster_id, answer.epoch, &answer.acknowledged);
        if !cluster_id.is_empty() && answer.cluster_id == cluster_id {
            node.addresses.claim(*id, &answer.address);
            node.revisions.note(*id, answer.revision);
            answered.entry(*id).or_default().insert(address.clone());
        }
    }
    for (id, at) in &answered {
        let logged = membership.get_node(id).map(|member| &*member.addr);
        node.addresses.answered(*id, at, logged);
    }
    answers
        .into_iter()
        .map(|(id, _, answer)| (id, answer))
        .collect()
}

/// Logs why there may be no leader, and what to do: other members do not answer, or they cannot
/// reach this one.
async fn say_what_is_missing(node: &Node, peers: &Peers) {
    let membership = node.metrics().membership_config;
    let voters: BTreeSet<MemberId> = membership.voter_ids().collect();
    if voters.is_empty() {
        // It belongs to no cluster yet: `formation` says what it waits for.
        return;
    }
    let answers = |id: &MemberId| *id == node.id() || peers.iter().any(|(peer, _)| peer == id);
    let silent: BTreeMap<MemberId, String> = membership
        .nodes()
        .filter(|(id, _)| voters.contains(id) && !answers(id))
        .map(|(id, member)| (*id, node.addresses.of(*id, &member.addr)))
        .collect();
    if voters.len() - silent.len() <= voters.len() / 2 {
        tracing::warn!(
            silent = describe_members(&silent),
            "no majority of the members answers, so nobody can lead: start the silent ones; if \
             they have moved, start this member with their new addresses in --quorum"
        );
    } else if !leads_here(node, &node.options.address).await {
        tracing::warn!(
            address = node.options.address,
            "this member is not reached at its own address: correct --advertise, or its entry in \
             --quorum"
        );
    }
}

/// Logs a warning if `--quorum` names other members than the cluster has, since the flag cannot
/// change them.
pub(crate) fn compare_quorum(node: &Node) {
    let told = &node.options.members;
    let membership = node.metrics().membership_config;
    let members = membership.nodes();
    let members: BTreeMap<MemberId, String> = members
        .map(|(id, member)| (*id, member.addr.clone()))
        .collect();
    if !told.is_empty() && !told.keys().eq(members.keys()) {
        tracing::warn!(
            told = describe_members(told),
            members = describe_members(&members),
            "--quorum names others than the members of this cluster, which it does not change: \
             use `caprock quorum add` and `remove`, and correct the flag"
        );
    }
}

/// On the leader: writes the new addresses of members that have moved into the log.
async fn log_addresses(node: &Node) -> Result<(), MemberError> {
    if !node.leads()
        || moved(node, &node.metrics().membership_config)
            .await
            .is_empty()
    {
        return Ok(());
    }
    let _turn = node.begin_change().await?;
    let moved = moved(node, &node.metrics().membership_config).await;
    if moved.is_empty() {
        return Ok(());
    }
    tracing::info!(members = describe_members(&moved), "members have moved");
    let moved = moved.into_iter();
    let nodes = moved.map(|(id, address)| (id, BasicNode::new(address)));
    let change = ChangeMembers::SetNodes(nodes.collect());
    node.change_members(change).await
}

/// The members whose address is not the one in the log, with their new address; this one included.
async fn moved(node: &Node, membership: &StoredMembership) -> BTreeMap<MemberId, String> {
    let mut moved = BTreeMap::new();
    let is_alone = membership.nodes().count() == 1;
    for (id, member) in membership.nodes() {
        let now = match *id == node.id() {
            true => own_address(node, &member.addr, is_alone).await,
            false => node.addresses.of(*id, &member.addr),
        };
        if now != member.addr {
            moved.insert(*id, now);
        }
    }
    moved
}

/// The address of this member: the one in its options, unless only the address in the log leads to
/// it. In a cluster with other members, the address in the log stays as long as it leads here. The
/// others have reached this member there, and only they can tell whether they reach it at another
/// address. The next leader logs that one.
async fn own_address(node: &Node, logged: &str, is_alone: bool) -> String {
    let told = &node.options.address;
    if told == logged {
        return told.clone();
    }
    let may_stay = !is_alone || !leads_here(node, told).await;
    if may_stay && leads_here(node, logged).await {
        return logged.to_owned();
    }
    told.clone()
}

/// Whether this very member answers at the address.
async fn leads_here(node: &Node, address: &str) -> bool {
    let answer = identify(node, node.id(), address).await;
    answer.is_some_and(|answer| {
        answer.member_id == node.id() && answer.cluster_id == node.identity.cluster_id()
    })
}
