//! The operator of a cluster with spares. It only states what it intends, and the leaders make the
//! changes. It also stops members for longer than the delay of a takeover.

use std::collections::BTreeSet;
use std::time::Duration;

use caprock_model::marks;
use caprock_raft_store::MemberId;

use super::{Operator, VOTERS_MAX, VOTERS_MIN};
use crate::call::{Purpose, Request, Response};
use crate::event::What;
use crate::plan::{MEMBERS_MAX, Scenario};
use crate::world::OperatorRequest;

/// How long a member is stopped. It is unusable after two seconds.
const OUTAGE_MS: (u64, u64) = (2_500, 6_000);

/// The operator, and the spares that it has added.
pub(super) struct Joins {
    operator: Operator,
    spares: BTreeSet<MemberId>,
    /// Whether it has removed a member, whose vote a spare may have kept.
    has_removed: bool,
}

impl Joins {
    pub(super) async fn run(mut operator: Operator) -> turmoil::Result {
        let plan = operator.world.plan();
        // That scenario adds a member of its own.
        operator.next_id += u64::from(plan.scenario == Scenario::HungDisk);
        let mut joins = Self {
            operator,
            spares: BTreeSet::new(),
            has_removed: false,
        };
        for _ in 0..plan.spares {
            joins.enroll(Purpose::Spare).await?;
        }
        loop {
            let pause = joins.operator.rng.between(200, 1_500);
            tokio::time::sleep(Duration::from_millis(pause)).await;
            let world = joins.operator.world.clone();
            if let Some(lost) = joins.members().intersection(&world.wiped()).next() {
                joins.repair(*lost).await?;
            } else if world.now_ms() < plan.heal_at_ms {
                joins.act().await?;
            } else if world.now_ms() > plan.workload_end_ms {
                world.note_client_idle();
                return Ok(());
            }
        }
    }

    fn members(&self) -> BTreeSet<MemberId> {
        &self.operator.voters | &self.spares
    }

    fn announce(&self) {
        self.operator.world.record(What::Intends {
            voters: self.operator.voters.clone(),
            spares: self.spares.clone(),
        });
    }

    async fn act(&mut self) -> turmoil::Result {
        let plan = self.operator.world.plan();
        // Leave IDs for the repair of a lost disk.
        let may_change = plan.changes_members && self.operator.next_id < MEMBERS_MAX;
        let may_lose_leader = !plan.scenario.keeps_its_leader();
        let voters = Vec::from_iter(self.operator.voters.clone());
        let members = Vec::from_iter(self.members());
        let rng = &mut self.operator.rng;
        let (Some(voter), Some(member)) = (rng.pick(&voters), rng.pick(&members)) else {
            return Ok(());
        };
        match rng.between(0, 9) {
            0..4 if matches!(plan.scenario, Scenario::Faults | Scenario::SlowLinks) => {
                let down_ms = rng.between(OUTAGE_MS.0, OUTAGE_MS.1);
                let outage = OperatorRequest::Restart {
                    id: member,
                    down_ms,
                };
                self.operator.world.wish(outage);
                tokio::time::sleep(Duration::from_millis(down_ms / 2)).await;
            }
            4 if may_change && voters.len() < VOTERS_MAX => self.join(Purpose::Voter).await?,
            5 if may_change && may_lose_leader => self.join(Purpose::Replace(member)).await?,
            6 if may_change && may_lose_leader && voters.len() > VOTERS_MIN => {
                self.remove(voter).await;
            }
            _ => self.operator.act(false).await?,
        }
        Ok(())
    }

    /// Replaces a member that has lost its disk, often only after a spare has taken over. The run
    /// does not end if that never happens.
    async fn repair(&mut self, lost: MemberId) -> turmoil::Result {
        let is_voter = self.operator.voters.contains(&lost);
        if is_voter && !self.has_removed && self.operator.rng.chance(60) {
            let others = &self.members() - &BTreeSet::from([lost]);
            let has_no_vote = self
                .wait_for(&Request::HasNoVote { id: lost }, &others)
                .await;
            marks::reach_if("lost_voter_is_replaced_after_a_takeover", has_no_vote);
        }
        if self.spares.contains(&lost) || self.operator.rng.chance(70) {
            return self.join(Purpose::Replace(lost)).await;
        }
        self.remove(lost).await;
        self.join(Purpose::Voter).await
    }

    async fn remove(&mut self, id: MemberId) {
        self.operator.remove(id).await;
        self.spares.remove(&id);
        self.has_removed = true;
        self.announce();
    }

    /// Starts a new member, in some cases late, so that its join stays unfinished for a while.
    async fn enroll(&mut self, purpose: Purpose) -> turmoil::Result<MemberId> {
        let id = self.operator.next_id;
        self.operator.next_id += 1;
        self.operator
            .note(format!("operator: m{id} joins as {purpose:?}"));
        let is_spare = match purpose {
            Purpose::Voter => false,
            Purpose::Spare => true,
            Purpose::Replace(old) => self.spares.contains(&old),
        };
        if is_spare {
            self.spares.insert(id);
        } else {
            self.operator.voters.insert(id);
        }
        self.announce();
        let world = self.operator.world.clone();
        let is_late = self.operator.rng.chance(40);
        let delay_ms = is_late.then(|| self.operator.rng.between(500, 5_000));
        let request = Request::Enroll { id, purpose };
        loop {
            match self.operator.insist(&request, 20).await {
                Some(Response::Done) => break,
                Some(refusal) => return Err(format!("m{id} cannot join: {refusal:?}").into()),
                None => {}
            }
        }
        if let Some(delay_ms) = delay_ms {
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        }
        world.wish(OperatorRequest::Start(id));
        Ok(id)
    }

    /// Enrolls a member and waits until it has its part, or removes it if it loses its disk.
    async fn join(&mut self, purpose: Purpose) -> turmoil::Result {
        let replaces = match purpose {
            Purpose::Replace(old) => Some(old),
            Purpose::Voter | Purpose::Spare => None,
        };
        if let Some(member) = replaces {
            self.operator.world.record(What::Leaves { member });
        }
        let id = self.enroll(purpose).await?;
        let has_joined = Request::HasJoined { id, replaces };
        if !self.wait_for(&has_joined, &BTreeSet::from([id])).await {
            self.remove(id).await;
            if let Some(old) = replaces {
                self.remove(old).await;
            }
        } else if let Some(old) = replaces {
            self.operator.voters.remove(&old);
            self.spares.remove(&old);
            self.announce();
            self.operator.world.wish(OperatorRequest::Retire(old));
        }
        Ok(())
    }

    /// Repeats a question until the answer is yes. Returns false if a `needed` disk is lost first.
    async fn wait_for(&mut self, question: &Request, needed: &BTreeSet<MemberId>) -> bool {
        while !matches!(
            self.operator.insist(question, 5).await,
            Some(Response::Done)
        ) {
            if !needed.is_disjoint(&self.operator.world.wiped()) {
                return false;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        true
    }
}
