//! A simulated scheduler. It runs one operation at a time, and retries each with the same
//! idempotency key until its outcome is known.

use std::io;
use std::time::Duration;

use caprock_raft_store::MemberId;
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use crate::call::{Operation, Request, Response, ask};
use crate::event::{Answer, What};
use crate::plan::{MEMBERS_MAX, Scenario};
use crate::rng::Rng;
use crate::rolling::Fleet;
use crate::workload::Workload;
use crate::world::World;

/// The percentage of operations that are sent several times concurrently.
const DUPLICATED_PERCENT: u64 = 30;

/// Runs a client until its last operation has finished.
pub async fn run(client: u64, world: World) -> turmoil::Result {
    let plan = world.plan();
    let mut rng = Rng::new(plan.seed).fork(100 + client);
    let mut workload = Workload::new(client, rng.fork(1));
    let mut target = 1 + client % plan.members;
    // Acknowledged entries renew a lease too, so only a light load depends on heartbeats.
    let is_light = matches!(
        plan.scenario,
        Scenario::LongRoundTrips | Scenario::RollingUpdate
    );
    let pause_max_ms = if is_light { 1_500 } else { 40 };
    let is_rolling = || plan.scenario == Scenario::RollingUpdate && world.idle_clients() == 0;
    let fleet = world.fleet();
    while world.now_ms() < plan.workload_end_ms || is_rolling() {
        let operation = workload.next(world.now_ms());
        world.record(What::Invoked(operation.clone()));
        // A deposed leader gets few reads from clients that follow redirects.
        if operation.role.is_some() && rng.chance(50) {
            target = any_member(&fleet, plan.members, &mut rng);
        }
        let answer = until_known(&operation, &fleet, &mut target, &mut rng).await;
        workload.ended(&answer);
        world.record(What::Answered {
            key: operation.key,
            answer,
        });
        tokio::time::sleep(Duration::from_millis(rng.between(0, pause_max_ms))).await;
    }
    world.note_client_idle();
    Ok(())
}

/// Sends a request several times concurrently, like a client that retries without waiting for a
/// response. The first outcome counts.
async fn ask_concurrently(id: MemberId, request: &Request, times: u64) -> io::Result<Response> {
    let mut answers: FuturesUnordered<_> = (0..times).map(|_| ask(id, request)).collect();
    let mut last = Err(io::ErrorKind::TimedOut.into());
    while let Some(answer) = answers.next().await {
        last = answer;
        if let Ok(Response::Written { .. } | Response::Read { .. }) = last {
            break;
        }
    }
    last
}

/// Picks a machine of the group, or one of the first IDs if there is no group to ask.
fn any_member(fleet: &Fleet, last: MemberId, rng: &mut Rng) -> MemberId {
    rng.pick(&fleet.ids())
        .unwrap_or_else(|| rng.between(1, last))
}

async fn until_known(
    operation: &Operation,
    fleet: &Fleet,
    target: &mut MemberId,
    rng: &mut Rng,
) -> Answer {
    let times = if rng.chance(DUPLICATED_PERCENT) {
        rng.between(2, 6)
    } else {
        1
    };
    loop {
        match ask_concurrently(*target, &operation.request, times).await {
            Ok(Response::Written {
                index,
                first,
                rejection,
            }) => {
                return Answer::Written {
                    index,
                    first,
                    rejection,
                };
            }
            Ok(Response::Read { applied, weight }) => return Answer::Read { applied, weight },
            Ok(Response::NotLeader(Some(leader))) if leader != *target => *target = leader,
            Ok(_) | Err(_) => *target = any_member(fleet, MEMBERS_MAX, rng),
        }
        tokio::time::sleep(Duration::from_millis(rng.between(5, 60))).await;
    }
}
