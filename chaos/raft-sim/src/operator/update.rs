//! A cloud group that replaces every machine, one at a time, and knows nothing but `/ready` of the
//! newest one. The seed chooses its pace, whether it starts or stops a machine first, and whether
//! the old ones stop in order.

use std::time::Duration;

use caprock_model::marks;
use caprock_raft_store::MemberId;
use futures::future::join_all;

use super::Operator;
use crate::call::{Purpose, Request, Response};
use crate::event::What;
use crate::rolling::{Fleet, POLL, Phase};
use crate::world::OperatorRequest;

/// The delay of a run whose machines all stop in order. Nothing in it may depend on the delay.
const DEFAULT_DELAY_MS: u64 = 180_000;
/// The longest wait for a master, in which an election and a few failed probes fit.
const WAIT_MAX_MS: u64 = 15_000;

/// `operator.voters` holds all machines that exist, whether they vote or not.
pub(super) struct Update {
    operator: Operator,
    fleet: Fleet,
    /// The percentage of old machines that stop in order.
    orderly: u64,
    /// The longest pause between two actions.
    pause_max_ms: u64,
    /// The machines that are gone, and whose addresses no other has had since.
    gone: Vec<MemberId>,
}

impl Update {
    pub(super) async fn run(mut operator: Operator) -> turmoil::Result {
        let plan = operator.world.plan();
        let mut update = Self {
            fleet: operator.world.fleet(),
            orderly: operator.rng.pick(&[0, 50, 100, 100]).unwrap_or(0),
            pause_max_ms: operator.rng.pick(&[0, 0, 300, 1_500]).unwrap_or(0),
            gone: Vec::new(),
            operator,
        };
        let is_orderly = update.orderly == 100;
        update.set_delay(if is_orderly {
            DEFAULT_DELAY_MS
        } else {
            plan.spare_delay_ms
        });
        let founders = (1..=plan.members).map(|id| (id, Phase::NotReady));
        update.fleet.lock().phases.extend(founders);
        for id in 1..=plan.members {
            update.wait_for(id, Phase::Ready).await?;
        }
        for _ in 0..plan.spares {
            update.boot().await?;
        }

        update.replace_machines().await?;
        if is_orderly && update.operator.rng.chance(40) {
            update.reboot().await?;
        }
        update.set_delay(0);
        update.settle().await?;
        update.operator.world.note_client_idle();
        Ok(())
    }

    fn set_delay(&self, delay_ms: u64) {
        self.fleet.lock().spare_delay_ms = delay_ms;
    }

    async fn pause(&mut self) {
        let pause_ms = self.operator.rng.between(0, self.pause_max_ms);
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
    }

    /// Replaces the first machines in any order, and in some runs a new one too.
    async fn replace_machines(&mut self) -> turmoil::Result {
        let starts_first = self.operator.rng.chance(50);
        let mut old = self.fleet.ids();
        for _ in 0..old.len() + usize::from(self.operator.rng.chance(30)) {
            if old.is_empty() {
                old = self.fleet.ids();
            }
            let leaving = self.operator.rng.pick(&old).ok_or("no machine is left")?;
            old.retain(|id| *id != leaving);
            if starts_first {
                self.boot().await?;
                self.take_away(leaving).await?;
            } else {
                self.take_away(leaving).await?;
                self.boot().await?;
            }
        }
        Ok(())
    }

    /// Boots a machine, in some cases with the address of an earlier one, and waits for `/ready`.
    async fn boot(&mut self) -> turmoil::Result {
        let mut id = None;
        if let Some(old) = self.operator.rng.pick(&self.gone)
            && self.operator.rng.chance(30)
        {
            self.gone.retain(|it| *it != old);
            id = self.operator.enroll(Purpose::Replace(old)).await;
        }
        if id.is_none() {
            id = self.operator.enroll(Purpose::Spare).await;
        }
        let id = id.ok_or("a spare cannot join")?;
        self.operator.voters.insert(id);
        self.fleet.lock().newcomers.insert(id);
        self.fleet.lock().phases.insert(id, Phase::NotReady);
        self.operator.world.wish(OperatorRequest::Start(id));
        self.wait_for(id, Phase::Ready).await?;
        self.operator.note(format!("operator: m{id} is ready"));
        self.pause().await;
        Ok(())
    }

    async fn take_away(&mut self, id: MemberId) -> turmoil::Result {
        let request = if self.operator.rng.chance(self.orderly) {
            self.stop(id).await?;
            OperatorRequest::Retire(id)
        } else {
            self.operator.note(format!("operator: m{id} loses power"));
            OperatorRequest::PowerOff(id)
        };
        self.operator.voters.remove(&id);
        self.fleet.lock().phases.remove(&id);
        self.gone.push(id);
        self.operator.world.record(What::Leaves { member: id });
        self.operator.world.wish(request);
        // The driver carries the request out after this tick.
        tokio::time::sleep(POLL).await;
        self.pause().await;
        Ok(())
    }

    async fn stop(&self, id: MemberId) -> turmoil::Result {
        self.operator.note(format!("operator: m{id} shuts down"));
        self.fleet.set(id, Phase::Stopping);
        self.wait_for(id, Phase::Stopped).await
    }

    /// Stops one machine, or all at about the same time, and starts them again.
    async fn reboot(&mut self) -> turmoil::Result {
        let mut ids = self.fleet.ids();
        if self.operator.rng.chance(50) {
            ids = Vec::from_iter(self.operator.rng.pick(&ids));
        }
        marks::reach_if("all_masters_of_a_group_stop", ids.len() > 1);
        let rng = &mut self.operator.rng;
        let starts = Vec::from_iter(ids.iter().map(|id| (*id, rng.between(0, 600))));
        let update = &*self;
        let reboots = starts.into_iter().map(|(id, after_ms)| async move {
            tokio::time::sleep(Duration::from_millis(after_ms)).await;
            update.stop(id).await?;
            let restart = OperatorRequest::Restart { id, down_ms: 1_500 };
            update.operator.world.wish(restart);
            update.wait_for(id, Phase::Ready).await
        });
        join_all(reboots)
            .await
            .into_iter()
            .collect::<Result<(), _>>()?;

        let running = self.fleet.ids();
        self.wait_until("a vote has not returned", |voters, seats, _| {
            seats
                .iter()
                .all(|id| voters.contains(id) || !running.contains(id))
        })
        .await
    }

    /// Waits until the voters that are gone are evicted, and removes the other dead members. A
    /// leader gives those ten seconds, which would double the cost of a run.
    async fn settle(&mut self) -> turmoil::Result {
        let running = self.fleet.ids();
        let mut dead = Vec::new();
        self.wait_until("a dead voter stays", |voters, seats, members| {
            dead = Vec::from_iter(members.iter().copied().filter(|id| !running.contains(id)));
            voters == seats && seats.iter().all(|id| running.contains(id))
        })
        .await?;
        for id in dead {
            self.operator.insist(&Request::Remove { id }, 100).await;
        }
        Ok(())
    }

    /// Waits for a condition on the leader's voters, seats and members.
    async fn wait_until(
        &mut self,
        failure: &str,
        mut condition: impl FnMut(&[MemberId], &[MemberId], &[MemberId]) -> bool,
    ) -> turmoil::Result {
        let deadline_ms = self.operator.world.now_ms() + WAIT_MAX_MS;
        loop {
            let response = self.operator.insist(&Request::Roster, 5).await;
            if let Some(Response::Roster(roster)) = &response
                && condition(&roster.voters, &roster.seats, &roster.members)
            {
                return Ok(());
            }
            if self.operator.world.now_ms() > deadline_ms {
                return Err(format!("{failure}: {response:?}").into());
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    async fn wait_for(&self, id: MemberId, phase: Phase) -> turmoil::Result {
        let deadline_ms = self.operator.world.now_ms() + WAIT_MAX_MS;
        while self.fleet.phase(id) != Some(phase) {
            if self.operator.world.now_ms() > deadline_ms {
                return Err(format!("the update stalls: m{id} is not {phase:?}").into());
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }
}
