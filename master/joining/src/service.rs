//! Connects joins to a running master: its gRPC service for identities, and its background tasks.

use std::sync::Arc;
use std::time::Duration;

use caprock_master_keys::pki::Pki;
use caprock_master_keys::pki::grpc::Joins;
use caprock_master_keys::secrets::SecretStore;
use caprock_process::supervise;
use caprock_proto::caprock::identity::{CreateTokenRequest, JoinQuorumRequest, JoinQuorumResponse};
use caprock_proto::caprock::registry::QuorumPlace;
use caprock_registry::Feature;
use caprock_tls::Peer;
use futures::future::BoxFuture;
use tokio::task::JoinSet;
use tonic::Status;

use crate::{admission, newcomer, permit, progress};

/// The interval between checks whether a reusable token is valid.
const PAUSE: Duration = Duration::from_millis(500);

/// The parts of the master that joins use.
#[derive(Debug)]
pub struct Joining {
    pub pki: Arc<Pki>,
    pub secrets: Arc<SecretStore>,
    pub trees: Arc<caprock_master_store::Store>,
}

/// Adds the tasks that follow this master's own join and the reusable tokens to `chores`.
pub fn start(chores: &mut JoinSet<()>, joining: &Arc<Joining>) {
    if newcomer::begin(joining) {
        let joining = Arc::clone(joining);
        let wait = move || newcomer::run(Arc::clone(&joining));
        chores.spawn(supervise::restarting("first readiness", wait));
    }
    let pki = Arc::clone(&joining.pki);
    let follow = move || progress::run(Arc::clone(&pki));
    chores.spawn(supervise::restarting("joining", follow));
    let pki = Arc::clone(&joining.pki);
    let allow = move || allow_evictions(Arc::clone(&pki));
    chores.spawn(supervise::restarting("evictions", allow));
}

/// Lets the leader evict failed members, and take offered votes, only while new masters can join
/// without an operator.
async fn allow_evictions(pki: Arc<Pki>) {
    loop {
        let tokens = permit::reusable_tokens(pki.published.registry_to_keep().pki());
        let has_template = !tokens.is_empty();
        let has_offers = Feature::VoteOffers.is_in(pki.store.common_revision());
        pki.store.set_evicts(has_template);
        pki.store.set_takes_offers(has_template && has_offers);
        tokio::time::sleep(PAUSE).await;
    }
}

impl Joins for Joining {
    fn check_new_token(
        &self,
        caller: (&Peer, &str),
        request: &CreateTokenRequest,
        place: QuorumPlace,
    ) -> Result<QuorumPlace, Status> {
        admission::check_new_token(&self.pki, &self.secrets.access, caller, request, place)
    }

    fn admit<'a>(
        &'a self,
        peer: &'a Peer,
        request: JoinQuorumRequest,
    ) -> BoxFuture<'a, Result<JoinQuorumResponse, Status>> {
        Box::pin(admission::admit(&self.pki, peer, request))
    }
}
