//! The operator of a cluster whose leaders evict failed members. Like a cloud group, it starts a
//! spare for each machine that is lost, and removes nobody. A machine that is evicted while it
//! still exists returns under a new ID. In the end the quorum must have its first size.

use std::time::Duration;

use caprock_model::marks;
use caprock_raft_store::MemberId;

use super::Operator;
use crate::call::{Purpose, Request, Response, Roster};
use crate::event::What;
use crate::plan::MEMBERS_MAX;
use crate::world::OperatorRequest;

/// How long a member is stopped. It is unusable after two seconds.
const OUTAGE_MS: (u64, u64) = (2_200, 5_000);

/// `operator.voters` holds all machines that exist, whether they vote or not.
pub(super) struct Group {
    operator: Operator,
    /// The machine that was lost last, until it is no longer a member.
    lost: Option<MemberId>,
}

impl Group {
    pub(super) async fn run(operator: Operator) -> turmoil::Result {
        let world = operator.world.clone();
        let plan = world.plan();
        let mut group = Self {
            operator,
            lost: None,
        };
        for _ in 0..plan.spares {
            group.start(Purpose::Spare).await;
        }
        loop {
            let pause = group.operator.rng.between(200, 900);
            tokio::time::sleep(Duration::from_millis(pause)).await;
            let Some(Response::Roster(roster)) = group.operator.insist(&Request::Roster, 5).await
            else {
                continue;
            };
            if (roster.seats.len() as u64) < plan.members {
                return Err(format!("the quorum has lost a seat: {roster:?}").into());
            }
            group.follow(&roster).await?;
            if world.now_ms() < plan.heal_at_ms {
                group.act().await?;
            } else if world.now_ms() > plan.workload_end_ms && group.is_whole(&roster) {
                world.note_client_idle();
                return Ok(());
            }
        }
    }

    fn is_whole(&self, roster: &Roster) -> bool {
        roster.members.iter().eq(&self.operator.voters) && roster.voters == roster.seats
    }

    /// Lets the machines of evicted members return.
    async fn follow(&mut self, roster: &Roster) -> turmoil::Result {
        self.lost = self.lost.filter(|id| !roster.removed.contains(id));
        for id in &roster.removed {
            if !self.operator.voters.contains(id) {
                continue;
            }
            if !roster.evicted.contains(id) {
                return Err(format!("m{id} was removed, and may not return: {roster:?}").into());
            }
            marks::reach("evicted_machine_returns");
            self.retire(*id);
            self.start(Purpose::Spare).await;
        }
        Ok(())
    }

    async fn act(&mut self) -> turmoil::Result {
        let machines = Vec::from_iter(self.operator.voters.clone());
        let Some(id) = self.operator.rng.pick(&machines) else {
            return Ok(());
        };
        // Clients look for the leader among the first IDs only.
        let has_ids = self.operator.next_id < MEMBERS_MAX;
        match self.operator.rng.between(0, 9) {
            0..4 if has_ids && self.lost.is_none() => self.lose(id).await,
            4 if has_ids => {
                let down_ms = self.operator.rng.between(OUTAGE_MS.0, OUTAGE_MS.1);
                let outage = OperatorRequest::Restart { id, down_ms };
                self.operator.world.wish(outage);
            }
            _ => self.operator.act(false).await?,
        }
        Ok(())
    }

    /// Loses a machine permanently, and starts its successor. In some cases that has the old
    /// address, and so replaces the member, after a first attempt whose machine never ran.
    async fn lose(&mut self, id: MemberId) {
        self.operator.note(format!("operator: m{id} is lost"));
        self.lost = Some(id);
        self.retire(id);
        if self.operator.rng.chance(25)
            && let Some(first) = self.operator.enroll(Purpose::Replace(id)).await
        {
            let named = if self.operator.rng.chance(50) {
                id
            } else {
                first
            };
            if self.start(Purpose::Replace(named)).await {
                return;
            }
        }
        self.start(Purpose::Spare).await;
    }

    fn retire(&mut self, id: MemberId) {
        self.operator.voters.remove(&id);
        self.operator.world.record(What::Leaves { member: id });
        self.operator.world.wish(OperatorRequest::Retire(id));
    }

    /// Starts a machine. Returns false if the member that it should replace is gone.
    async fn start(&mut self, purpose: Purpose) -> bool {
        let Some(id) = self.operator.enroll(purpose).await else {
            return false;
        };
        self.operator.voters.insert(id);
        self.operator.world.wish(OperatorRequest::Start(id));
        true
    }
}

impl Operator {
    /// Adds a member from the template. Returns `None` if the one that it should replace is gone.
    pub(super) async fn enroll(&mut self, purpose: Purpose) -> Option<MemberId> {
        let id = self.next_id;
        self.next_id += 1;
        self.note(format!("operator: m{id} joins as {purpose:?}"));
        let request = Request::Enroll { id, purpose };
        loop {
            match self.insist(&request, 20).await {
                Some(Response::Refused(reason)) if reason.contains("not a member") => return None,
                // It may also have been evicted already, while the first response was lost.
                Some(_) => return Some(id),
                None => {}
            }
        }
    }
}
