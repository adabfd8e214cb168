//! Applies the rule of `caprock_quorum::epochs`, which decides between the masters of a recovery
//! and the previous ones.
//!
//! A leader calls [`admit_leader`] before it serves, and `peers` calls [`review`] periodically. An
//! ordinary failover asks nobody, because the new leader's quorum has kept working.

mod standing;

use std::collections::BTreeMap;
use std::time::Duration;

use caprock_proto::caprock::raft as pb;
use caprock_quorum::epochs::{Activity, Claim, LogEnd, Ruling, Testimony, rule};
use futures::future::{BoxFuture, join_all};

use crate::disk::blocking::blocking;
use crate::disk::identity::FIRST_EPOCH;
use crate::engine::convert::log_id_to_proto;
use crate::network::Lane;
use crate::node::Node;
use crate::peers::polling::{self, Peers};
use crate::{Leadership, MemberId, OpenError};
pub(crate) use standing::Standing;

/// The pause before a leader that has to wait asks again.
const WAIT: Duration = Duration::from_millis(300);

/// Asks the processes that the log cannot reach through its own protocol which epoch they follow.
pub trait Witnesses: std::fmt::Debug + Send + Sync {
    /// Returns whether an agent is attached to this member.
    fn is_followed(&self) -> bool;

    /// Asks a sample of the agents of this cluster, and the masters at these addresses. Those have
    /// not answered this member, possibly because a recovery has revoked its certificate.
    fn ask(&self, cluster_id: String, masters: Vec<String>) -> BoxFuture<'_, Testimony>;
}

impl Node {
    /// Returns what this member reports about its epoch.
    pub(crate) fn claim(&self) -> Claim {
        let (is_new, takes_over, is_unfollowed) = self
            .identity
            .with_epoch_record(|it| (it.is_new, it.takes_over, it.is_unfollowed));
        let activity = match self.standing.has_kept_working() {
            true if self.has_leader() => Activity::Led,
            true => Activity::Electing,
            false => Activity::Down,
        };
        Claim {
            epoch: self.identity.epoch(),
            activity,
            has_served: !is_new,
            is_unfollowed,
            takes_over,
            origin: self.identity.origin(),
        }
    }

    /// Returns whether a member with this claim was recovered separately. Its log is then another
    /// one, even if its epoch has the same number.
    pub(crate) fn is_rival(&self, claim: &str) -> bool {
        claim.parse().is_ok_and(|it| self.claim().is_rival_of(it))
    }

    pub(crate) fn has_leader(&self) -> bool {
        match *self.published.leadership() {
            Leadership::Unknown | Leadership::Stopped => false,
            Leadership::Following(_)
            | Leadership::Preparing
            | Leadership::Ready { .. }
            | Leadership::Leading { .. } => true,
        }
    }
}

/// Checks the members that answer at startup. Unless they have to decide, the agents are asked
/// later, so that they cannot delay the start.
pub(crate) async fn check_at_start(node: &Node, peers: &Peers) -> Result<(), OpenError> {
    let (heard, _) = ask_masters(node, peers, !node.claim().has_served).await;
    judge(node, heard).await.map(drop)
}

/// Judges the answers of a periodic round.
///
/// # Errors
/// Returns the reason why this member must stop.
pub(crate) async fn review(node: &Node, peers: &Peers) -> Result<(), OpenError> {
    let leads = node.leads();
    let (mut heard, silent) = ask_masters(node, peers, leads || !node.claim().has_served).await;
    let works = heard.has_kept_working(node.claim());
    let is_deserted = (node.options.witnesses.as_ref()).is_some_and(|it| !it.is_followed());
    if leads && !is_deserted && node.claim().is_unfollowed {
        store(node, |record| record.is_unfollowed = false).await?;
    }
    if (!works || (leads && is_deserted)) && node.standing.witnesses_are_due() {
        ask_witnesses(node, silent, &mut heard).await;
    }
    judge(node, heard).await?;
    // Only a leader may find that a quorum works again. The others take its word.
    if works && node.has_leader() && !node.standing.has_kept_working() {
        confirm(node).await?;
    }
    Ok(())
}

/// Returns whether this member, which was elected, may serve. It stops the member if it must give
/// way.
pub(crate) async fn admit_leader(node: &Node, is_forming: bool) -> bool {
    let mut heard = node.standing.unasked();
    let mut awaits_rivals = false;
    if !is_forming && !node.standing.has_kept_working() {
        let silent;
        (heard, silent) = ask_masters(node, &polling::query_all(node).await, true).await;
        awaits_rivals = !silent.is_empty() && node.standing.awaits_rivals(node.claim());
        if !awaits_rivals && !heard.has_kept_working(node.claim()) {
            ask_witnesses(node, silent, &mut heard).await;
        }
    }
    let admitted = match judge(node, heard).await {
        Ok(ruling) if awaits_rivals || matches!(ruling, Ruling::Wait(_)) => {
            tokio::time::sleep(WAIT).await;
            return false;
        }
        Ok(_) => confirm(node).await,
        Err(error) => Err(error),
    };
    let Err(error) = admitted else {
        return true;
    };
    node.refuse(error.into()).await;
    false
}

/// Records that this member's quorum works. A new epoch stores that before it accepts a change.
async fn confirm(node: &Node) -> Result<(), OpenError> {
    if !node.claim().has_served {
        store(node, |record| record.is_new = false).await?;
    }
    node.standing.confirm();
    Ok(())
}

async fn store(
    node: &Node,
    change: impl FnOnce(&mut pb::EpochRecord) + Send + 'static,
) -> Result<(), OpenError> {
    let identity = node.identity.clone();
    let stored = blocking(move || identity.change_epoch_record(change)).await;
    stored.map_err(|error| OpenError::Unusable {
        path: node.options.data_dir.clone(),
        reason: format!("{error:#}"),
    })
}

/// Applies the rule. If this member must give way, it stores that, because its witnesses may be
/// unreachable at its next start.
async fn judge(node: &Node, mut heard: Testimony) -> Result<Ruling, OpenError> {
    let own = node.claim();
    if own.epoch == 0 {
        return Ok(Ruling::Continue);
    }
    if heard.lacks_agents_to_decide(own) {
        ask_witnesses(node, Vec::new(), &mut heard).await;
    }
    let ruling = rule(own, &heard);
    node.standing.note_ruling(own.epoch, ruling);
    let Ruling::GiveWay(other) = ruling else {
        return Ok(ruling);
    };
    let led = node.leads() && node.is_followed();
    node.resign();
    if led {
        // The request carries the report, so that no follower takes over.
        node.standing.set_gives_way_to(other);
        polling::query_all(node).await;
    }
    let newer_log = newer_log(node, own, &heard, other);
    let stored = store(node, move |record| {
        record.gave_way_to = other;
        record.newer_log = newer_log;
    });
    if let Err(error) = stored.await {
        tracing::error!(%error, "cannot store that this member has given way");
    }
    let path = node.options.data_dir.clone();
    Err(match (newer_log, heard.better_rival(own)) {
        (Some(log), _) => OpenError::newer_survivor(path, log),
        (None, Some(_)) => OpenError::RecoveredTwice { path },
        (None, None) => OpenError::gave_way(path, own.epoch, other),
    })
}

/// Describes both logs, if the epoch `other` was recovered from an older one than this member's.
fn newer_log(node: &Node, own: Claim, heard: &Testimony, other: u64) -> Option<pb::NewerLog> {
    let own_end = if own.has_served {
        let pb::LogId { term, index } = log_id_to_proto(&node.storage.log.bounds().last?);
        let epoch = own.epoch;
        LogEnd { epoch, term, index }
    } else {
        own.origin?.log?
    };
    let (recovered_member, recovered_end) = heard.older_origin(other, own_end)?;
    let id = |LogEnd { term, index, .. }: LogEnd| Some(pb::LogId { term, index });
    Some(pb::NewerLog {
        own_end: id(own_end),
        recovered_member,
        recovered_end: id(recovered_end),
    })
}

/// Collects the claims of the members, and optionally of the members before a recovery. Also
/// returns the addresses at which no master of this cluster answered.
async fn ask_masters(node: &Node, peers: &Peers, with_previous: bool) -> (Testimony, Vec<String>) {
    let (cluster_id, epoch) = (node.identity.cluster_id(), node.identity.epoch());
    let claim = |peer: &pb::IdentifyResponse| {
        // An older release may name a leader that is long gone, but not itself.
        let older = || {
            Claim::plain(
                peer.epoch.max(FIRST_EPOCH),
                peer.leader_id == peer.member_id,
            )
        };
        (peer.cluster_id == cluster_id).then(|| peer.claim.parse().unwrap_or_else(|_| older()))
    };
    let mut heard = node.standing.unasked();
    let claims = peers.iter().filter_map(|(_, peer)| claim(peer));
    heard.masters.extend(claims);

    let membership = node.metrics().membership_config;
    let members = membership.nodes().map(|(id, it)| (*id, it.addr.clone()));
    let members: BTreeMap<MemberId, String> = members.collect();
    let is_silent = |id: &MemberId| *id != node.id() && peers.iter().all(|(peer, _)| peer != id);
    let silent = members.iter().filter(|(id, _)| is_silent(id));
    let mut silent: Vec<String> = silent.map(|(_, address)| address.clone()).collect();
    if !with_previous {
        return (heard, silent);
    }

    let mut previous = (node.identity).with_epoch_record(|it| it.previous_members.clone());
    previous.retain(|_, at| *at != node.options.address && members.values().all(|it| it != at));
    if previous.is_empty() {
        return (heard, silent);
    }
    let channels = &node.standing.channels_to_previous(&node.options);
    let questions = previous.into_iter().map(|(id, address)| async move {
        let answer = polling::identify_through(node, channels, id, &address).await;
        channels.forget(&address, Lane::Control);
        (address, answer)
    });
    let is_new = !node.claim().has_served;
    for (address, answer) in join_all(questions).await {
        match answer.as_ref().and_then(claim) {
            // Its certificate may be revoked, so it must not be able to announce a newer epoch.
            Some(claim) if claim.epoch < epoch => heard.masters.push(claim),
            // An epoch that has not served has revoked nobody, and loses nothing by stopping.
            Some(claim) if is_new && claim.is_rival_of(node.claim()) => heard.masters.push(claim),
            Some(_) | None => silent.push(address),
        }
    }
    (heard, silent)
}

async fn ask_witnesses(node: &Node, masters: Vec<String>, heard: &mut Testimony) {
    let cluster_id = node.identity.cluster_id();
    let witnesses = node.options.witnesses.as_ref();
    if let Some(witnesses) = witnesses.filter(|_| !cluster_id.is_empty()) {
        let more = witnesses.ask(cluster_id, masters).await;
        heard.masters.extend(more.masters);
        heard.agents = more.agents;
    }
}
