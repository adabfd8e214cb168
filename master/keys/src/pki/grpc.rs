//! The gRPC service for certificates, join tokens and CAs. `crate::pki` makes the decisions.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use caprock_model::DurationMs;
use caprock_pki::client::{role_from_proto, role_to_proto};
use caprock_pki::{JoinToken, UnlockKey, sha256};
use caprock_process::clock;
use caprock_proto::caprock::identity::identities_server;
use caprock_proto::caprock::identity::identities_server::IdentitiesServer;
use caprock_proto::caprock::identity::{
    AppointRequest, AppointResponse, CreateTokenRequest, CreateTokenResponse, Issued,
    JoinQuorumRequest, JoinQuorumResponse, JoinRequest, ListCertificatesRequest,
    ListCertificatesResponse, ListTokensRequest, ListTokensResponse, RenewRequest,
    RevokeCertificatesRequest, RevokeCertificatesResponse, RevokeTokenRequest, RevokeTokenResponse,
    RotateAuthorityRequest, RotateAuthorityResponse, SnapshotKeyRequest, SnapshotKeyResponse,
    TrustBundle, TrustRequest, UnlockKeyRequest, UnlockKeyResponse,
};
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{
    AuthorityRecord, CertificateRecord, CreateJoinToken, JoinTokenRecord, QuorumPlace,
    RevokeCertificates, RevokeJoinToken,
};
use caprock_raft_store::Purpose;
use caprock_tls::{Identity, Peer, Role};
use futures::future::BoxFuture;
use futures::{Stream, StreamExt};
use tokio_stream::wrappers::WatchStream;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::pki::administrators::{self, Condition};
use crate::pki::issue::{IssueRequest, bundle, check_leads, issue, propose, refused};
use crate::pki::{Pki, enrollment, logins, names, open_join, tokens};
use crate::secrets::{self, SecretError, SecretStore};

/// The maximum lifetime of a join token.
const TOKEN_LIFETIME_MAX: DurationMs = DurationMs::from_secs(366 * 24 * 60 * 60);

/// The calls of the service that add a master to the quorum. `caprock-master-joining` implements
/// them, and depends on this crate for certificates.
pub trait Joins: std::fmt::Debug + Send + Sync {
    /// Checks a request for a token that changes the members, and returns the place that it gives.
    fn check_new_token(
        &self,
        caller: (&Peer, &str),
        request: &CreateTokenRequest,
        place: QuorumPlace,
    ) -> Result<QuorumPlace, Status>;

    /// Gives the holder of a token its ID and its certificate, and adds it to the members.
    fn admit<'a>(
        &'a self,
        peer: &'a Peer,
        request: JoinQuorumRequest,
    ) -> BoxFuture<'a, Result<JoinQuorumResponse, Status>>;
}

/// Serves `caprock.identity.Identities`.
#[derive(Debug, Clone)]
pub struct CertificateService {
    pki: Arc<Pki>,
    secrets: Arc<SecretStore>,
    joins: Arc<dyn Joins>,
}

impl CertificateService {
    /// Creates the service for this master.
    pub fn new(pki: Arc<Pki>, secrets: Arc<SecretStore>, joins: Arc<dyn Joins>) -> Self {
        Self {
            pki,
            secrets,
            joins,
        }
    }

    /// Adds this service to the master's routes.
    pub fn add_to(self, routes: Routes) -> Routes {
        routes.add_service(IdentitiesServer::new(self))
    }

    /// Generates a token that pins the CA. One for the quorum also works in a cluster without.
    async fn new_token(&self, adds_member: bool) -> Result<JoinToken, Status> {
        let keystore = &self.pki.keystore;
        if adds_member && !keystore.are_managed() {
            return JoinToken::for_member(None).map_err(refused);
        }
        let authority = keystore.signing(&self.pki).await.map_err(|error| {
            // The client would retry, and report only the last master that it asked.
            if self.pki.keys.needs.is_stuck() {
                Status::invalid_argument(error.to_string())
            } else {
                refused(error)
            }
        })?;
        let token = if adds_member {
            JoinToken::for_member(Some(authority.certificate()))
        } else {
            JoinToken::new(authority.certificate())
        };
        token.map_err(refused)
    }
}

fn peer<T>(request: &Request<T>) -> Result<&Peer, Status> {
    let peer = request.extensions().get::<Peer>();
    peer.ok_or_else(|| Status::internal("the request has no peer"))
}

/// Returns the principal of a caller that must be an operator. A master's certificate also
/// qualifies, and so does a password over TLS.
fn operator<T>(request: &Request<T>) -> Result<String, Status> {
    let peer = peer(request)?;
    let denied = |error: String| Status::permission_denied(error);
    let requester = caprock_master_state::audit::Requester::current();
    let user = requester.authenticated().filter(|_| peer.is_encrypted);
    match (peer.identity(), user) {
        (None, Some(user)) => Ok(user.to_owned()),
        (Some(identity), _) => {
            let allowed = peer.check_role(&[Role::Operator, Role::Master]);
            allowed.map_err(|error| denied(error.to_string()))?;
            Ok(principal(identity))
        }
        (None, None) if peer.is_local && peer.mode != caprock_tls::Mode::Require => {
            Ok(String::new())
        }
        (None, None) => Err(denied(
            "only operators may do this: log in with `caprock login`, or run the command on a \
             master's machine, as a user who can read its data directory"
                .to_owned(),
        )),
    }
}

/// Returns the principal that is recorded in the log.
fn principal(identity: &Identity) -> String {
    match identity.role() {
        Role::Operator => identity.id().to_owned(),
        role => format!("{role}-{}", identity.id()),
    }
}

/// Reports an incomplete rotation. The client repeats it by itself only if that can help.
fn rotated_in_part(what: &str, error: &SecretError) -> Status {
    let text = format!(
        "the CA was rotated, but the key of the {what} was not, so run the command again: {error}"
    );
    match error {
        SecretError::Log(_) => Status::unavailable(text),
        SecretError::Sharing(error) if error.is_temporary() => Status::unavailable(text),
        _ => Status::invalid_argument(text),
    }
}

fn without_key(record: &AuthorityRecord) -> AuthorityRecord {
    AuthorityRecord {
        sealed_key: Bytes::new(),
        ..record.clone()
    }
}

#[tonic::async_trait]
impl identities_server::Identities for CertificateService {
    type TrustStream = Pin<Box<dyn Stream<Item = Result<TrustBundle, Status>> + Send>>;

    async fn trust(
        &self,
        request: Request<TrustRequest>,
    ) -> Result<Response<Self::TrustStream>, Status> {
        let pki = Arc::clone(&self.pki);
        let shown = peer(&request)?.certificate.clone();
        let changes = WatchStream::new(pki.published.pki());
        let bundles = changes.map(move |logged| {
            let mut bundle = bundle(&pki);
            if let Some(certificate) = &shown
                && let Some(identity) = &certificate.identity
            {
                let (role, serial) = (
                    role_to_proto(identity.role()),
                    certificate.serial.as_bytes(),
                );
                if logged.certificate(role, identity.id(), serial).is_none() {
                    bundle.unrecorded_serial = Bytes::copy_from_slice(serial);
                }
            }
            Ok(bundle)
        });
        Ok(Response::new(Box::pin(bundles)))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<Issued>, Status> {
        let peer = peer(&request)?.clone();
        let (address, request) = (peer.address.ip(), request.into_inner());
        check_leads(&self.pki)?;
        let role = role_from_proto(request.role())
            .ok_or_else(|| Status::invalid_argument("the request does not name a role"))?;
        let id = match open_join::admit(&self.pki, &peer, role, &request)? {
            Some(id) => id,
            None => enrollment::admit(&self.pki, role, &request).await?,
        };
        let names = names::granted(&self.pki, role, &request.names, address).await;
        let wanted = IssueRequest {
            role,
            id: &id,
            names: &names,
            request: &request.request,
            token: &request.token_id,
            renews: None,
            principal: &request.principal,
        };
        let issued = issue(&self.pki, wanted).await?;
        tracing::info!(from = %address, %role, id, "issued a certificate for a join request");
        Ok(Response::new(issued))
    }

    async fn join_quorum(
        &self,
        request: Request<JoinQuorumRequest>,
    ) -> Result<Response<JoinQuorumResponse>, Status> {
        let peer = peer(&request)?.clone();
        let admitted = self.joins.admit(&peer, request.into_inner());
        admitted.await.map(Response::new)
    }

    async fn renew(&self, request: Request<RenewRequest>) -> Result<Response<Issued>, Status> {
        let pki = &*self.pki;
        let peer = peer(&request)?.clone();
        let (Some(certificate), Some(identity)) = (&peer.certificate, peer.identity()) else {
            return Err(Status::unauthenticated(
                "renewal requires the current certificate, but none was presented",
            ));
        };
        check_leads(pki)?;
        let (role, id) = (identity.role(), identity.id());
        let registry = pki.published.registry_to_keep();
        let serial = certificate.serial.as_bytes();
        let record = registry.pki().certificate(role_to_proto(role), id, serial);
        let present = match record {
            Some(record) if record.revoked_ms.is_none() => CertificateRecord::clone(record),
            // Masters sign their first certificates themselves.
            None if role == Role::Master => CertificateRecord::default(),
            None if caprock_master_access::is_own(&pki.published, identity) => {
                enrollment::adopt(pki, identity, certificate).await?
            }
            _ => {
                return Err(Status::permission_denied(format!(
                    "the certificate of {identity} is revoked or from an external PKI: join again \
                     with a token from `caprock token create --role {role}`"
                )));
            }
        };
        let (request, by) = (request.into_inner(), principal(identity));
        if role == Role::Operator {
            let issued = logins::renew(pki, &present, &request.request).await?;
            return Ok(Response::new(issued));
        }
        if role == Role::Master && !request.operator.is_empty() {
            let name = &request.operator;
            let issued = logins::start(pki, &by, name, &request.request).await?;
            administrators::appoint(&self.secrets, &by, name, Condition::WithoutAclFile).await?;
            return Ok(Response::new(issued));
        }
        let new_id = if role == Role::Agent && request.as_new_agent {
            enrollment::successor_of(&registry, id)?
        } else {
            id.to_owned()
        };
        let names = names::granted(pki, role, &request.names, peer.address.ip()).await;
        let wanted = IssueRequest {
            role,
            id: &new_id,
            names: &names,
            request: &request.request,
            token: "",
            renews: Some(&present),
            principal: &by,
        };
        let issued = issue(pki, wanted).await?;
        if role == Role::Agent && new_id != id {
            // One certificate must not be used to create a second new agent.
            let cause = format!("succeeded by agent {new_id}");
            enrollment::revoke(pki, role_to_proto(role), id, Bytes::new(), &cause).await?;
        }
        Ok(Response::new(issued))
    }

    async fn appoint(
        &self,
        request: Request<AppointRequest>,
    ) -> Result<Response<AppointResponse>, Status> {
        // The access table also admits a peer of the wide opening that has no certificate.
        let identity = peer(&request)?.identity();
        let master = identity.filter(|it| it.role() == Role::Master);
        let by = master.map(principal).ok_or_else(|| {
            Status::permission_denied("only the holder of a master's certificate may do this")
        })?;
        check_leads(&self.pki)?;
        let name = &request.get_ref().principal;
        administrators::appoint(&self.secrets, &by, name, Condition::Always).await?;
        Ok(Response::new(AppointResponse {}))
    }

    async fn unlock_key(
        &self,
        request: Request<UnlockKeyRequest>,
    ) -> Result<Response<UnlockKeyResponse>, Status> {
        let peer = peer(&request)?;
        let denied = |text: String| Status::permission_denied(text);
        if !peer.is_encrypted {
            return Err(denied("the unlock key is sent over TLS only".to_owned()));
        }
        peer.check_role(&[Role::Master])
            .map_err(|error| denied(error.to_string()))?;
        // If TLS is not required, a member can be identified only by its address.
        let from = peer.address.ip().to_canonical().to_string();
        if peer.identity().is_none() && !names::member_hosts(&self.pki.store).await.contains(&from)
        {
            return Err(denied(format!(
                "no member of the quorum has the address {}: start this master with a token of \
                 `caprock token create --role master`",
                peer.address.ip()
            )));
        }
        let keys = self.pki.keys.keyring.stored(Purpose::Ca);
        if keys.is_empty() {
            return Err(Status::failed_precondition(
                "this master stores no unlock key; if it is held externally, start every master \
                 with the same --unlock-key-file",
            ));
        }
        let keys = keys.iter();
        let keys = keys.map(|key| Bytes::copy_from_slice(key.as_bytes()));
        let keys = keys.collect();
        Ok(Response::new(UnlockKeyResponse { keys }))
    }

    async fn snapshot_key(
        &self,
        request: Request<SnapshotKeyRequest>,
    ) -> Result<Response<SnapshotKeyResponse>, Status> {
        let principal = operator(&request)?;
        let (peer, request) = (peer(&request)?, request.get_ref());
        let wants_ca = !request.sealed_key.is_empty();
        // A cluster without TLS has no CA, but may have secrets.
        if !peer.is_encrypted && (wants_ca || !peer.is_local) {
            return Err(Status::permission_denied(
                "the unlock key is sent over TLS only",
            ));
        }
        let keystore = &self.pki.keystore;
        let key = wants_ca.then(|| keystore.key_for_backup(&request.sealed_key));
        let key = key.transpose().map_err(refused)?.flatten();
        let secret_keys = secrets::keys_for_backup(&self.secrets, &request.secret_key_ids).await;
        if key.is_some() || !secret_keys.is_empty() {
            tracing::info!(principal, "exported the keys for a snapshot");
        }
        let bytes = |key: &UnlockKey| Bytes::copy_from_slice(key.as_bytes());
        Ok(Response::new(SnapshotKeyResponse {
            key: key.as_ref().map(bytes).unwrap_or_default(),
            secret_keys: secret_keys.iter().map(bytes).collect(),
        }))
    }

    async fn create_token(
        &self,
        request: Request<CreateTokenRequest>,
    ) -> Result<Response<CreateTokenResponse>, Status> {
        let CreateTokenRequest {
            lifetime_ms,
            uses,
            place,
            ..
        } = *request.get_ref();
        // Without TLS, a token grants no more than the `quorum add` of the same caller.
        let peer = peer(&request)?;
        let principal = if place.is_some() && peer.mode == caprock_tls::Mode::Off {
            let requester = caprock_master_state::audit::Requester::current();
            requester.authenticated().unwrap_or_default().to_owned()
        } else {
            operator(&request)?
        };
        let (role, name) = (request.get_ref().role(), request.get_ref().name.clone());
        check_leads(&self.pki)?;
        let check = |it| {
            self.joins
                .check_new_token((peer, &principal), request.get_ref(), it)
        };
        let place = place.map(check).transpose()?;
        if !name.is_empty() {
            let valid = Identity::of_any_cluster(Role::Operator, &name);
            valid.map_err(|error| Status::invalid_argument(error.to_string()))?;
        }
        let token = self.new_token(place.is_some()).await?;
        let lifetime = i64::try_from(lifetime_ms).map_or(TOKEN_LIFETIME_MAX, DurationMs);
        if lifetime > TOKEN_LIFETIME_MAX || lifetime <= DurationMs::ZERO || uses == 0 {
            let text = "a token needs at least one use and a lifetime between 1 ms and one year";
            return Err(Status::invalid_argument(text));
        }
        let now = clock::wall();
        let registry = self.pki.published.registry_to_keep();
        let mut authorities = registry.pki().authorities().iter();
        let pinned = authorities.find(|it| token.pins(&it.certificate));
        let authority = pinned.map(|it| sha256(&it.certificate).to_vec());
        let record = JoinTokenRecord {
            authority: authority.unwrap_or_default().into(),
            id: token.id(),
            secret_hash: sha256(token.secret().as_bytes()).to_vec().into(),
            role: role.into(),
            created_ms: now.0,
            ends_ms: (now + lifetime).0,
            uses,
            name,
            place,
            ..JoinTokenRecord::default()
        };
        let create = CreateJoinToken {
            token: Some(record.clone()),
        };
        propose(&self.pki, &principal, Command::CreateJoinToken(create)).await?;
        Ok(Response::new(CreateTokenResponse {
            token: token.to_string(),
            record: Some(record),
        }))
    }

    async fn list_tokens(
        &self,
        request: Request<ListTokensRequest>,
    ) -> Result<Response<ListTokensResponse>, Status> {
        operator(&request)?;
        let registry = self.pki.published.registry_to_keep();
        let tokens = tokens::valid(registry.pki()).into_iter();
        let tokens = tokens.map(|token| JoinTokenRecord {
            secret_hash: Bytes::new(),
            claimant: Bytes::new(),
            claims: Vec::new(),
            ..token
        });
        let tokens = tokens.collect();
        Ok(Response::new(ListTokensResponse { tokens }))
    }

    async fn revoke_token(
        &self,
        request: Request<RevokeTokenRequest>,
    ) -> Result<Response<RevokeTokenResponse>, Status> {
        let principal = operator(&request)?;
        check_leads(&self.pki)?;
        let id = request.into_inner().id;
        let command = Command::RevokeJoinToken(RevokeJoinToken { id });
        propose(&self.pki, &principal, command).await?;
        Ok(Response::new(RevokeTokenResponse {}))
    }

    async fn list_certificates(
        &self,
        request: Request<ListCertificatesRequest>,
    ) -> Result<Response<ListCertificatesResponse>, Status> {
        operator(&request)?;
        let registry = self.pki.published.registry_to_keep();
        let identities = registry.pki();
        let now = clock::wall().0;
        let certificates = identities.certificates();
        let certificates = certificates.filter(|record| record.ends_ms > now);
        let authorities = identities.authorities().iter().map(without_key);
        Ok(Response::new(ListCertificatesResponse {
            certificates: certificates.map(|it| (**it).clone()).collect(),
            authorities: authorities.collect(),
        }))
    }

    async fn revoke_certificates(
        &self,
        request: Request<RevokeCertificatesRequest>,
    ) -> Result<Response<RevokeCertificatesResponse>, Status> {
        let principal = operator(&request)?;
        check_leads(&self.pki)?;
        let RevokeCertificatesRequest { serial, role, id } = request.into_inner();
        let command = Command::RevokeCertificates(RevokeCertificates {
            serial,
            role,
            id,
            cause: match principal.is_empty() {
                true => "revoked by an operator".to_owned(),
                false => format!("revoked by {principal}"),
            },
        });
        propose(&self.pki, &principal, command).await?;
        Ok(Response::new(RevokeCertificatesResponse {}))
    }

    async fn rotate_authority(
        &self,
        request: Request<RotateAuthorityRequest>,
    ) -> Result<Response<RotateAuthorityResponse>, Status> {
        let principal = operator(&request)?;
        check_leads(&self.pki)?;
        let keep = i64::try_from(request.get_ref().keep_old_ms).unwrap_or(i64::MAX / 4);
        let rotated = self
            .pki
            .keystore
            .rotate(&self.pki, &principal, DurationMs(keep));
        Box::pin(rotated).await?;
        let rotated = secrets::rotate_key(&self.secrets).await;
        rotated.map_err(|error| rotated_in_part("secrets", &error))?;
        // The new signing key must not be encrypted with the old key of the secrets.
        let keep = std::time::Duration::from_millis(keep.unsigned_abs());
        let rotated = secrets::identity::rotate(&self.secrets, keep, &principal);
        let rotated = Box::pin(rotated).await;
        rotated.map_err(|error| rotated_in_part("tokens", &error))?;
        let registry = self.pki.published.registry_to_keep();
        let authority = registry.pki().authorities().last().map(without_key);
        Ok(Response::new(RotateAuthorityResponse {
            authority,
            unreadable_secrets: secrets::count_unreadable(&self.secrets),
        }))
    }
}
