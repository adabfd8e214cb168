//! Signs certificates on the leader, and records each in the log before it is handed out.

use std::time::SystemTime;

use bytes::Bytes;
use caprock_master_state::audit::{self, Requester};
use caprock_master_state::machine::Leading;
use caprock_pki::client::{LEADER, role_to_proto};
use caprock_pki::{IdentityError, sha256};
use caprock_process::clock;
use caprock_proto::caprock::identity::{Issued, TrustBundle};
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{CertificateRecord, IssueCertificate};
use caprock_raft_store::{Leadership, ProposeError};
use caprock_registry::{Outcome, login_of};
use caprock_tls::{Identity, Role};
use tonic::Status;

use super::Pki;

/// A certificate to be issued.
#[derive(Debug)]
pub struct IssueRequest<'a> {
    pub role: Role,
    pub id: &'a str,
    pub names: &'a [String],
    /// The encoded certificate request; see `caprock_pki::Request`.
    pub request: &'a [u8],
    /// The ID of the join token. It is empty for a password, and for the renewal of a process.
    pub token: &'a str,
    /// The certificate that is being renewed.
    pub renews: Option<&'a CertificateRecord>,
    /// The requesting principal.
    pub principal: &'a str,
}

/// Signs a certificate, and returns it once it is committed.
pub async fn issue(pki: &Pki, wanted: IssueRequest<'_>) -> Result<Issued, Status> {
    check_leads(pki)?;
    let authority = pki.keystore.signing(pki).await.map_err(refused)?;
    let bundle = bundle(pki);
    let identity = Identity::new(&bundle.cluster, wanted.role, wanted.id)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    let now = SystemTime::now();
    let lifetime = pki.lifetime();
    let of_login = wanted.renews.filter(|_| wanted.role == Role::Operator);
    let login = of_login.map(login_of).cloned().unwrap_or_default();
    let (request, names) = (wanted.request, wanted.names);
    let signed = authority.sign_after(&login, request, &identity, names, now, lifetime);
    let signed = signed.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let issued = clock::wall();
    let signer = Bytes::from(sha256(authority.certificate()).to_vec());
    let record = CertificateRecord {
        serial: signed.serial.clone().into(),
        role: role_to_proto(wanted.role).into(),
        id: wanted.id.to_owned(),
        unconfirmed: wanted.renews.is_some_and(|it| it.authority != signer),
        authority: signer,
        key_hash: signed.key_hash.to_vec().into(),
        issued_ms: issued.0,
        ends_ms: issued.0 + i64::try_from(lifetime.as_millis()).unwrap_or(i64::MAX / 2),
        token: wanted.token.to_owned(),
        login,
        ..CertificateRecord::default()
    };
    let certificate = Some(record);
    let command = Command::IssueCertificate(IssueCertificate { certificate });
    propose(pki, wanted.principal, command).await?;
    let chain = signed.chain.iter().map(|der| Bytes::copy_from_slice(der));
    // A peer that has missed several rotations needs a link from each CA to the previous one.
    let registry = pki.published.registry();
    let between = registry.pki().authorities().iter().skip(1).rev().skip(1);
    let links = between
        .map(|it| it.cross_certificate.clone())
        .filter(|link| !link.is_empty());
    Ok(Issued {
        chain: chain.chain(links).collect(),
        trust: Some(bundle),
    })
}

/// Returns the CAs and revocations that this member knows.
pub(crate) fn bundle(pki: &Pki) -> TrustBundle {
    let registry = pki.published.registry();
    let logged = registry.pki();
    let authorities = logged.authorities().iter();
    TrustBundle {
        cluster: registry.cluster_id().unwrap_or_default().to_owned(),
        authorities: authorities.map(|it| it.certificate.clone()).collect(),
        revoked: logged.revoked().cloned().collect(),
        log_index: registry.applied(),
        ..TrustBundle::default()
    }
}

/// Writes a command to the log.
///
/// # Errors
/// Fails if the command is rejected, or this member is not the leader.
pub async fn propose(pki: &Pki, principal: &str, command: Command) -> Result<(), Status> {
    // The registry compares this time with the expiry of tokens and certificates.
    let mut entry = caprock_registry::entry(clock::wall(), command);
    principal.clone_into(&mut entry.principal);
    Requester::current().stamp(&mut entry);
    let proposed = pki.store.propose(audit::encode(&pki.store, entry)).await;
    match proposed {
        Ok(proposed) => match proposed.outcome {
            Outcome::Rejected(rejection) => Err(Status::permission_denied(rejection.to_string())),
            _ => Ok(()),
        },
        Err(ProposeError::NotLeader { .. }) => check_leads(pki).and(Err(Status::unavailable(
            "this member is no longer the leader: try again",
        ))),
        Err(error) => Err(Status::unavailable(error.to_string())),
    }
}

/// Checks that this member is the serving leader. The error names the leader.
pub fn check_leads(pki: &Pki) -> Result<(), Status> {
    let now = pki.store.current_leadership();
    if now.leading_term().is_some() {
        return pki
            .keys
            .check_leader()
            .map_err(|it| super::unlock::status_of(&it));
    }
    let mut status = Status::unavailable(match &now {
        Leadership::Following(leader) => format!("member {} leads", leader.member_id),
        _ => "there is no leader at the moment".to_owned(),
    });
    if let Some(leader) = now.leader()
        && let Ok(address) = leader.address.parse()
    {
        status.metadata_mut().insert(LEADER, address);
    }
    Err(status)
}

#[allow(clippy::needless_pass_by_value, reason = "`map_err` hands it over")]
pub(crate) fn refused(error: IdentityError) -> Status {
    Status::unavailable(error.to_string())
}
