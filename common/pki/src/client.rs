//! Asks the masters: whom to trust, and for certificates.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use caprock_proto::caprock::identity::identities_client::IdentitiesClient;
use caprock_proto::caprock::identity::{
    Issued, JoinRequest, RenewRequest, TrustBundle, TrustRequest,
};
use caprock_proto::caprock::registry::IdentityRole;
use caprock_tls::{Identity, Material, Mode, Role, Serial, Tls};
use rustls::pki_types::CertificateDer;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};

use crate::{IdentityError, JoinToken, Own, Request, hex, sha256};

/// Where a follower says who leads.
pub const LEADER: &str = "caprock-leader";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Before the masters are asked again to let somebody join.
const RETRY: Duration = Duration::from_secs(1);
/// How often the log says that somebody still waits.
const REMIND: Duration = Duration::from_secs(10);

/// The masters, and how they are spoken to.
#[derive(Debug, Clone)]
pub struct Masters {
    /// `host:port`
    pub addresses: Vec<String>,
    pub tls: Tls,
}

/// Who wants a certificate.
#[derive(Debug, Clone)]
pub struct Applicant {
    pub role: Role,
    /// Who it was before, or wants to be; else the masters choose.
    pub id: Option<String>,
    /// Hosts and IP addresses at which clients reach it.
    pub names: Vec<String>,
}

/// Why the masters may give it one.
#[derive(Debug, Clone, Copy)]
pub enum Proof<'a> {
    Token(&'a JoinToken),
    /// Credentials of the masters, for operators; `authority` is what `fingerprint` gives of
    /// theirs.
    Credentials {
        principal: &'a str,
        secret: &'a str,
        authority: &'a str,
    },
}

/// Names an authority for people.
pub fn fingerprint(authority: &[u8]) -> String {
    hex::encode(&sha256(authority))
}

impl Masters {
    /// Connects to one of them.
    ///
    /// # Errors
    /// It is not there, or is somebody else.
    pub async fn connect(&self, address: &str) -> Result<IdentitiesClient<Channel>, Status> {
        // Operators may write it before; on a link the mode says what to speak.
        let address = address.strip_prefix("https://").unwrap_or(address);
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|_| Status::invalid_argument(format!("'{address}' is no address")))?
            .connect_timeout(CONNECT_TIMEOUT * 2)
            .http2_keep_alive_interval(CALL_TIMEOUT)
            .keep_alive_while_idle(true);
        let connector = self.tls.link(Role::Master).with_timeout(CONNECT_TIMEOUT);
        let channel = endpoint.connect_with_connector(connector).await;
        let channel = channel.map_err(|error| {
            let source = std::error::Error::source(&error);
            Status::unavailable(source.map_or_else(|| error.to_string(), ToString::to_string))
        })?;
        Ok(IdentitiesClient::new(channel))
    }

    /// Makes a call that the leader answers.
    ///
    /// # Errors
    /// It refuses, or nobody knows who leads.
    pub async fn ask_leader<Q, T, F>(
        &self,
        request: &Q,
        call: impl Fn(IdentitiesClient<Channel>, Q) -> F,
    ) -> Result<T, IdentityError>
    where
        Q: Clone,
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let mut next: VecDeque<String> = self.addresses.iter().cloned().collect();
        let mut asked = BTreeSet::new();
        let mut last = "no address".to_owned();
        while let Some(address) = next.pop_front() {
            if !asked.insert(address.clone()) {
                continue;
            }
            let answer = async { call(self.connect(&address).await?, request.clone()).await };
            let answer = tokio::time::timeout(CALL_TIMEOUT, answer);
            let status = match answer.await {
                Ok(Ok(answer)) => return Ok(answer.into_inner()),
                Ok(Err(status)) => status,
                Err(_) => Status::deadline_exceeded("it does not answer"),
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
        }
        Err(IdentityError::Unreachable(last))
    }

    /// A first certificate for the key in the request.
    ///
    /// # Errors
    /// The masters are of another cluster than the token says, refuse, or do not answer.
    pub async fn join(
        addresses: &[String],
        applicant: &Applicant,
        proof: Proof<'_>,
        request: &Request,
    ) -> Result<Own, IdentityError> {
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

    /// The same, as soon as a master answers.
    ///
    /// # Errors
    /// The masters are of another cluster than the token says, or refuse.
    pub async fn join_when_there(
        addresses: &[String],
        applicant: &Applicant,
        proof: Proof<'_>,
        request: &Request,
    ) -> Result<Own, IdentityError> {
        let mut told: Option<Instant> = None;
        loop {
            match Self::join(addresses, applicant, proof, request).await {
                Err(IdentityError::Unreachable(cause)) => {
                    if told.is_none_or(|told| told.elapsed() > REMIND) {
                        tracing::info!(cause, "waiting for a master to join the cluster");
                        told = Some(Instant::now());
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
    /// The masters refuse, or do not answer.
    pub async fn reissue(
        addresses: &[String],
        present: &Own,
        names: &[String],
    ) -> Result<Own, IdentityError> {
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
    /// The masters refuse, or do not answer.
    pub async fn renew(&self, wanted: &RenewRequest) -> Result<Own, IdentityError> {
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

/// Waiting or another master may help but for these.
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

/// The certificate for the key in the request.
///
/// # Errors
/// It names nobody.
pub fn own(request: &Request, issued: Issued) -> Result<Own, IdentityError> {
    let certificates = |all: Vec<bytes::Bytes>| {
        let all = all.into_iter();
        all.map(|der| CertificateDer::from(der.to_vec())).collect()
    };
    let trust = issued.trust.unwrap_or_default();
    Own::new(
        request.signed(certificates(issued.chain)),
        certificates(trust.authorities),
    )
}

/// TLS without a client certificate that accepts only servers of these CAs.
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

/// The authority of the masters that the proof is for. Whoever answers is not trusted yet: the
/// authority is known by its hash.
async fn pinned(
    addresses: &[String],
    proof: Proof<'_>,
) -> Result<CertificateDer<'static>, IdentityError> {
    let mut last = "no address".to_owned();
    let mut others = None;
    for address in addresses {
        let bundle = match tokio::time::timeout(CALL_TIMEOUT, trust_of(address)).await {
            Ok(Ok(bundle)) => bundle,
            Ok(Err(status)) => {
                last = format!("{address}: {}", status.message());
                continue;
            }
            Err(_) => {
                last = format!("{address}: it does not answer");
                continue;
            }
        };
        let fits = |authority: &&bytes::Bytes| match proof {
            Proof::Token(token) => token.pins(authority),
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
        Proof::Credentials { .. } => format!(
            "the CA fingerprint of this cluster is {found}. If `caprock cert list --authorities` \
             on a master shows the same, log in with --authority {found}"
        ),
    }))
}

/// What somebody at this address says, whoever it is.
async fn trust_of(address: &str) -> Result<TrustBundle, Status> {
    let tls = Tls::new(Mode::Allow).map_err(|error| Status::internal(error.to_string()))?;
    let masters = Masters {
        addresses: Vec::new(),
        tls,
    };
    let mut client = masters.connect(address).await?;
    let mut answer = client.trust(TrustRequest {}).await?.into_inner();
    let first = answer.message().await?;
    first.ok_or_else(|| Status::unavailable("it stops"))
}

/// The role as the log has it.
pub fn role_to_proto(role: Role) -> IdentityRole {
    match role {
        Role::Master => IdentityRole::Master,
        Role::Agent => IdentityRole::Agent,
        Role::Gateway => IdentityRole::Gateway,
        Role::Operator => IdentityRole::Operator,
    }
}

/// The role that the log has.
pub fn role_from_proto(role: IdentityRole) -> Option<Role> {
    match role {
        IdentityRole::UnknownRole => None,
        IdentityRole::Master => Some(Role::Master),
        IdentityRole::Agent => Some(Role::Agent),
        IdentityRole::Gateway => Some(Role::Gateway),
        IdentityRole::Operator => Some(Role::Operator),
    }
}

/// What TLS needs of a certificate and of what masters say.
pub fn material(own: &Own, revoked: &[bytes::Bytes]) -> Material {
    Material {
        revoked: revoked.iter().map(|serial| Serial::new(serial)).collect(),
        ..own.material()
    }
}

/// Who somebody is, for messages.
pub fn describe(identity: &Identity) -> String {
    format!("{} {}", identity.role(), identity.id())
}
