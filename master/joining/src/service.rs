//! Connects joins to a running master: its gRPC service for identities, and its background tasks.

use std::sync::Arc;

use caprock_master_keys::pki::Pki;
use caprock_master_keys::pki::grpc::Joins;
use caprock_master_keys::pki::issue::check_leads;
use caprock_master_keys::secrets::SecretStore;
use caprock_process::supervise;
use caprock_proto::caprock::identity::{
    CompareSettingsRequest, CompareSettingsResponse, CreateTokenRequest, JoinQuorumRequest,
    JoinQuorumResponse,
};
use caprock_proto::caprock::registry::QuorumPlace;
use caprock_tls::Peer;
use futures::future::BoxFuture;
use tokio::task::JoinSet;
use tonic::Status;

use crate::{Comparisons, Probation, admission, comparisons, progress};

/// The parts of the master that joins use.
#[derive(Debug)]
pub struct Joining {
    pub pki: Arc<Pki>,
    pub secrets: Arc<SecretStore>,
    pub comparisons: Arc<Comparisons>,
    pub probation: Arc<Probation>,
}

/// Adds the task that follows this master's own join to `chores`.
pub fn start(chores: &mut JoinSet<()>, joining: &Joining) {
    let (parts, probation) = (Arc::clone(&joining.secrets), Arc::clone(&joining.probation));
    let follow = move || progress::run(Arc::clone(&parts), Arc::clone(&probation));
    chores.spawn(supervise::restarting("joining", follow));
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

    fn compare_settings(
        &self,
        request: &CompareSettingsRequest,
    ) -> Result<CompareSettingsResponse, Status> {
        check_leads(&self.pki)?;
        let (member, members) = (request.member_id, self.pki.store.status().members);
        if !members.iter().any(|it| it.id == member) {
            return Err(Status::not_found(format!("{member} is not a member")));
        }
        let ours = comparisons::fingerprints(&self.secrets.access);
        let differing_flags = self
            .comparisons
            .compare(member, &ours, &request.fingerprints);
        Ok(CompareSettingsResponse { differing_flags })
    }
}
