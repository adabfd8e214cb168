//! A member's part as the application: like a master, it serves each leadership, and proposes only
//! in the one that it serves. Every proposal has a number, by which the oracles find it in the log.

use std::time::Duration;

use bytes::Bytes;
use caprock_raft_store::{LeadershipId, ProposeError, Proposed, Store};
use caprock_registry::Outcome;
use prost::Message;
use tokio::task::coop::unconstrained;

use crate::event::{Fate, What};
use crate::large_entries;
use crate::machine::Machine;
use crate::world::World;

/// The size of an encoded [`Stamp`].
pub const STAMP_BYTES: u64 = 10;

/// The number of a proposal. It follows the entry, whose decoder skips this field.
#[derive(Clone, PartialEq, Message)]
pub struct Stamp {
    #[prost(fixed64, optional, tag = "2001")]
    pub proposal: Option<u64>,
}

/// Serves each leadership of this member.
pub async fn serve(store: Store<Machine>, world: World) {
    let mut watch = store.leadership();
    let mut previous = None;
    loop {
        let own = watch.borrow_and_update().own();
        if let Some(leadership) = own.filter(|_| own != previous) {
            let member = store.id();
            world.record(What::Leads { member, leadership });
            store.serve(leadership.serial);
            if let Some(ended) = previous.replace(leadership) {
                tokio::spawn(propose_late(store.clone(), world.clone(), ended));
            }
        }
        if watch.changed().await.is_err() {
            return;
        }
    }
}

/// Submits a proposal that was queued until after its leadership.
async fn propose_late(store: Store<Machine>, world: World, ended: LeadershipId) {
    // The oracles get the result.
    drop(propose_in(&store, &world, ended, &large_entries::entry(u64::MAX, 100)).await);
}

/// Reports for how long this member has kept a leadership without its lease, once per second.
pub async fn watch_lease(store: Store<Machine>, world: World) {
    let (member, leadership) = (store.id(), store.leadership());
    let mut lease_lost_at_ms = None;
    loop {
        let has_lease = store.has_quorum_lease();
        world.set_lease(member, has_lease);
        if has_lease || leadership.borrow().own().is_none() {
            lease_lost_at_ms = None;
        } else {
            let for_ms = world.now_ms() - *lease_lost_at_ms.get_or_insert(world.now_ms());
            if for_ms > 0 && for_ms.is_multiple_of(1_000) {
                let leases = for_ms / world.timers(member).lease_ms();
                world.record(What::LeadsWithoutLease { member, leases });
            }
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Proposes an entry in the leadership that this member serves.
pub async fn propose(
    store: &Store<Machine>,
    world: &World,
    entry: &[u8],
) -> Result<Proposed<Outcome>, ProposeError> {
    let serving = store.leadership().borrow().serving();
    let Some(leadership) = serving else {
        let leader = store.status().leader;
        let leader = leader.filter(|it| it.member_id != store.id());
        return Err(ProposeError::NotLeader { leader });
    };
    propose_in(store, world, leadership, entry).await
}

async fn propose_in(
    store: &Store<Machine>,
    world: &World,
    leadership: LeadershipId,
    entry: &[u8],
) -> Result<Proposed<Outcome>, ProposeError> {
    let (member, proposal) = (store.id(), world.next_proposal());
    world.record(What::Proposed {
        member,
        leadership,
        proposal,
    });
    let stamp = Stamp {
        proposal: Some(proposal),
    };
    let command = Bytes::from([entry, &stamp.encode_to_vec()].concat());
    // As in a master, a proposal must not yield before it has its place in the order.
    let result = unconstrained(store.propose_in(leadership, command)).await;
    let fate = match &result {
        Ok(proposed) => Fate::Applied(proposed.index.0),
        Err(ProposeError::Unknown { .. }) => Fate::Unknown,
        Err(_) => Fate::NotLogged,
    };
    world.record(What::Resolved { proposal, fate });
    result
}
