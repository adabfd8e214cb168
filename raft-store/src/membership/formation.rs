//! Forms a new cluster, or joins this member to an existing one.
//!
//! A member with an empty disk first queries the members in `--quorum`. If none of them has a
//! cluster and a majority was started with the same `--quorum`, they form one. If a cluster exists,
//! its leader binds the member's ID to the disk. An ID that is bound to another disk is rejected,
//! because that member has lost entries and votes that it acknowledged.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use caprock_model::marks;
use caprock_proto::caprock::raft as pb;
use caprock_quorum::revision::Report;
use openraft::errors::{InitializeError, RaftError};
use pb::join_response::Verdict;

use crate::disk::blocking::blocking;
use crate::disk::identity::random_id;
use crate::engine::convert::ConvertError;
use crate::engine::types::{Command, MemberRecord};
use crate::faults::{self, Fault};
use crate::health::supervision;
use crate::membership::{epoch, removal};
use crate::network::{AdmitJoin, Throttle, header};
use crate::node::Node;
use crate::node::writes::Author;
use crate::options::describe_members;
use crate::peers::floor;
use crate::peers::polling::{self, Peers};
use crate::{Leader, MemberId, OpenError, ProposeError};

/// The interval between rounds of peer queries.
const ROUND: Duration = Duration::from_millis(100);

/// How long the first leader waits for running members to be admitted.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(10);

/// Queries the running members once, so that a member that they would reject fails at startup.
pub(crate) async fn check_with_peers(node: &Node) -> Result<(), OpenError> {
    let mine = node.identity.cluster_id();
    let peers = polling::query_all(node).await;
    epoch::check_at_start(node, &peers).await?;
    removal::check(node, &peers).await?;
    if let Some(cluster_id) = cluster_that_knows_another_disk(node, &peers) {
        return Err(OpenError::WipedMember {
            member_id: node.id(),
            cluster_id,
        });
    }
    if let Some(error) = supervision::loss_error(node).await {
        return Err(error);
    }
    let mut others = peers
        .iter()
        .map(|(_, peer)| &peer.cluster_id)
        .filter(|id| !id.is_empty());
    match others.next() {
        Some(first) if !mine.is_empty() && *first != mine && others.all(|id| *id != mine) => {
            let path = node.options.data_dir.clone();
            Err(OpenError::OtherCluster {
                path,
                found: mine,
                peers: first.clone(),
            })
        }
        _ => floor::check_at_start(node),
    }
}

/// Runs until this member is admitted and its id is bound to its disk, or until it is refused.
pub(crate) async fn run(node: Arc<Node>) {
    let result = async {
        become_admitted(&node).await?;
        become_bound(&node).await?;
        polling::compare_quorum(&node);
        anyhow::Ok(())
    };
    if let Err(error) = result.await {
        node.refuse(error).await;
    }
}

async fn become_admitted(node: &Node) -> anyhow::Result<()> {
    let initialized = node.raft.is_initialized().await?;
    if initialized || node.identity.is_admitted() {
        let is_alone = node.metrics().membership_config.voter_ids().eq([node.id()]);
        if !is_alone {
            marks::reach("restarted_member_outlasts_leases");
            outlast_leases(node).await;
        }
        admit(node).await?;
        if is_alone {
            elect(node).await;
        }
        return Ok(());
    }
    if node.options.first_quorum().len() == 1 {
        initialize(node).await?;
        elect(node).await;
        return Ok(());
    }
    let log = Throttle::default();
    loop {
        let peers = ask_peers(node).await;
        if let Some(cluster_id) = cluster_that_knows_another_disk(node, &peers) {
            return Err(OpenError::WipedMember {
                member_id: node.id(),
                cluster_id,
            }
            .into());
        }
        let formed = peers.iter().any(|(_, peer)| !peer.cluster_id.is_empty());
        if formed {
            if join_any(node, &peers, &log).await? {
                return admit(node).await;
            }
        } else if agree(node, &peers, &log) {
            initialize(node).await?;
            let lowest = peers.iter().all(|(id, _)| *id > node.id());
            if lowest {
                elect_when_admitted(node).await;
            }
            return Ok(());
        }
        tokio::time::sleep(ROUND).await;
    }
}

/// Waits until every lease from before this member's start has expired. It may have acknowledged a
/// heartbeat just before it stopped, and the leader still serves reads under that lease. Two
/// members that restart together must not elect another leader during that time. The previous
/// process may have had longer timers than this one.
async fn outlast_leases(node: &Node) {
    let guaranteed_ms = node.identity.value().guaranteed_ms;
    let lease = Duration::from_millis(node.options.lease_ms().max(guaranteed_ms));
    tokio::time::sleep_until(node.lifecycle.opened_at() + lease).await;
}

/// Lets this member vote and acknowledge entries, and records that on disk.
async fn admit(node: &Node) -> anyhow::Result<()> {
    let identity = node.identity.clone();
    let lease_ms = node.timeouts.guaranteed_ms();
    let noted = blocking(move || identity.set_admitted(lease_ms));
    noted.await?;
    node.lifecycle.set_admitted(true);
    node.raft.runtime_config().elect(true);
    Ok(())
}

/// Writes the first membership. All members of the first quorum write the same entry, so any
/// number of them may do it.
async fn initialize(node: &Node) -> anyhow::Result<()> {
    let quorum = node.options.first_quorum();
    let nodes: BTreeMap<MemberId, MemberRecord> = quorum
        .iter()
        .map(|(id, address)| (*id, MemberRecord::new(address)))
        .collect();
    tracing::info!(quorum = describe_members(&quorum), "forming a new cluster");
    match node.raft.initialize(nodes).await {
        Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => admit(node).await,
        Err(error) => Err(error).context("the cluster cannot be formed"),
    }
}

async fn elect(node: &Node) {
    if let Err(error) = node.raft.trigger().elect(false).await {
        tracing::warn!(%error, "cannot start the election");
    }
}

/// Starts the first election as soon as a majority is admitted. Only the member with the lowest id
/// does; the others wait for their election timeouts.
async fn elect_when_admitted(node: &Node) {
    for _ in 0..10 {
        let peers = ask_peers(node).await;
        let ready = 1 + peers.iter().filter(|(_, peer)| peer.admitted).count();
        if ready > node.options.first_quorum().len() / 2 {
            if node.metrics().current_leader.is_none() {
                elect(node).await;
            }
            return;
        }
        tokio::time::sleep(ROUND / 2).await;
    }
}

/// Makes the first leader wait, before it serves, until every running member is admitted. A member
/// that started after the majority needs a leader for admission, so the cluster would not survive
/// the loss of this leader.
pub(crate) async fn wait_for_late_members(node: &Node) {
    let is_late = |(_, peer): &(MemberId, pb::IdentifyResponse)| !peer.admitted && !peer.stopped;
    let admitted = async {
        while ask_peers(node).await.iter().any(is_late) {
            tokio::time::sleep(ROUND / 4).await;
        }
    };
    if tokio::time::timeout(ADMISSION_TIMEOUT, admitted)
        .await
        .is_err()
    {
        tracing::warn!(
            "starting the cluster without a running member that has not joined; check that \
             member's log"
        );
    }
}

/// Returns whether a quorum, including this member, wants to form the same cluster.
fn agree(node: &Node, peers: &Peers, log: &Throttle) -> bool {
    let mine = node.options.first_quorum();
    let mut agreeing = 1;
    for (id, peer) in peers {
        if peer.first_quorum == mine {
            agreeing += 1;
        } else if log.allows() {
            tracing::warn!(
                member = id,
                peer_quorum = describe_members(&peer.first_quorum),
                local_quorum = describe_members(&mine),
                "a peer was started with a different --quorum; start all members with the same \
                 value"
            );
        }
    }
    let enough = agreeing > mine.len() / 2;
    if !enough && log.allows() {
        tracing::info!(
            present = agreeing,
            of = mine.len(),
            "waiting for more members to form the cluster"
        );
    }
    enough
}

async fn ask_peers(node: &Node) -> Peers {
    polling::ask(node, &node.options.first_quorum()).await
}

/// Returns the cluster in which this member's ID is bound to another disk, if any.
fn cluster_that_knows_another_disk(node: &Node, peers: &Peers) -> Option<String> {
    if faults::is(Fault::WipedAdmitted) {
        return None;
    }
    let mine = node.identity.disk_id();
    let knows =
        |peer: &&pb::IdentifyResponse| !peer.bound_disk.is_empty() && peer.bound_disk != mine;
    let peer = peers.iter().map(|(_, peer)| peer).find(knows)?;
    // A disk of another cluster or epoch is not a lost one, and other checks report it.
    let is_new = node.identity.cluster_id().is_empty();
    (is_new || node.identity.shares_log(&peer.cluster_id, peer.epoch))
        .then(|| peer.cluster_id.clone())
}

/// Asks the leader to admit this member. If a peer's log already binds this ID to this disk, no
/// leader is needed: the leader that wrote the binding may have died before it responded, and its
/// successor may need this member's vote.
async fn join_any(node: &Node, peers: &Peers, log: &Throttle) -> anyhow::Result<bool> {
    let mine = node.identity.disk_id();
    let bound = |peer: &&pb::IdentifyResponse| peer.bound_disk == mine && !peer.removed;
    if let Some(peer) = peers.iter().map(|(_, peer)| peer).find(bound) {
        record_cluster(node, &peer.cluster_id, peer.epoch).await?;
        return Ok(true);
    }
    for (_, peer) in peers {
        if peer.leader_id == 0 || peer.leader_id == node.id() {
            continue;
        }
        let Some(answer) = ask_to_join(node, peer.leader_id, &peer.leader_address).await else {
            continue;
        };
        return act_on(node, &answer, log).await;
    }
    if log.allows() {
        tracing::info!("the cluster exists; waiting for it to elect a leader");
    }
    Ok(false)
}

async fn ask_to_join(node: &Node, leader: MemberId, address: &str) -> Option<pb::JoinResponse> {
    let mut client = node.links.control_client(address).ok()?;
    let request = pb::JoinRequest {
        header: Some(header(&node.identity, leader)),
        member_id: node.id(),
        disk_id: node.identity.disk_id(),
    };
    let limit = Duration::from_millis(node.options.propose_timeout_ms);
    let answer = tokio::time::timeout(limit, client.join(request))
        .await
        .ok()?;
    Some(answer.ok()?.into_inner())
}

/// Records which cluster this member belongs to.
async fn record_cluster(node: &Node, cluster_id: &str, epoch: u64) -> anyhow::Result<()> {
    let is_new = node.identity.cluster_id().is_empty();
    let (identity, id) = (node.identity.clone(), cluster_id.to_owned());
    let noted = blocking(move || identity.set_cluster(&id, epoch));
    noted.await?;
    // A member repeats its request until it has received the binding, which can take minutes.
    if is_new {
        tracing::info!(cluster_id, "joined the cluster");
    }
    Ok(())
}

async fn act_on(node: &Node, answer: &pb::JoinResponse, log: &Throttle) -> anyhow::Result<bool> {
    match answer.verdict() {
        Verdict::Admitted => {
            record_cluster(node, &answer.cluster_id, answer.epoch).await?;
            Ok(true)
        }
        Verdict::OtherDisk => {
            let cluster_id = answer.cluster_id.clone();
            Err(OpenError::WipedMember {
                member_id: node.id(),
                cluster_id,
            }
            .into())
        }
        Verdict::NotAMember => {
            if log.allows() {
                tracing::warn!(
                    member = node.id(),
                    address = node.options.address,
                    cluster_id = answer.cluster_id,
                    "this member is not in the cluster; see docs/operating/members.md"
                );
            }
            Ok(false)
        }
        Verdict::NotLeader | Verdict::Unspecified => Ok(false),
    }
}

/// Asks the leader to bind this member's ID to its disk, until the binding is in the log.
async fn become_bound(node: &Node) -> anyhow::Result<()> {
    let (me, disk_id) = (node.id(), node.identity.disk_id());
    let mut cluster = node.cluster.clone();
    let log = Throttle::default();
    loop {
        let known = cluster.borrow_and_update().clone();
        match known.disks.get(&me) {
            Some(bound) if *bound == disk_id => return Ok(()),
            Some(_) if faults::is(Fault::WipedAdmitted) => return Ok(()),
            Some(_) => {
                let cluster_id = known.cluster_id;
                return Err(OpenError::WipedMember {
                    member_id: me,
                    cluster_id,
                }
                .into());
            }
            None => {}
        }
        match node.known_leader() {
            Some(leader) if leader.member_id == me => bind_self(node).await,
            Some(Leader { member_id, address }) => {
                if let Some(answer) = ask_to_join(node, member_id, &address).await {
                    act_on(node, &answer, &log).await?;
                }
            }
            None => {}
        }
        tokio::select! {
            _ = cluster.changed() => {}
            () = tokio::time::sleep(ROUND) => {}
        }
    }
}

/// Binds this member's ID to its disk. The first leader also gives the cluster its ID.
async fn bind_self(node: &Node) {
    if node.cluster.borrow().cluster_id.is_empty() {
        let agreed = node.options.new_cluster_id.clone();
        let cluster_id = agreed.unwrap_or_else(random_id);
        let formed = node
            .write(Author::Store, Command::Formed { cluster_id })
            .await;
        if let Err(error) = formed {
            tracing::debug!(%error, "the cluster has no id yet");
            return;
        }
    }
    let bound = Command::Bound {
        member_id: node.id(),
        disk_id: node.identity.disk_id(),
    };
    if let Err(error) = node.write(Author::Store, bound).await {
        tracing::debug!(%error, "the leader's id is not bound to its disk yet");
    }
}

/// Binds a member's ID to a disk, on the leader. Returns the disk that the ID is bound to, which is
/// the first one that was logged.
async fn bind(node: &Node, member_id: MemberId, disk_id: String) -> Result<String, ProposeError> {
    // The member's log may be shorter than before. Until its ID is bound, its acknowledgements do
    // not count, except while the cluster is being formed.
    let last_index = node.metrics().last_log_index.unwrap_or(0);
    node.integrity.rollback.note_binding(member_id, last_index);
    if let Err(error) = node
        .raft
        .trigger()
        .allow_next_revert(&member_id, true)
        .await
    {
        tracing::debug!(%error, "Raft is shutting down");
    }
    let applied = node
        .write(Author::Store, Command::Bound { member_id, disk_id })
        .await?;
    let bound = applied
        .outcome
        .and_then(|outcome| outcome.downcast::<String>().ok());
    bound
        .map(|disk| *disk)
        .ok_or_else(|| ProposeError::Unknown {
            reason: ConvertError::Missing("bound disk").to_string(),
        })
}

#[tonic::async_trait]
impl AdmitJoin for Node {
    fn identify(&self, request: &pb::IdentifyRequest) -> pb::IdentifyResponse {
        let known = self.identity.cluster_id();
        let asking = request.header.as_ref();
        if !known.is_empty() && asking.is_some_and(|header| header.cluster_id == known) {
            self.standing.note_request(self.claim(), request);
        }
        // A recovered copy of a member's disk must not be taken for that member.
        if asking.is_some_and(|it| self.identity.shares_log(&it.cluster_id, it.epoch)) {
            self.links
                .addresses
                .claim(request.member_id, &request.address);
            self.integrity
                .rollback
                .note_report(request.member_id, request.rolled_back);
            self.followers
                .replicas
                .note_contradiction(request.member_id, request.contradicted_index);
        }
        if let Some(header) = asking {
            self.integrity
                .differing
                .merge(&header.cluster_id, header.epoch, &header.differing);
        }
        let asked = request.checksum_of.filter(|_| self.leads());
        let entry_checksum =
            asked.and_then(|question| self.integrity.landmark.answer(self.id(), question));
        let leader = self.known_leader().unwrap_or_default();
        let claim = self.claim().to_string();
        let revisions = self.revisions();
        // Masters from before a recovery have the same IDs, but another log.
        let may_share_log = !self.is_rival(&request.claim)
            && asking.is_none_or(|it| self.identity.may_share_log(&it.cluster_id, it.epoch));
        let cluster = self.cluster.borrow();
        let bound_disk = cluster
            .disks
            .get(&request.member_id)
            .cloned()
            .unwrap_or_default();
        if may_share_log && (bound_disk.is_empty() || bound_disk == request.disk_id) {
            let report = Report {
                allowed: request.revision,
                supported: request.supported_revision,
                committed: request.committed_revision,
                oldest: request.oldest_revision,
            };
            self.links.revisions.note(request.member_id, report);
        }
        pb::IdentifyResponse {
            member_id: self.id(),
            // Use the stored identity, because the log may not have been replayed yet.
            cluster_id: self.identity.cluster_id(),
            bound_disk,
            first_quorum: self.options.first_quorum(),
            leader_id: leader.member_id,
            leader_address: leader.address,
            admitted: self.lifecycle.is_admitted(),
            stopped: self.is_stopped(),
            epoch: self.identity.epoch(),
            removed: cluster.used.contains(&request.member_id)
                && !cluster.members.contains(&request.member_id)
                && !cluster.evicted.contains(&request.member_id),
            address: self.options.address.clone(),
            revision: revisions.allowed,
            supported_revision: revisions.supported,
            committed_revision: revisions.committed,
            oldest_revision: revisions.oldest,
            acknowledged: self.integrity.rollback.acknowledged(),
            voted: self.integrity.rollback.voted(),
            entry_checksum,
            claim,
            differing: self.integrity.differing.members(),
        }
    }

    async fn join(&self, request: pb::JoinRequest) -> pb::JoinResponse {
        let cluster = self.cluster.borrow().clone();
        let answer = |verdict: Verdict, bound_disk: String| pb::JoinResponse {
            verdict: verdict.into(),
            cluster_id: cluster.cluster_id.clone(),
            bound_disk,
            epoch: cluster.epoch,
        };
        let metrics = self.metrics();
        let leads = metrics.current_leader == Some(self.id()) && !cluster.cluster_id.is_empty();
        if !leads || self.is_stopped() || request.header.is_none_or(|header| header.to != self.id())
        {
            return answer(Verdict::NotLeader, String::new());
        }
        let bound = match cluster.disks.get(&request.member_id) {
            Some(bound) => bound.clone(),
            None if metrics
                .membership_config
                .get_node(&request.member_id)
                .is_none() =>
            {
                return answer(Verdict::NotAMember, String::new());
            }
            None => match bind(self, request.member_id, request.disk_id.clone()).await {
                Ok(bound) => bound,
                Err(error) => {
                    tracing::debug!(%error, member = request.member_id, "cannot bind the disk yet");
                    return answer(Verdict::NotLeader, String::new());
                }
            },
        };
        let admits_anyone = faults::is(Fault::WipedAdmitted);
        let verdict = if bound == request.disk_id || admits_anyone {
            Verdict::Admitted
        } else {
            Verdict::OtherDisk
        };
        if verdict == Verdict::OtherDisk {
            tracing::warn!(
                member = request.member_id,
                "rejected a member that returned with another disk; remove it and add the \
                 machine with a new id"
            );
        }
        answer(verdict, bound)
    }
}
