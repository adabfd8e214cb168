//! Adds, promotes and removes members. A new member begins as a learner, which receives the log
//! without a vote, and becomes a voter when it has caught up. An id is never used twice.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use caprock_model::faults::{self, Fault};
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{BasicNode, ChangeMembers};

use crate::node::Node;
use crate::types::{Metrics, TypeConfig};
use crate::{MemberError, MemberId, peers};

impl Node {
    /// Adds a learner. Its process may be started before or after this call.
    pub(crate) async fn add_learner(
        &self,
        member_id: MemberId,
        address: String,
    ) -> Result<(), MemberError> {
        let _turn = self.begin_change().await?;
        let refuse = |reason: &str| {
            Err(MemberError::Refused {
                member_id,
                reason: reason.to_owned(),
            })
        };
        if member_id == 0 {
            return refuse("ids start at 1");
        }
        let membership = self.metrics().membership_config;
        match membership.get_node(&member_id) {
            Some(node) if node.addr == address => return Ok(()),
            Some(_) => return refuse("it is already a member, with another address"),
            None => {}
        }
        if membership.nodes().any(|(_, node)| node.addr == address) {
            return refuse("another member has this address; remove that member first");
        }
        let used = self.cluster.borrow().used.clone();
        if used.contains(&member_id) && !faults::is(Fault::OldIdsAgain) {
            let next = used.last().map_or(1, |highest| highest + 1);
            return refuse(&format!(
                "this id was used before, and ids are never reused; the next free id is {next}"
            ));
        }
        let nodes = BTreeMap::from([(member_id, BasicNode::new(address))]);
        self.change_members(ChangeMembers::AddNodes(nodes)).await
    }

    /// Promotes a learner that is at most `lag_entries_max` entries behind. A learner that has
    /// never responded is not promoted: it needs an entry that binds its ID to its disk, and that
    /// entry might not be committed without its vote.
    pub(crate) async fn promote(
        &self,
        member_id: MemberId,
        lag_entries_max: u64,
        force: bool,
    ) -> Result<(), MemberError> {
        let _turn = self.begin_change().await?;
        let status = self.current_status();
        let member = status.members.iter().find(|member| member.id == member_id);
        let refuse = |reason: String| Err(MemberError::Refused { member_id, reason });
        let purged = self.metrics().purged.map_or(0, |id| id.index());
        match member {
            None => return refuse("it is not a member; add it first".to_owned()),
            Some(member) if member.voter => return Ok(()),
            Some(_) if !self.cluster.borrow().disks.contains_key(&member_id) => {
                return refuse("it has not joined yet; start it if it is not running".to_owned());
            }
            Some(_) if force => {}
            Some(member) => match member.lag_entries {
                None => {
                    return refuse(
                        "it has not responded yet; start it if it is not running".to_owned(),
                    );
                }
                Some(lag) if lag > lag_entries_max => {
                    return refuse(format!(
                        "it is {lag} entries behind the leader; wait until it has caught up, see \
                         LAG in `caprock quorum status`"
                    ));
                }
                // A few entries can stand for a large state.
                Some(_) if member.matched_index.is_some_and(|index| index.0 < purged) => {
                    return refuse(
                        "it needs a snapshot from the leader; wait until it has caught up, see \
                         `caprock quorum status`"
                            .to_owned(),
                    );
                }
                Some(_) => {}
            },
        }
        if !force {
            let voters = self.voters();
            let with_it: BTreeSet<MemberId> = voters.into_iter().chain([member_id]).collect();
            self.check_quorum(member_id, &with_it, Some(member_id))
                .await?;
        }
        let voters = BTreeSet::from([member_id]);
        self.change_members(ChangeMembers::AddVoterIds(voters))
            .await
    }

    /// Removes a voter or a learner, but not the leader. Without `force`, a majority of the
    /// remaining voters must be responding.
    pub(crate) async fn remove(&self, member_id: MemberId, force: bool) -> Result<(), MemberError> {
        let _turn = self.begin_change().await?;
        let refuse = |reason: &str| {
            Err(MemberError::Refused {
                member_id,
                reason: reason.to_owned(),
            })
        };
        let membership = self.metrics().membership_config;
        if membership.get_node(&member_id).is_none() {
            return refuse("it is not a member");
        }
        let voters = self.voters();
        if voters.contains(&member_id) {
            if voters.len() == 1 {
                return refuse(
                    "it is the only voter, and a cluster needs one even with --force; to shut \
                     down the cluster, stop the process",
                );
            }
            if member_id == self.id() {
                return refuse(
                    "it is the leader; transfer leadership first, then ask the new leader",
                );
            }
            let mut left = voters;
            left.remove(&member_id);
            if !force {
                self.check_quorum(member_id, &left, None).await?;
            }
            let removed = BTreeSet::from([member_id]);
            self.change_members(ChangeMembers::RemoveVoters(removed))
                .await?;
        }
        let still_listed = self
            .metrics()
            .membership_config
            .get_node(&member_id)
            .is_some();
        if still_listed {
            let removed = BTreeSet::from([member_id]);
            self.change_members(ChangeMembers::RemoveNodes(removed))
                .await?;
        }
        Ok(())
    }

    fn voters(&self) -> BTreeSet<MemberId> {
        self.metrics().membership_config.voter_ids().collect()
    }

    /// Rejects a change unless `needed` and a majority of the resulting `voters` are responding.
    async fn check_quorum(
        &self,
        member_id: MemberId,
        voters: &BTreeSet<MemberId>,
        needed: Option<MemberId>,
    ) -> Result<(), MemberError> {
        let membership = self.metrics().membership_config;
        let nodes: BTreeMap<MemberId, String> = membership
            .nodes()
            .filter(|(id, _)| voters.contains(id) && **id != self.id())
            .map(|(id, node)| (*id, self.addresses.of(*id, &node.addr)))
            .collect();
        let silent = self.silent(nodes).await;
        let refuse = |reason: String| Err(MemberError::Refused { member_id, reason });
        if needed.is_some_and(|id| silent.contains(&id)) {
            return refuse(
                "it is not responding, so its vote would be missing; start it and try again, or \
                 use --force"
                    .to_owned(),
            );
        }
        let answering = voters.len() - silent.len();
        if answering > voters.len() / 2 || faults::is(Fault::QuorumNotCounted) {
            return Ok(());
        }
        let silent: Vec<String> = silent.iter().map(ToString::to_string).collect();
        refuse(format!(
            "of the {} resulting voters, only {answering} are responding (not responding: {}), \
             so the cluster would lose its quorum. Start those members, first remove the ones \
             that are permanently gone, or use --force",
            voters.len(),
            silent.join(", ")
        ))
    }

    /// Queries each of these members twice, and returns those that do not respond.
    async fn silent(&self, mut nodes: BTreeMap<MemberId, String>) -> BTreeSet<MemberId> {
        for _ in 0..2 {
            for (id, peer) in peers::ask(self, &nodes).await {
                if peer.admitted && peer.epoch == self.identity.epoch() {
                    nodes.remove(&id);
                }
            }
        }
        nodes.into_keys().collect()
    }

    /// Fails unless this member is a leader that has applied all earlier entries, because only such
    /// a leader knows the current membership. Another member might reject a change based on a stale
    /// list and mislead the operator.
    pub(crate) fn must_lead(&self) -> Result<(), MemberError> {
        if self.is_stopped() {
            return Err(MemberError::Stopped);
        }
        let status = self.current_status();
        if status.is_ready_to_lead && status.has_quorum_lease {
            return Ok(());
        }
        Err(MemberError::NotLeader {
            leader: self.other_leader(),
        })
    }

    pub(crate) async fn change_members(
        &self,
        change: ChangeMembers<MemberId, BasicNode>,
    ) -> Result<(), MemberError> {
        let limit = Duration::from_millis(self.options.propose_timeout_ms);
        let changed = Box::pin(self.raft.change_membership(change, true));
        let timed_out = || MemberError::Unknown {
            reason: format!("no answer within {} ms", limit.as_millis()),
        };
        let log_id = match tokio::time::timeout(limit, changed).await {
            Ok(Ok(response)) => response.log_id,
            Ok(Err(RaftError::Fatal(_))) => return Err(MemberError::Stopped),
            Ok(Err(RaftError::APIError(error))) => return Err(classify(self, error)),
            Err(_) => return Err(timed_out()),
        };
        // The next change is validated against the metrics, which are updated shortly after the
        // response.
        let is_known = |metrics: &Metrics| *metrics.membership_config.log_id() >= Some(log_id);
        let wait = self.raft.wait(Some(limit));
        let known = wait.metrics(is_known, "the membership change").await;
        known.map(drop).map_err(|_| timed_out())
    }
}

fn classify(node: &Node, error: ClientWriteError<TypeConfig>) -> MemberError {
    match error {
        ClientWriteError::ForwardToLeader(_) => MemberError::NotLeader {
            leader: node.other_leader(),
        },
        ClientWriteError::ChangeMembershipError(
            ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
        ) => MemberError::InProgress,
        ClientWriteError::ChangeMembershipError(error) => MemberError::Unknown {
            reason: error.to_string(),
        },
        ClientWriteError::LogEntryDiscarded(_) | ClientWriteError::PreconditionFailed(_) => {
            MemberError::Unknown {
                reason: error.to_string(),
            }
        }
    }
}
