//! Gives a certificate to an agent or a gateway that has joined through the wide opening, so that
//! it stays in the cluster when the opening is closed.

use caprock_model::AgentId;
use caprock_pki::request::key_hash;
use caprock_proto::caprock::identity::JoinRequest;
use caprock_tls::{Peer, Role};
use tonic::Status;

use super::Pki;

/// Returns the ID for the certificate, or `None` if the request needs another proof.
pub(super) fn admit(
    pki: &Pki,
    peer: &Peer,
    role: Role,
    request: &JoinRequest,
) -> Result<Option<String>, Status> {
    if !peer.is_open() || !request.token_id.is_empty() || !request.principal.is_empty() {
        return Ok(None);
    }
    let config = pki.published.config();
    match role {
        // With this flag, even an open agent needs a token.
        Role::Agent if !config.authenticate_agents => {}
        Role::Gateway if request.id.is_empty() => {
            return Ok(Some(uuid::Uuid::new_v4().to_string()));
        }
        _ => return Ok(None),
    }
    let registry = pki.published.registry();
    let agent = registry.agent(&AgentId::from(request.id.as_str()));
    let key = key_hash(&request.request);
    let key = key.map_err(|error| Status::invalid_argument(error.to_string()))?;
    // An agent repeats its request if the response was lost. A revoked one needs a token.
    let mut issued = registry.pki().certificates_of(request.role(), &request.id);
    let is_first = issued.all(|it| it.key_hash == key[..] && it.revoked_ms.is_none());
    let is_registered = agent.is_some_and(|it| !it.is_mesos());
    Ok((is_registered && is_first).then(|| request.id.clone()))
}
