//! Stores what the operator intends for a new member, and carries out the steps that
//! `caprock_quorum::seats` derives from the intents: joins, replacements, the votes of spares and
//! evictions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use caprock_model::{DurationMs, Millis, marks};
use caprock_quorum::seats::{
    Intent, NoReplacement, Part, Reason, Seats, Spells, Step, replacement,
};
use caprock_quorum::{Members, Survey};
use openraft::ChangeMembers;

use crate::health::replication::{TICK, duration_ms};
use crate::node::Node;
use crate::{MemberError, MemberId};

/// The pause after a step has failed. A failed transfer interrupts the service, so it is not
/// repeated with every tick.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(2);

/// What a new member is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Enrollment {
    /// It becomes an additional voter.
    Voter,
    /// It votes only in place of an unusable voter.
    Spare,
    /// It gets the part of this member, which is then removed. An unfinished replacement of that
    /// member is abandoned.
    Replace(MemberId),
}

impl Node {
    /// Adds a member without a vote, together with its intent. Any leader does the rest.
    pub(crate) async fn enroll(
        &self,
        member_id: MemberId,
        address: String,
        enrollment: Enrollment,
    ) -> Result<(), MemberError> {
        let _turn = self.begin_change().await?;
        if self.is_added(member_id, &address)? {
            return Ok(());
        }
        let (intent, superseded) = match enrollment {
            Enrollment::Voter => (Part::Joining.into(), None),
            Enrollment::Spare => (Part::Spare.into(), None),
            Enrollment::Replace(old) => match replacement(&self.intents(), &self.voters(), old) {
                Ok(found) => found,
                Err(NoReplacement::Finishing) => return Err(MemberError::InProgress),
                Err(NoReplacement::NotAMember) => {
                    let reason = format!(
                        "member {old}, which it should replace, is not a member; see `caprock \
                         quorum status`"
                    );
                    return Err(MemberError::Refused { member_id, reason });
                }
            },
        };
        marks::reach_if("replacement_is_superseded", superseded.is_some());
        self.add(member_id, address, intent, superseded).await?;
        if let Some(id) = superseded {
            // This fails only if nobody subscribes.
            self.steps.send(Step::Remove(id)).ok();
        }
        Ok(())
    }

    fn intents(&self) -> BTreeMap<MemberId, Intent> {
        let membership = self.metrics().membership_config;
        let members = membership.nodes();
        members.map(|(id, member)| (*id, member.intent)).collect()
    }

    /// Returns the members that must not get a vote although they may be usable.
    pub(crate) fn barred(&self) -> Members {
        // A member could otherwise return with an empty disk, and vote under the same ID.
        let is_unbound = |id: &MemberId| !self.cluster.borrow().disks.contains_key(id);
        let voters = self.voters();
        let others = self.intents().into_keys().filter(|id| !voters.contains(id));
        others.filter(is_unbound).collect()
    }

    fn spare_delay(&self) -> DurationMs {
        let delay_ms = self.spare_delay_ms.load(Ordering::Relaxed);
        duration_ms(Duration::from_millis(delay_ms))
    }

    fn next_step(&self, survey: &Survey, spells: &Spells) -> Option<Step> {
        let mut kept: Members = survey.members.keys().copied().collect();
        kept.retain(|id| self.why_kept(survey, *id).is_some());
        let seats = Seats {
            kept: &kept,
            survey,
            intents: &self.intents(),
            barred: &self.barred(),
            stopping: &self.followers.stops.in_term(self.metrics().current_term),
            spells,
            delay: self.spare_delay(),
            evicts: self.evicts.load(Ordering::Relaxed),
            takes_offers: self.takes_offers.load(Ordering::Relaxed),
        };
        seats.next()
    }

    /// Takes a step if it is still the next one after the members have stored a new entry.
    async fn take_step(&self, step: Step, spells: &Spells) -> Result<(), MemberError> {
        let leaving = match step {
            Step::Evict(eviction) => Some(eviction.member),
            Step::Remove(id) => Some(id),
            _ => None,
        };
        let preparation = self.removal_preparation.lock().clone();
        if let Some((prepare, id)) = preparation.zip(leaving) {
            prepare(id).await;
        }
        let _turn = self.begin_change().await?;
        let confirms = |survey: &Survey| self.next_step(survey, spells) == Some(step);
        let survey = self.probe(self.probe_timeout(), confirms).await;
        if !survey.as_ref().is_some_and(confirms) {
            return Ok(());
        }
        tracing::info!(?step, "moving towards the intended voters");
        match step {
            Step::Move(change) => {
                let voters = change.applied_to(&self.voters());
                let intent = |id, intent| change.intent_after(id, intent);
                self.change_voters(voters, intent).await?;
                marks::reach_if(
                    "spare_takes_an_offered_vote",
                    change.reason == Reason::Offer,
                );
                marks::reach_if("spare_takes_over", change.reason == Reason::Takeover);
                marks::reach_if("voter_gets_its_vote_back", change.reason == Reason::Return);
            }
            Step::KeepOffer(member) | Step::EndOffer(member) => {
                let stands = step == Step::KeepOffer(member);
                let change = self.change_of_intents(|id, mut intent| {
                    if id == member {
                        intent.offers_vote = stands;
                    }
                    intent
                });
                self.change_members(change).await?;
                marks::reach_if("offer_waits_for_a_spare", stands);
            }
            Step::Evict(eviction) => {
                let change = self.change_of_intents(|id, intent| eviction.intent_after(id, intent));
                self.change_members(change).await?;
                marks::reach_if("voter_is_evicted", eviction.heir.is_some());
                marks::reach_if("spare_is_evicted", eviction.heir.is_none());
            }
            Step::Remove(id) => {
                let removal = ChangeMembers::RemoveNodes(Members::from([id]));
                self.change_members(removal).await?;
            }
            Step::Transfer => {
                marks::reach("leader_hands_over_to_lose_its_vote");
                let transferred = self.transfer_leadership(None).await;
                transferred.map_err(|error| MemberError::Unknown {
                    reason: error.to_string(),
                })?;
            }
        }
        // This fails only if nobody subscribes.
        self.steps.send(step).ok();
        Ok(())
    }
}

/// Takes the steps that are due whenever this member leads.
pub(crate) async fn run(node: Arc<Node>) {
    let mut status = node.published.watch_status();
    loop {
        let has_intents = async {
            let has_work = status.wait_for(|status| {
                let mut members = status.members.iter();
                status.is_leader() && members.any(|it| it.intent != Intent::default())
            });
            has_work.await.map(|status| status.term).ok()
        };
        let term = tokio::select! {
            biased;
            term = has_intents => term,
            () = node.followers.stops.reported.notified() => Some(node.metrics().current_term),
        };
        let Some(term) = term else {
            return;
        };
        lead(&node, term).await;
    }
}

/// Watches the members and takes steps until this term's leadership ends.
async fn lead(node: &Node, term: u64) {
    // This clock counts only the ticks in which the leader has had a majority. Without one it
    // learns nothing about single members, because it may itself be cut off or paused.
    let mut now = Millis(0);
    let mut spells = Spells::default();
    loop {
        tokio::time::sleep(TICK).await;
        let is_same_term = node.metrics().current_term == term;
        let Some(survey) = node.survey().filter(|_| is_same_term) else {
            return;
        };
        if !survey.can_commit() {
            continue;
        }
        now = Millis(now.0 + duration_ms(TICK).0);
        spells.note(now, &survey, &node.barred(), node.spare_delay());
        let Some(step) = node.next_step(&survey, &spells) else {
            continue;
        };
        if let Err(error) = Box::pin(node.take_step(step, &spells)).await {
            tracing::warn!(%error, ?step, "cannot change the voters yet; retrying");
            tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
        }
    }
}
