//! A simulated operator, who grows and shrinks the quorum, replaces members that lost their disks,
//! transfers leadership and requests snapshots.

mod group;
mod joins;
mod update;

use std::collections::BTreeSet;
use std::time::Duration;

use caprock_model::marks;
use caprock_raft_store::MemberId;

use crate::call::{Request, Response, ask};
use crate::event::What;
use crate::plan::{MEMBERS_MAX, Scenario};
use crate::rng::Rng;
use crate::world::{OperatorRequest, World};

/// The minimum number of voters that the operator leaves.
const VOTERS_MIN: usize = 3;
/// The maximum number of voters.
const VOTERS_MAX: usize = 5;

struct Operator {
    world: World,
    rng: Rng,
    voters: BTreeSet<MemberId>,
    next_id: MemberId,
}

/// Runs the operator.
pub async fn run(world: World) -> turmoil::Result {
    let plan = world.plan();
    let mut operator = Operator {
        rng: Rng::new(plan.seed).fork(3),
        voters: (1..=plan.members).collect(),
        next_id: plan.members + 1,
        world,
    };
    if plan.scenario == Scenario::RollingUpdate {
        return Box::pin(update::Update::run(operator)).await;
    }
    if plan.is_group {
        return Box::pin(group::Group::run(operator)).await;
    }
    if plan.spares > 0 {
        return Box::pin(joins::Joins::run(operator)).await;
    }
    loop {
        let pause = operator.rng.between(200, 2_500);
        tokio::time::sleep(Duration::from_millis(pause)).await;
        let wiped = operator.world.wiped();
        if let Some(id) = operator
            .voters
            .iter()
            .find(|id| wiped.contains(id))
            .copied()
        {
            operator.replace(id).await?;
        } else if operator.world.now_ms() < plan.heal_at_ms {
            operator.act(plan.changes_members).await?;
        } else if operator.world.now_ms() > plan.workload_end_ms {
            operator.world.note_client_idle();
            return Ok(());
        }
    }
}

impl Operator {
    fn note(&self, text: String) {
        self.world.record(What::Note(text));
    }

    async fn act(&mut self, changes_members: bool) -> turmoil::Result {
        match self.rng.between(0, 9) {
            0..3 if self.world.plan().scenario.keeps_its_leader() => {}
            0..3 => {
                self.note("operator: transfer leadership".to_owned());
                self.insist(&Request::Transfer, 5).await;
            }
            3..5 => {
                self.insist(&Request::Snapshot, 3).await;
            }
            5..8 if changes_members && self.voters.len() < VOTERS_MAX => self.grow().await?,
            _ if self.world.plan().scenario.keeps_its_leader() => {}
            _ if changes_members && self.voters.len() > VOTERS_MIN => {
                let voters: Vec<MemberId> = self.voters.iter().copied().collect();
                if let Some(id) = self.rng.pick(&voters) {
                    self.remove(id).await;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Retries a request on the current leader until it gets a final response, or `None` after too
    /// many attempts.
    async fn insist(&mut self, request: &Request, tries: u32) -> Option<Response> {
        let mut target = self.any_voter();
        for _ in 0..tries {
            match ask(target, request).await {
                Ok(response @ (Response::Done | Response::Refused(_) | Response::Roster(_))) => {
                    return Some(response);
                }
                Ok(Response::NotLeader(Some(leader))) if leader != target => target = leader,
                Ok(_) | Err(_) => target = self.any_voter(),
            }
            let pause = self.rng.between(20, 120);
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
        None
    }

    fn any_voter(&mut self) -> MemberId {
        let mut voters: Vec<MemberId> = self.voters.iter().copied().collect();
        // With spares, the cluster outlives most of its intended voters. Waiting for their answers
        // would use up the time for the repairs.
        if self.world.plan().spares > 0 {
            let lost = self.world.wiped();
            if voters.iter().any(|id| !lost.contains(id)) {
                voters.retain(|id| !lost.contains(id));
            }
        }
        self.rng.pick(&voters).unwrap_or(1)
    }

    /// Adds a member with an empty disk as a learner, and then promotes it. Fails if a leader does
    /// not know the member although its addition was acknowledged.
    async fn grow(&mut self) -> turmoil::Result {
        if self.next_id > MEMBERS_MAX {
            return Ok(());
        }
        let id = self.next_id;
        self.next_id += 1;
        self.note(format!("operator: add m{id}"));
        let has_founders = (1..=self.world.plan().members).all(|it| self.voters.contains(&it));
        marks::reach_if("member_joins_after_a_founder_was_removed", !has_founders);
        let start_first = self.rng.chance(50);
        if start_first {
            self.world.wish(OperatorRequest::Start(id));
        }
        let added = self.insist(&Request::AddLearner { id }, 200).await;
        if !start_first {
            self.world.wish(OperatorRequest::Start(id));
        }
        if !matches!(added, Some(Response::Done)) {
            self.note(format!("operator: m{id} is not added: {added:?}"));
            return Ok(());
        }
        for _ in 0..60 {
            if self.world.wiped().contains(&id) {
                return Box::pin(self.replace(id)).await;
            }
            match self.insist(&Request::Promote { id }, 5).await {
                Some(Response::Done) => {
                    self.note(format!("operator: m{id} has a vote"));
                    self.voters.insert(id);
                    return Ok(());
                }
                Some(Response::Refused(reason)) if reason.contains("not a member") => {
                    return Err(format!("the acknowledged addition of m{id} is lost").into());
                }
                _ => tokio::time::sleep(Duration::from_millis(200)).await,
            }
        }
        self.note(format!("operator: m{id} stays a learner"));
        Ok(())
    }

    /// Removes a member permanently, after transferring leadership if it is the leader.
    async fn remove(&mut self, id: MemberId) {
        self.world.record(What::Leaves { member: id });
        loop {
            match self.insist(&Request::Remove { id }, 20).await {
                Some(Response::Done) => break,
                Some(Response::Refused(reason)) if reason.contains("not a member") => break,
                Some(_) => {
                    self.insist(&Request::Transfer, 5).await;
                }
                None => {}
            }
        }
        self.voters.remove(&id);
        self.note(format!("operator: m{id} is removed"));
        self.world.wish(OperatorRequest::Retire(id));
    }

    async fn replace(&mut self, id: MemberId) -> turmoil::Result {
        self.remove(id).await;
        self.grow().await
    }
}

#[cfg(test)]
mod tests {
    use turmoil::net::TcpListener;

    use super::*;
    use crate::call::{CLIENT_PORT, OPERATOR_HOST, host, receive, send};
    use crate::plan::{Choices, Plan};

    /// Acts as a leader whose learner 2 reports a rollback instead of catching up.
    async fn lead(world: World) -> turmoil::Result {
        let listener = TcpListener::bind(("0.0.0.0", CLIENT_PORT)).await?;
        loop {
            let (mut stream, _) = listener.accept().await?;
            let response = match receive(&mut stream).await? {
                Request::Promote { id: 2 } => {
                    world.note_rolled_back(2);
                    world.note_stopped(2, "the disk was rolled back".to_owned());
                    Response::Refused("the learner is behind".to_owned())
                }
                _ => Response::Done,
            };
            send(&mut stream, &response).await?;
        }
    }

    #[test]
    fn operator_replaces_a_learner_whose_disk_was_rolled_back() -> turmoil::Result {
        let world = World::new(Plan::of(0, Choices::default()));
        let mut operator = Operator {
            world: world.clone(),
            rng: Rng::new(0),
            voters: [1].into(),
            next_id: 2,
        };
        let mut simulation = turmoil::Builder::new().rng_seed(0).build();
        simulation.host(host(1), move || lead(world.clone()));
        simulation.client(OPERATOR_HOST, async move {
            operator.grow().await?;
            assert_eq!(operator.voters, [1, 3].into());
            let requests = operator.world.take_requests();
            assert!(requests.contains(&OperatorRequest::Retire(2)));
            Ok(())
        });
        simulation.run()
    }
}
