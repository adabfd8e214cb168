//! A member of the scenario `recovery`. Like a master, it accepts changes only while the store
//! says that it may serve.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use caprock_raft_store::{MemberId, Options, Store};
use turmoil::net::TcpListener;

use super::site::{Agents, Host, Site};
use crate::call::{PEER_PORT, address};
use crate::machine::Machine;
use crate::world::World;
use crate::{large_entries, member};

/// The interval between changes, and between reports to the agents.
const INTERVAL: Duration = Duration::from_millis(20);

/// Runs the member with this ID on a machine, until it stops by itself.
pub async fn run(id: MemberId, machine: Host, world: World, site: Site) -> turmoil::Result {
    let peers = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PEER_PORT)).await?;
    let mut options = Options {
        address: address(machine),
        data_dir: world.life(machine).0,
        world: Some(world.surroundings(machine)),
        witnesses: Some(Arc::new(Agents {
            site: site.clone(),
            seen_from: machine,
        })),
        ..member::options(id, &world)
    };
    options.members.insert(id, address(machine));
    let stop = |reason: &str| {
        site.note_stop(world.now_ms(), machine, &member::without_path(reason));
    };
    let store = match Store::open(options, Machine::new(id, world.clone())).await {
        Ok(store) => store,
        Err(error) => {
            stop(&error.to_string());
            return Ok(());
        }
    };
    let server = tonic::transport::Server::builder().add_routes(store.routes());
    let server = tokio::spawn(server.serve_with_incoming(member::incoming(peers)));
    let serves = || store.leadership().borrow().own().is_some();
    let announce = async {
        loop {
            site.set_serving(machine, serves().then(|| store.claim()));
            tokio::time::sleep(INTERVAL).await;
        }
    };
    let write = async {
        for number in 0..u64::MAX {
            if serves()
                && store
                    .propose(large_entries::entry(number, 64))
                    .await
                    .is_ok()
            {
                site.note_accepted(world.now_ms(), store.epoch());
            }
            tokio::time::sleep(INTERVAL * 5).await;
        }
    };
    tokio::select! {
        biased;
        reason = store.failed() => stop(&reason),
        () = announce => {}
        () = write => {}
    }
    server.abort();
    store.shutdown().await;
    Ok(())
}
