//! Keeps the names of all members resolved. A follower has no reason to connect to another follower
//! before an election, and by then a name server may have died with the leader.

use std::time::Duration;

use caprock_master_state::machine::RegistryStore;
use caprock_raft_store::MemberStatus;
use caprock_resolver::Trouble;

/// How soon the name of a new member is looked up. The resolver decides when to repeat a lookup.
const INTERVAL: Duration = Duration::from_millis(250);

/// Runs until it is dropped.
pub(crate) async fn keep_resolved(store: &RegistryStore) {
    loop {
        for member in store.status().members {
            caprock_resolver::prefetch(&member.address);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Returns the addresses of the members whose names have this trouble.
pub(crate) fn with_trouble(members: &[MemberStatus], trouble: Trouble) -> Vec<String> {
    let addresses = members.iter().map(|member| &member.address);
    addresses
        .filter(|address| caprock_resolver::trouble(address) == Some(trouble))
        .cloned()
        .collect()
}
