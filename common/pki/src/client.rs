//! The client that fetches trusted CAs and certificates from the masters.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use caprock_proto::caprock::identity::identities_client::IdentitiesClient;
use caprock_proto::caprock::identity::{
    Issued, JoinQuorumRequest, JoinQuorumResponse, JoinRequest, RenewRequest, TrustBundle,
    TrustRequest,
};
use caprock_proto::caprock::registry::IdentityRole;
use caprock_tls::{Identity, Material, Mode, Role, Serial, Tls};
use rustls::pki_types::CertificateDer;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};

use crate::{IdentityError, JoinToken, LocalCertificate, Request, sha256};

/// The metadata key in which a follower returns the leader's address.
pub const LEADER: &str = "caprock-leader";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay between attempts to join.
const RETRY: Duration = Duration::from_secs(1);
/// How often a process logs that it is still waiting.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The masters' addresses and the connector that reaches them.
#[derive(Debug, Clone)]
pub struct Masters {
    /// Their addresses, as `host:port`.
    pub addresses: Vec<String>,
    pub tls: Tls,
}

/// The process or operator that requests a certificate.
#[derive(Debug, Clone)]
pub struct Applicant {
    pub role: Role,
    /// Its previous or requested ID. If there is none, the masters choose one.
    pub id: Option<String>,
    /// Hosts and IP addresses at which clients reach it.
    pub names: Vec<String>,
}

/// How an applicant authenticates to the masters.
#[derive(Debug, Clone, Copy)]
pub enum Proof<'a> {
    Token(&'a JoinToken),
    /// Its address is within the wide opening. It trusts the CA that the masters name.
    Opening,
    /// An operator's credentials. `authority` is the expected `fingerprint` of the masters' CA.
    Credentials {
        principal: &'a str,
        secret: &'a str,
        authority: &'a str,
    },
}

/// Returns a CA's fingerprint for display.
pub fn fingerprint(authority: &[u8]) -> String {
    hex::encode(sha256(authority))
}

impl Masters {
    /// Returns masters that are trusted if one of these CAs has signed their certificates. The
    /// connections present no certificate.
    ///
    /// # Errors
    /// Fails if the certificate of a CA is invalid.
    pub fn of_authorities(
        addresses: Vec<String>,
        authorities: Vec<CertificateDer<'static>>,
    ) -> Result<Self, IdentityError> {
        let tls = trusting(authorities)?;
        Ok(Self { addresses, tls })
    }

    /// Connects to one master.
    ///
    /// # Errors
    /// Fails if the master is unreachable or has the wrong identity.
    pub async fn connect(&self, address: &str) -> Result<IdentitiesClient<Channel>, Status> {
        // Operators may write the scheme, but on cluster links the TLS mode selects the protocol.
        let address = address.strip_prefix("https://").unwrap_or(address);
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|_| Status::invalid_argument(format!("invalid address '{address}'")))?
            .http2_keep_alive_interval(CALL_TIMEOUT)
            .keep_alive_while_idle(true);
        let connector = self.tls.link(Role::Master).with_timeout(CONNECT_TIMEOUT);
        let channel = connector.channel(endpoint).await;
        let channel = channel.map_err(|error| {
            let source = std::error::Error::source(&error);
            Status::unavailable(source.map_or_else(|| error.to_string(), ToString::to_string))
        })?;
        Ok(IdentitiesClient::new(channel))
    }

    /// Makes a call that the leader answers.
    ///
    /// # Errors
    /// Fails if the leader rejects the call, or if no leader is known.
    pub async fn ask_leader<Q, T, F>(
        &self,
        request: &Q,
        call: impl Fn(IdentitiesClient<Channel>, Q) -> F,
    ) -> Result<T, IdentityError>
    where
        Q: Clone,
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let mut next: VecDeque<String> = servers(&self.addresses).await.into();
        let mut asked = BTreeSet::new();
        let (mut last, mut leaderless) = ("no master address is known".to_owned(), None);
        while let Some(address) = next.pop_front() {
            if !asked.insert(address.clone()) {
                continue;
            }
            let answer = async {
                let client = self.connect(&address).await?;
                Ok::<_, Status>(call(client, request.clone()).await)
            };
            let answer = tokio::time::timeout(CALL_TIMEOUT, answer);
            let (is_response, status) = match answer.await {
                Ok(Ok(Ok(answer))) => return Ok(answer.into_inner()),
                // A status has a source only if the connection has failed.
                Ok(Ok(Err(status))) => (std::error::Error::source(&status).is_none(), status),
                Ok(Err(status)) => (false, status),
                Err(_) => (false, Status::deadline_exceeded("the request timed out")),
            };
            if let Some(leader) = status.metadata().get(LEADER)
                && let Ok(leader) = leader.to_str()
            {
                next.push_front(leader.to_owned());
            }
            last = format!("{address}: {}", status.message());
            if is_final(&status) {
                return Err(IdentityError::Refused(status.message().to_owned()));
            }
            // A response that names no other leader says more than that a later master is down.
            if is_response && !status.metadata().contains_key(LEADER) {
                leaderless = Some(last.clone());
            }
        }
        Err(IdentityError::Unreachable(leaderless.unwrap_or(last)))
    }

    /// Requests a first certificate for the key in the request.
    ///
    /// # Errors
    /// Fails if the masters belong to another cluster than the token, reject the request, or do not
    /// respond.
    pub async fn join(
        addresses: &[String],
        applicant: &Applicant,
        proof: Proof<'_>,
        request: &Request,
    ) -> Result<LocalCertificate, IdentityError> {
        let tls = trusting(vec![pinned(addresses, proof).await?])?;
        let masters = Self {
            addresses: addresses.to_vec(),
            tls,
        };
        let mut ask = JoinRequest {
            role: role_to_proto(applicant.role).into(),
            request: request.as_bytes().to_vec().into(),
            id: applicant.id.clone().unwrap_or_default(),
            names: applicant.names.clone(),
            ..JoinRequest::default()
        };
        match proof {
            Proof::Opening => {}
            Proof::Token(token) => (ask.token_id, ask.token_secret) = (token.id(), token.secret()),
            Proof::Credentials {
                principal, secret, ..
            } => {
                (ask.principal, ask.secret) = (principal.to_owned(), secret.to_owned());
            }
        }
        let issued = masters.ask_leader(
            &ask,
            |mut client, ask| async move { client.join(ask).await },
        );
        own(request, issued.await?)
    }

    /// Asks for a place in the quorum. A master that does not use the cluster's CA passes its own
    /// `tls`; otherwise the token identifies the cluster.
    ///
    /// # Errors
    /// Fails like `join`.
    pub async fn join_quorum(
        addresses: &[String],
        token: &JoinToken,
        tls: Option<&Tls>,
        request: &JoinQuorumRequest,
    ) -> Result<JoinQuorumResponse, IdentityError> {
        let tls = match tls {
            Some(tls) => tls.clone(),
            None => trusting(vec![pinned(addresses, Proof::Token(token)).await?])?,
        };
        let masters = Self {
            addresses: addresses.to_vec(),
            tls,
        };
        let answer = masters.ask_leader(request, |mut client, request| async move {
            client.join_quorum(request).await
        });
        answer.await
    }

    /// Joins like `join`, but retries until a master responds.
    ///
    /// # Errors
    /// Fails if the masters belong to another cluster than the token, or reject the request.
    pub async fn join_with_retries(
        addresses: &[String],
        applicant: &Applicant,
        proof: Proof<'_>,
        request: &Request,
    ) -> Result<LocalCertificate, IdentityError> {
        let mut reported: Option<Instant> = None;
        loop {
            match Self::join(addresses, applicant, proof, request).await {
                Err(IdentityError::Unreachable(cause)) => {
                    if reported.is_none_or(|reported| reported.elapsed() > LOG_INTERVAL) {
                        tracing::info!(cause, "waiting for a master to join the cluster");
                        reported = Some(Instant::now());
                    }
                    tokio::time::sleep(RETRY).await;
                }
                ended => return ended,
            }
        }
    }

    /// Replaces a certificate that is dated in the future. Masters reject it in a handshake, so
    /// the request presents none and is signed with its key instead.
    ///
    /// # Errors
    /// Fails if the masters reject the request or do not respond.
    pub async fn reissue(
        addresses: &[String],
        present: &LocalCertificate,
        names: &[String],
    ) -> Result<LocalCertificate, IdentityError> {
        let masters = Self {
            addresses: addresses.to_vec(),
            tls: trusting(present.authorities.clone())?,
        };
        let request = Request::again(&present.certificate.key)?;
        let ask = JoinRequest {
            role: role_to_proto(present.identity.role()).into(),
            request: request.as_bytes().to_vec().into(),
            id: present.identity.id().to_owned(),
            names: names.to_vec(),
            ..JoinRequest::default()
        };
        let issued = masters.ask_leader(
            &ask,
            |mut client, ask| async move { client.join(ask).await },
        );
        own(&request, issued.await?)
    }

    /// Renews the certificate that this process presents.
    ///
    /// # Errors
    /// Fails if the masters reject the request or do not respond.
    pub async fn renew(&self, wanted: &RenewRequest) -> Result<LocalCertificate, IdentityError> {
        let request = Request::new()?;
        let ask = RenewRequest {
            request: request.as_bytes().to_vec().into(),
            ..wanted.clone()
        };
        let issued = self.ask_leader(
            &ask,
            |mut client, ask| async move { client.renew(ask).await },
        );
        own(&request, issued.await?)
    }
}

/// Returns whether the error is permanent, so that neither a retry nor another master can help.
fn is_final(status: &Status) -> bool {
    let codes = [
        Code::InvalidArgument,
        Code::PermissionDenied,
        Code::Unauthenticated,
        Code::NotFound,
        Code::AlreadyExists,
        Code::Unimplemented,
    ];
    codes.contains(&status.code())
}

/// Combines an issued certificate with the key in the request.
///
/// # Errors
/// Fails if the certificate has no Caprock identity.
pub fn own(request: &Request, issued: Issued) -> Result<LocalCertificate, IdentityError> {
    let certificates = |all: Vec<bytes::Bytes>| {
        let all = all.into_iter();
        all.map(|der| CertificateDer::from(der.to_vec())).collect()
    };
    let trust = issued.trust.unwrap_or_default();
    LocalCertificate::new(
        request.signed(certificates(issued.chain)),
        certificates(trust.authorities),
    )
}

/// Creates TLS settings that have no client certificate and accept only servers of these CAs.
fn trusting(authorities: Vec<CertificateDer<'static>>) -> Result<Tls, IdentityError> {
    let refused = |error: caprock_tls::TlsError| IdentityError::Refused(error.to_string());
    let tls = Tls::new(Mode::Require).map_err(refused)?;
    let material = Material {
        authorities,
        ..Material::default()
    };
    tls.replace(material).map_err(refused)?;
    Ok(tls)
}

/// Fetches the cluster's CA that has this fingerprint.
///
/// # Errors
/// Fails if the cluster has no such CA, or no master responds.
pub async fn authority(
    addresses: &[String],
    fingerprint: &str,
) -> Result<CertificateDer<'static>, IdentityError> {
    let proof = Proof::Credentials {
        principal: "",
        secret: "",
        authority: fingerprint,
    };
    pinned(addresses, proof).await
}

/// Fetches the CA that the proof refers to. The server is not trusted yet, so the CA is identified
/// by its hash.
async fn pinned(
    addresses: &[String],
    proof: Proof<'_>,
) -> Result<CertificateDer<'static>, IdentityError> {
    let mut last = "no master address is known".to_owned();
    let mut others = None;
    for address in &servers(addresses).await {
        let bundle = match tokio::time::timeout(CALL_TIMEOUT, trust_of(address)).await {
            Ok(Ok(bundle)) => bundle,
            Ok(Err(status)) => {
                last = format!("{address}: {}", status.message());
                continue;
            }
            Err(_) => {
                last = format!("{address}: the request timed out");
                continue;
            }
        };
        let fits = |authority: &&bytes::Bytes| match proof {
            Proof::Token(token) => token.pins(authority),
            Proof::Opening => bundle.authorities.last() == Some(*authority),
            Proof::Credentials { authority: pin, .. } => {
                let pin = pin.replace(':', "").to_ascii_lowercase();
                fingerprint(authority) == pin
            }
        };
        if let Some(authority) = bundle.authorities.iter().find(fits) {
            return Ok(CertificateDer::from(authority.to_vec()));
        }
        match bundle.authorities.last() {
            Some(signs) => others = Some(fingerprint(signs)),
            None => last = format!("{address}: the cluster has no CA yet"),
        }
    }
    let Some(found) = others else {
        return Err(IdentityError::Unreachable(last));
    };
    Err(IdentityError::Refused(match proof {
        Proof::Token(_) => {
            "the join token belongs to another cluster or to a retired CA: create a new one with \
             `caprock token create`"
                .to_owned()
        }
        Proof::Opening | Proof::Credentials { .. } => format!(
            "the CA fingerprint of this cluster is {found}. If `caprock cert list --authorities` \
             on a master shows the same, log in with --authority {found}"
        ),
    }))
}

/// Returns the masters in the order in which to ask them. A name that has not resolved comes last,
/// because its lookup may take as long as the timeout of a call.
async fn servers(addresses: &[String]) -> Vec<String> {
    caprock_resolver::wait_for_any(addresses).await;
    let (known, unknown): (Vec<_>, Vec<_>) = addresses
        .iter()
        .flat_map(|address| caprock_resolver::servers(address))
        .partition(|address| !caprock_resolver::prefetch(address).is_empty());
    [known, unknown].concat()
}

/// Fetches the trust bundle from an address without authenticating the server.
async fn trust_of(address: &str) -> Result<TrustBundle, Status> {
    let tls = Tls::new(Mode::Allow).map_err(|error| Status::internal(error.to_string()))?;
    let masters = Masters {
        addresses: Vec::new(),
        tls,
    };
    let mut client = masters.connect(address).await?;
    let mut answer = client.trust(TrustRequest {}).await?.into_inner();
    let first = answer.message().await?;
    first.ok_or_else(|| Status::unavailable("the master is shutting down"))
}

/// Converts a role to its protobuf form.
pub fn role_to_proto(role: Role) -> IdentityRole {
    match role {
        Role::Master => IdentityRole::Master,
        Role::Agent => IdentityRole::Agent,
        Role::Gateway => IdentityRole::Gateway,
        Role::Operator => IdentityRole::Operator,
    }
}

/// Converts a role from its protobuf form.
pub fn role_from_proto(role: IdentityRole) -> Option<Role> {
    match role {
        IdentityRole::UnknownRole => None,
        IdentityRole::Master => Some(Role::Master),
        IdentityRole::Agent => Some(Role::Agent),
        IdentityRole::Gateway => Some(Role::Gateway),
        IdentityRole::Operator => Some(Role::Operator),
    }
}

/// Builds the TLS material from a certificate and the masters' revocation list.
pub fn material(own: &LocalCertificate, revoked: &[bytes::Bytes]) -> Material {
    Material {
        revoked: revoked.iter().map(|serial| Serial::new(serial)).collect(),
        ..own.material()
    }
}

/// Formats an identity for messages.
pub fn describe(identity: &Identity) -> String {
    format!("{} {}", identity.role(), identity.id())
}
