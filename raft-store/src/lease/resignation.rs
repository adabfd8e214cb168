//! Ends the lease of a leader whose process is known to have exited, so that followers do not wait
//! for the lease to expire.
//!
//! A resignation is a leadership transfer to the member that was already the leader: followers drop
//! their promise not to vote, and no member is asked to take over. A resignation applies to one
//! term only, and a restarted member never leads the same term again, so a late delivery is
//! harmless.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use caprock_proto::caprock::raft as pb;
use caprock_tls::Tls;
use futures::future::join_all;
use serde::{Deserialize, Serialize};

use crate::MemberId;
use crate::engine::convert::vote_to_proto;
use crate::engine::types::Vote;
use crate::network::{Channels, Lane};
use crate::node::Node;
use crate::simulation::World;

/// The data that a leader passes to a separate process, which delivers the resignation after the
/// leader's process has exited.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resignation {
    cluster_id: String,
    epoch: u64,
    leader: MemberId,
    term: u64,
    followers: BTreeMap<MemberId, String>,
    /// After this time the lease has expired anyway.
    lease_ms: u64,
}

impl Resignation {
    /// Notifies the followers, and returns the errors for those that could not be reached. Call it
    /// only when the leader's process is known to have exited, because a live leader serves reads
    /// under its lease.
    pub async fn deliver(
        &self,
        tls: Option<&Tls>,
        world: Option<Arc<dyn World>>,
    ) -> BTreeMap<MemberId, anyhow::Error> {
        let lease = Duration::from_millis(self.lease_ms);
        let channels = &Channels::new(lease, tls, world);
        let tell = async |to: MemberId, address: &str| {
            let mut client = channels.client(address, Lane::Control)?;
            tokio::time::timeout(lease, client.transfer_leader(self.message(to))).await??;
            anyhow::Ok(())
        };
        let followers = self.followers.iter();
        let reported = followers
            .map(|(id, address)| async move { Some((*id, tell(*id, address).await.err()?)) });
        join_all(reported).await.into_iter().flatten().collect()
    }

    fn message(&self, to: MemberId) -> pb::TransferLeaderRequest {
        pb::TransferLeaderRequest {
            header: Some(pb::Header {
                cluster_id: self.cluster_id.clone(),
                from: self.leader,
                to,
                epoch: self.epoch,
                ..pb::Header::default()
            }),
            from_leader: Some(vote_to_proto(&Vote::new_committed(self.term, self.leader))),
            to: self.leader,
            last_log_id: None,
        }
    }
}

impl Node {
    pub(crate) fn resignation(&self) -> Option<Resignation> {
        let term = self.published.leadership().own()?.term;
        let status = self.current_status();
        let others = status.members.into_iter().filter(|it| it.id != self.id());
        let followers: BTreeMap<_, _> = others.map(|it| (it.id, it.address)).collect();
        (!followers.is_empty()).then(|| Resignation {
            cluster_id: status.cluster_id,
            epoch: status.epoch,
            leader: self.id(),
            term,
            followers,
            lease_ms: self.options.lease_ms(),
        })
    }
}
