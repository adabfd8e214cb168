//! Makes members useless while they keep answering heartbeats. No other fault occurs in these runs,
//! and a usable majority remains or soon returns, so `oracles::progress` applies.

use std::time::Duration;

use caprock_raft_store::MemberId;
use futures::future::join_all;

use crate::call::{Request, Response, ask};
use crate::event::What;
use crate::narrow::PACKET_BYTES_MAX;
use crate::plan::{Plan, Scenario};
use crate::rng::Rng;
use crate::world::{OperatorRequest, World};

/// How long a member is down in order to need a snapshot.
pub const AWAY_MS: u64 = 2_000;
/// Longer than a leader waits for entries to arrive, and shorter than the bound on progress.
const STALL_MS: u64 = 7_000;

struct Ailments {
    world: World,
    plan: Plan,
    rng: Rng,
}

/// Injects the fault of the plan's scenario. It ends by `heal_at_ms`.
pub async fn run(world: World) -> turmoil::Result {
    let plan = world.plan();
    let rng = Rng::new(plan.seed).fork(6);
    let mut ailments = Ailments { world, plan, rng };
    ailments.pause(2_000, 2_500).await;
    match ailments.plan.scenario {
        Scenario::LargePacketsLost => ailments.lose_large_packets().await,
        Scenario::HungDisk => ailments.change_members_while_disks_hang().await,
        Scenario::StalledFollowers => ailments.stall_the_followers().await,
        Scenario::LongRoundTrips => ailments.lengthen_round_trips().await,
        Scenario::DifferingMember => ailments.make_a_state_differ().await,
        Scenario::DamagedSnapshot => ailments.damage_a_needed_snapshot().await?,
        Scenario::LostSpare => ailments.lose_the_spares_midway().await?,
        Scenario::Faults
        | Scenario::SlowLinks
        | Scenario::Calm
        | Scenario::Outage
        | Scenario::Recovery
        | Scenario::RollingUpdate => {}
    }
    Ok(())
}

impl Ailments {
    fn note(&self, text: String) {
        self.world.record(What::Note(text));
    }

    async fn pause(&mut self, low_ms: u64, high_ms: u64) {
        tokio::time::sleep(Duration::from_millis(self.rng.between(low_ms, high_ms))).await;
    }

    /// Waits for a leader. `oracles::progress` ends a run that has none.
    async fn leader(&mut self) -> MemberId {
        loop {
            match self.world.leases().first() {
                Some(leader) => return *leader,
                None => self.pause(1, 1).await,
            }
        }
    }

    /// Picks one of the first members, except these.
    fn pick_except(&mut self, excluded: &[MemberId]) -> MemberId {
        let ids = (1..=self.plan.members).filter(|id| !excluded.contains(id));
        let ids: Vec<MemberId> = ids.collect();
        self.rng.pick(&ids).expect("there are at least three")
    }

    /// Picks as many of the first members as the cluster can lose.
    fn pick_minority(&mut self) -> Vec<MemberId> {
        let mut picked = Vec::new();
        while picked.len() as u64 != self.plan.members / 2 {
            picked.push(self.pick_except(&picked));
        }
        picked
    }

    /// Sends a request to all first members, one of which leads, and returns whether it succeeded.
    async fn ask_leader(&self, request: &Request) -> bool {
        let responses = join_all((1..=self.plan.members).map(|id| ask(id, request))).await;
        let is_done = responses.iter().any(|it| matches!(it, Ok(Response::Done)));
        self.note(format!("{request:?} succeeds: {is_done}"));
        is_done
    }

    async fn lose_large_packets(&mut self) {
        let leader = self.leader().await;
        self.world.narrow_link(leader, self.plan.heal_at_ms);
        self.write_large_entry(leader).await;
    }

    /// To the leader, this looks much like a link that loses its entries.
    async fn stall_the_followers(&mut self) {
        let leader = self.leader().await;
        let until_ms = self.world.now_ms() + STALL_MS;
        for id in (1..=self.plan.members).filter(|id| *id != leader) {
            self.world.hang_disk(id, until_ms);
        }
        self.write_large_entry(leader).await;
    }

    /// The engine's lease then lapses between heartbeats. The delay grows in steps, which the
    /// adaptive election timeout can follow.
    async fn lengthen_round_trips(&mut self) {
        for one_way_ms in [20, 40, 60, 80] {
            self.world.wish(OperatorRequest::Delay { one_way_ms });
            self.pause(500, 500).await;
        }
    }

    async fn write_large_entry(&mut self, leader: MemberId) {
        // The larger entries are cut into pieces, and the smaller ones are not.
        let most = if self.rng.chance(50) { 8_000 } else { 200_000 };
        let bytes = self.rng.between(PACKET_BYTES_MAX as u64, most);
        let result = ask(leader, &Request::WriteLarge { number: 0, bytes }).await;
        self.note(format!("an entry of {bytes} bytes: {result:?}"));
    }

    /// Asks for a change that would often leave too few usable voters.
    async fn change_members_while_disks_hang(&mut self) {
        let mut hung = self.pick_minority();
        let request = if self.rng.chance(40) {
            let id = self.plan.members + 1;
            self.world.wish(OperatorRequest::Start(id));
            self.ask_leader(&Request::AddLearner { id }).await;
            self.pause(300, 600).await;
            hung.extend(self.rng.chance(70).then_some(id));
            Request::Promote { id }
        } else {
            let id = self.pick_except(&[]);
            self.world.record(What::Leaves { member: id });
            Request::Remove { id }
        };
        for id in hung {
            self.world.hang_disk(id, self.plan.heal_at_ms);
        }
        self.pause(0, 300).await;
        while self.world.now_ms() < self.plan.heal_at_ms && !self.ask_leader(&request).await {
            self.pause(100, 1_000).await;
        }
    }

    async fn make_a_state_differ(&mut self) {
        if self.rng.chance(20) {
            self.note("a bug gives every member another digest".to_owned());
            return (1..=self.plan.members).for_each(|id| self.world.set_digest(id, id));
        }
        let leader = self.leader().await;
        let odd = match self.rng.chance(50) {
            true => leader,
            false => self.pick_except(&[leader]),
        };
        self.note(format!("the state of m{odd} differs"));
        self.world.set_digest(odd, odd);
        while !self.world.is_found_differing(odd) {
            self.pause(1, 1).await;
        }
        // Neither the loss of the leader that knows, nor a restart, may let the member continue.
        if self.rng.chance(50) {
            self.pause(0, 60).await;
            self.restart(leader, 100);
        }
        self.pause(0, 1_000).await;
        self.restart(odd, 100);
    }

    fn restart(&self, id: MemberId, down_ms: u64) {
        self.world.wish(OperatorRequest::Restart { id, down_ms });
    }

    /// The remaining voters are a bare majority, which must suffice at each step of a takeover.
    async fn lose_the_spares_midway(&mut self) -> anyhow::Result<()> {
        let heal_at_ms = self.plan.heal_at_ms;
        for id in self.pick_minority() {
            self.restart(id, heal_at_ms);
        }
        while !self.world.are_votes_moving() {
            anyhow::ensure!(self.world.now_ms() < heal_at_ms, "no spare takes over");
            self.pause(1, 1).await;
        }
        self.pause(0, 400).await;
        let spares = (1..=self.plan.spares).map(|nth| self.plan.members + nth);
        for id in spares.filter(|id| self.world.disk(*id).is_some()) {
            self.restart(id, heal_at_ms.saturating_sub(self.world.now_ms()));
        }
        Ok(())
    }

    /// Makes the quorum depend on a member that needs the leader's snapshot.
    async fn damage_a_needed_snapshot(&mut self) -> anyhow::Result<()> {
        let leader = self.leader().await;
        let behind = self.pick_except(&[leader]);
        self.restart(behind, AWAY_MS);
        self.pause(AWAY_MS - 100, AWAY_MS - 100).await;
        let leader = self.leader().await;
        let other = self.pick_except(&[leader, behind]);
        self.restart(other, self.plan.heal_at_ms);
        // The leader finishes a snapshot that it is writing.
        self.pause(90, 90).await;
        let deletes = self.rng.chance(50);
        if let Some(disk) = self.world.disk(leader)
            && disk.damage_snapshot(deletes)?
        {
            self.note(format!("the snapshot of m{leader} is damaged"));
        }
        Ok(())
    }
}
