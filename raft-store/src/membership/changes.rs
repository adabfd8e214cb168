//! Adds, promotes and removes members. A new member begins as a learner, which receives the log
//! without a vote, and becomes a voter when it has caught up. An id is never used twice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use caprock_model::DurationMs;
use caprock_model::marks;
use caprock_quorum::seats::{Intent, Part};
use caprock_quorum::{Obstacle, Survey, Unusable};
use futures::future::BoxFuture;
use openraft::ChangeMembers;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};

use crate::engine::types::{MemberRecord, Metrics, TypeConfig};
use crate::faults::{self, Fault};
use crate::node::Node;
use crate::peers::upgrade;
use crate::{MemberError, MemberId, ReplicationState, compaction};

/// Returns why a member must not be removed yet, as a phrase that starts with "it".
pub type RemovalGuard = Arc<dyn Fn(&Survey, MemberId) -> Option<String> + Send + Sync>;
/// Brings the [`RemovalGuard`] up to date before the leader evicts or removes a member by itself.
pub type RemovalPreparation = Arc<dyn Fn(MemberId) -> BoxFuture<'static, ()> + Send + Sync>;

impl Node {
    /// Adds a learner. Its process may be started before or after this call.
    pub(crate) async fn add_learner(
        &self,
        member_id: MemberId,
        address: String,
    ) -> Result<(), MemberError> {
        let _turn = self.begin_change().await?;
        if self.is_added(member_id, &address)? {
            return Ok(());
        }
        self.add(member_id, address, Intent::default(), None).await
    }

    /// Returns whether an addition is a repeated one. Fails if the ID is another member's.
    pub(super) fn is_added(&self, member_id: MemberId, address: &str) -> Result<bool, MemberError> {
        match self.metrics().membership_config.get_node(&member_id) {
            Some(node) if node.addr == address => {
                marks::reach("addition_of_a_member_is_repeated");
                Ok(true)
            }
            Some(_) => Err(MemberError::Refused {
                member_id,
                reason: "it is already a member, with another address".to_owned(),
            }),
            None => Ok(false),
        }
    }

    /// Adds a member without a vote, and removes the one that it supersedes in the same entry. The
    /// caller has begun the change.
    pub(super) async fn add(
        &self,
        member_id: MemberId,
        address: String,
        intent: Intent,
        superseded: Option<MemberId>,
    ) -> Result<(), MemberError> {
        let refuse = |reason: &str| {
            Err(MemberError::Refused {
                member_id,
                reason: reason.to_owned(),
            })
        };
        if member_id == 0 {
            return refuse("ids start at 1");
        }
        // A replacement may be on the old member's machine. It rejects messages for the old ID.
        let membership = self.metrics().membership_config;
        let mut others = membership
            .nodes()
            .filter(|(id, _)| ![intent.replaces, superseded].contains(&Some(**id)));
        if others.any(|(_, node)| node.addr == address) {
            return refuse("another member has this address; remove that member first");
        }
        let is_used = self.cluster.borrow().used.contains(&member_id);
        if is_used && !faults::is(Fault::OldIdsAgain) {
            let next = self.next_member_id();
            return refuse(&format!(
                "this id was used before, and ids are never reused; the next free id is {next}"
            ));
        }
        Box::pin(upgrade::check_newcomer(self, member_id, &address)).await?;
        compaction::renew_for_new_member(self).await;
        let record = MemberRecord {
            addr: address,
            intent,
        };
        let nodes = BTreeMap::from([(member_id, record)]);
        let change = ChangeMembers::Batch(vec![
            ChangeMembers::RemoveNodes(superseded.into_iter().collect()),
            ChangeMembers::AddNodes(nodes),
        ]);
        self.change_members(change).await
    }

    pub(crate) fn next_member_id(&self) -> MemberId {
        let highest = self.cluster.borrow().used.last().copied();
        highest.unwrap_or(0).saturating_add(1)
    }

    /// Promotes a usable learner. Not even `force` promotes one that has never responded: it needs
    /// an entry that binds its ID to its disk, and that entry might not be committed without its
    /// vote. A spare becomes an intended voter.
    pub(crate) async fn promote(
        &self,
        member_id: MemberId,
        force: bool,
    ) -> Result<(), MemberError> {
        let _turn = self.begin_change().await?;
        let refuse = |reason: String| Err(MemberError::Refused { member_id, reason });
        let mut voters = self.voters();
        let membership = self.metrics().membership_config;
        let Some(member) = membership.get_node(&member_id) else {
            return refuse("it is not a member; add it first".to_owned());
        };
        if member.intent.part == Part::Evicted {
            return refuse("it has failed, and the leader is removing it".to_owned());
        }
        let seated = |id, intent: Intent| match intent.part {
            Part::Joining | Part::Spare if id == member_id => Intent {
                part: Part::Voter,
                ..intent
            },
            _ => intent,
        };
        if !voters.insert(member_id) {
            return match member.intent.part {
                Part::Spare => self.change_voters(voters, seated).await,
                _ => Ok(()),
            };
        }
        if !self.cluster.borrow().disks.contains_key(&member_id) {
            return refuse("it has not joined yet; start it if it is not running".to_owned());
        }
        upgrade::check_member(self, member_id, self.links.revisions.of(member_id))?;
        if !force {
            // A caller that waits for the member repeats this, and a probe would write each time.
            self.check_learner(member_id, self.survey().as_ref(), Survey::check_log)?;
            let is_enough = |it: &Survey| it.check(member_id).is_ok() && it.can_change_to(&voters);
            let survey = self.probe(self.probe_timeout(), is_enough).await;
            self.check_learner(member_id, survey.as_ref(), Survey::check)?;
            let survey = survey.ok_or_else(|| self.not_leader())?;
            if !survey.can_change_to(&voters) {
                self.refuse_without_quorum(member_id, &survey, &voters)?;
            }
        }
        self.change_voters(voters, seated).await
    }

    /// Removes a voter or a learner, but not the leader. Without `force`, that must lose neither
    /// the quorum nor a key.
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
        let mut voters = self.voters();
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
        }
        if !force {
            self.check_removal(member_id).await?;
        }
        if voters.remove(&member_id) {
            // It loses its seat too, or the next leader might give the vote back.
            let unseated = |id, intent: Intent| {
                let part = if id == member_id {
                    Part::Manual
                } else {
                    intent.part
                };
                Intent { part, ..intent }
            };
            self.change_voters(voters, unseated).await?;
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

    /// Changes the voters and the members' intents in the same entry.
    pub(super) async fn change_voters(
        &self,
        voters: BTreeSet<MemberId>,
        new_intent: impl Fn(MemberId, Intent) -> Intent,
    ) -> Result<(), MemberError> {
        let change = ChangeMembers::Batch(vec![
            self.change_of_intents(new_intent),
            ChangeMembers::ReplaceAllVoters(voters),
        ]);
        self.change_members(change).await
    }

    pub(super) fn change_of_intents(
        &self,
        new_intent: impl Fn(MemberId, Intent) -> Intent,
    ) -> ChangeMembers<MemberId, MemberRecord> {
        let membership = self.metrics().membership_config;
        let records = membership.nodes().map(|(id, record)| {
            let mut record = record.clone();
            record.intent = new_intent(*id, record.intent);
            (*id, record)
        });
        ChangeMembers::SetNodes(records.collect())
    }

    pub(super) fn voters(&self) -> BTreeSet<MemberId> {
        self.metrics().membership_config.voter_ids().collect()
    }

    fn not_leader(&self) -> MemberError {
        MemberError::NotLeader {
            leader: self.other_leader(),
        }
    }

    pub(super) fn why_kept(&self, survey: &Survey, member_id: MemberId) -> Option<String> {
        let guard = self.removal_guard.lock().clone()?;
        guard(survey, member_id)
    }

    async fn check_removal(&self, member_id: MemberId) -> Result<(), MemberError> {
        let mut left = self.voters();
        let is_enough = |survey: &Survey| survey.check_removal(member_id).is_ok();
        let survey = match left.remove(&member_id) {
            true => self.probe(self.probe_timeout(), is_enough).await,
            false => self.survey(),
        };
        let survey = survey.ok_or_else(|| self.not_leader())?;
        let key = match survey.check_removal(member_id) {
            Ok(()) => {
                let refuse = |reason| Err(MemberError::Refused { member_id, reason });
                return self.why_kept(&survey, member_id).map_or(Ok(()), refuse);
            }
            Err(Obstacle::Quorum) => return self.refuse_without_quorum(member_id, &survey, &left),
            Err(Obstacle::LastKey(key)) => key,
        };
        let reason = format!(
            "it may be the only member that has {key}. Let it run until the others have \
             fetched the key, or restart them with its --unlock-key-file. If the key is lost for \
             good, use --force"
        );
        Err(MemberError::Refused { member_id, reason })
    }

    /// Rejects the promotion of a learner that fails this `check`.
    fn check_learner(
        &self,
        member_id: MemberId,
        survey: Option<&Survey>,
        check: fn(&Survey, MemberId) -> Result<(), Unusable>,
    ) -> Result<(), MemberError> {
        let Err(problem) = check(survey.ok_or_else(|| self.not_leader())?, member_id) else {
            return Ok(());
        };
        let report = self.followers.replicas.reports().remove(&member_id);
        let report = report.filter(|report| report.state != ReplicationState::Current);
        let reason = match (problem, report) {
            (Unusable::Behind, Some(report)) => format!("it {report}, and has to catch up first"),
            (Unusable::Behind, None) => format!("it {problem}, and has to catch up first"),
            (Unusable::Silent, _) => format!(
                "it {problem}, so its vote would be missing; start it, or promote it with --force"
            ),
            (Unusable::Differs, _) => format!("it {problem}; remove it"),
            (Unusable::LacksKey(key), _) if key.needs_restart() => {
                return Err(MemberError::LacksKey { member_id, key });
            }
            (Unusable::LacksKey(_), _) => format!("it {problem}"),
        };
        Err(MemberError::Refused { member_id, reason })
    }

    /// Rejects a change to these `voters` for which too few are usable, and names the others.
    fn refuse_without_quorum(
        &self,
        member_id: MemberId,
        survey: &Survey,
        voters: &BTreeSet<MemberId>,
    ) -> Result<(), MemberError> {
        if faults::is(Fault::QuorumNotCounted) {
            return Ok(());
        }
        let (concerned, consequence) = match survey.can_commit() {
            true if survey.can_change_to(voters) => (voters, "too few voters would have the keys"),
            true => (voters, "the cluster would lose its quorum"),
            false => (&self.voters(), "the change cannot be committed"),
        };
        let problem = |id: &MemberId| Some(format!("member {id} {}", survey.check(*id).err()?));
        let problems: Vec<String> = concerned.iter().filter_map(problem).collect();
        let reason = format!(
            "{consequence}, because only {} of {} voters would be usable ({}). Repair those \
             members, first remove the ones that are permanently gone, or use --force",
            concerned.len() - problems.len(),
            concerned.len(),
            problems.join(", ")
        );
        Err(MemberError::Refused { member_id, reason })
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
        Err(self.not_leader())
    }

    pub(crate) async fn change_members(
        &self,
        change: ChangeMembers<MemberId, MemberRecord>,
    ) -> Result<(), MemberError> {
        let limit = Duration::from_millis(self.options.propose_timeout_ms);
        let changed = Box::pin(self.raft.change_membership(change, true));
        let timed_out = || MemberError::Unknown {
            reason: format!("no answer within {}", DurationMs::from(limit)),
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
        ClientWriteError::ForwardToLeader(_) => node.not_leader(),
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
