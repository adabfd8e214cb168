//! Verifies the certificate of the peer, during the handshake and when trust changes later.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
};

use crate::certificate::{Certificate, Serial};
use crate::identity::Role;
use crate::material::Material;
use crate::roles::Roles;

/// The CAs and revocations that a process applies.
#[derive(Debug)]
pub(crate) struct Trust {
    provider: Arc<CryptoProvider>,
    authorities: Arc<[CertificateDer<'static>]>,
    roots: Arc<RootCertStore>,
    /// Verifies client chains. `None` if there are no CAs.
    clients: Option<Arc<dyn ClientCertVerifier>>,
    revoked: BTreeSet<Serial>,
    roles: Roles,
    /// This process's cluster, if its certificate names one.
    cluster: Option<String>,
}

/// The certificate belongs to another cluster.
#[derive(Debug, thiserror::Error)]
#[error("it belongs to another cluster: it is {who}, but this cluster is '{cluster}'")]
pub(crate) struct OtherCluster {
    who: String,
    cluster: String,
}

/// The certificate has the wrong role.
#[derive(Debug, thiserror::Error)]
#[error("it belongs to {who}, but the role {wanted} is required")]
pub(crate) struct OtherRole {
    who: String,
    wanted: Role,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Side {
    Client,
    Server,
}

/// The certificate chain that a peer presented, kept for the life of the connection so that it can
/// be verified again.
#[derive(Debug)]
pub struct VerifiedChain {
    side: Side,
    chain: Vec<CertificateDer<'static>>,
    serial: Serial,
    pub(crate) expires: SystemTime,
    verified_at: UnixTime,
    /// The CAs that were trusted during the handshake.
    authorities: Arc<[CertificateDer<'static>]>,
}

impl Trust {
    pub(crate) fn new(
        material: &Material,
        cluster: Option<String>,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, Error> {
        let mut roots = RootCertStore::empty();
        for authority in &material.authorities {
            roots.add(authority.clone())?;
        }
        let roots = Arc::new(roots);
        let clients = match roots.is_empty() {
            true => None,
            false => {
                let clients =
                    WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
                let clients = clients.allow_unauthenticated().build();
                Some(clients.map_err(|error| Error::General(error.to_string()))?)
            }
        };
        Ok(Self {
            provider,
            authorities: material.authorities.as_slice().into(),
            roots,
            clients,
            revoked: material.revoked.clone(),
            roles: material.roles.clone(),
            cluster,
        })
    }

    /// Trusts the system's CAs, or those in `SSL_CERT_FILE`.
    pub(crate) fn of_this_machine(provider: Arc<CryptoProvider>) -> Self {
        let authorities = rustls_native_certs::load_native_certs().certs;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(authorities);
        Self {
            provider,
            authorities: Arc::from([]),
            roots: Arc::new(roots),
            clients: None,
            revoked: BTreeSet::new(),
            roles: Roles::default(),
            cluster: None,
        }
    }

    pub(crate) fn has_authorities(&self) -> bool {
        !self.authorities.is_empty()
    }

    /// Remembers a chain that the handshake has verified. `certificate` is its first one.
    pub(crate) fn remember(
        &self,
        side: Side,
        chain: &[CertificateDer<'static>],
        certificate: &Certificate,
    ) -> VerifiedChain {
        VerifiedChain {
            side,
            chain: chain.to_vec(),
            serial: certificate.serial.clone(),
            expires: certificate.not_after,
            verified_at: UnixTime::now(),
            authorities: Arc::clone(&self.authorities),
        }
    }

    /// Returns the reason why an open connection must be closed, if there is one.
    pub(crate) fn reason_to_close(&self, peer: &VerifiedChain) -> Option<&'static str> {
        if self.revoked.contains(&peer.serial) {
            return Some("the peer's certificate was revoked");
        }
        // The cluster forgets a revocation after the certificate has expired.
        if SystemTime::now() > peer.expires {
            return Some("the peer's certificate has expired");
        }
        let is_trusted = |authority| self.authorities.contains(authority);
        if peer.authorities.iter().all(is_trusted) {
            return None;
        }
        let (end, rest) = peer.chain.split_first()?;
        let checked = self.check(peer.side, end, rest, peer.verified_at);
        checked
            .is_err()
            .then_some("the peer's CA is no longer trusted")
    }

    fn has_revoked(&self, certificate: &Certificate) -> bool {
        self.revoked.contains(&certificate.serial)
    }

    /// Parses a certificate and applies the role rules to it.
    pub(crate) fn read(&self, der: &[u8]) -> Result<Certificate, CertificateError> {
        let mut certificate = Certificate::read(der)?;
        certificate.identify(&self.roles);
        Ok(certificate)
    }

    /// Checks the dates and revocation of a certificate again, because a resumed session skips
    /// verification.
    pub(crate) fn check_again(&self, certificate: &Certificate) -> Result<(), CertificateError> {
        self.check_dates(certificate, UnixTime::now())?;
        match self.has_revoked(certificate) {
            true => Err(CertificateError::Revoked),
            false => Ok(()),
        }
    }

    fn check(
        &self,
        side: Side,
        end: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Certificate, Error> {
        let certificate = self.read(end)?;
        if self.authorities.iter().any(|authority| authority == end) {
            // This is a self-signed certificate that is trusted directly.
            self.check_dates(&certificate, now)?;
        } else {
            self.check_chain(side, end, chain, now)?;
        }
        if self.has_revoked(&certificate) {
            return Err(CertificateError::Revoked.into());
        }
        if let (Some(cluster), Some(identity)) = (&self.cluster, &certificate.identity)
            && !identity.is_of_cluster(cluster)
        {
            return Err(refused(OtherCluster {
                who: identity.to_string(),
                cluster: cluster.clone(),
            }));
        }
        Ok(certificate)
    }

    fn check_chain(
        &self,
        side: Side,
        end: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        match (side, &self.clients) {
            (Side::Client, Some(clients)) => {
                clients.verify_client_cert(end, chain, now)?;
                Ok(())
            }
            (Side::Client, None) => Err(CertificateError::UnknownIssuer.into()),
            (Side::Server, _) => verify_server_cert_signed_by_trust_anchor(
                &ParsedCertificate::try_from(end)?,
                &self.roots,
                chain,
                now,
                self.provider.signature_verification_algorithms.all,
            ),
        }
    }

    fn check_dates(
        &self,
        certificate: &Certificate,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let now = std::time::UNIX_EPOCH + Duration::from_secs(now.as_secs());
        match now {
            now if now < certificate.not_before => Err(CertificateError::NotValidYet),
            now if now > certificate.not_after => Err(CertificateError::Expired),
            _ => Ok(()),
        }
    }

    fn tls12(
        &self,
        message: &[u8],
        end: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, end, signed, algorithms)
    }

    fn tls13(
        &self,
        message: &[u8],
        end: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, end, signed, algorithms)
    }

    fn schemes(&self) -> Vec<SignatureScheme> {
        self.provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}

fn refused(reason: impl std::error::Error + Send + Sync + 'static) -> Error {
    CertificateError::Other(OtherError(Arc::new(reason))).into()
}

/// Verifies client certificates, which are optional.
#[derive(Debug)]
pub(crate) struct Clients(pub(crate) Arc<Trust>);

impl ClientCertVerifier for Clients {
    fn offer_client_auth(&self) -> bool {
        self.0.clients.is_some()
    }

    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        let clients = self.0.clients.as_ref();
        clients.map_or(&[], |clients| clients.root_hint_subjects())
    }

    fn verify_client_cert(
        &self,
        end: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.0.check(Side::Client, end, chain, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        end: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.tls12(message, end, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        end: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.tls13(message, end, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.schemes()
    }
}

/// The identity that a server must have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expected {
    /// A process with this role, at any host.
    Role(Role),
    /// The requested host, or a master or gateway at any host.
    Host,
}

/// Verifies server certificates.
#[derive(Debug)]
pub(crate) struct Servers {
    pub(crate) trust: Arc<Trust>,
    pub(crate) expected: Expected,
    /// Whether an unauthenticated server is accepted.
    pub(crate) anybody: bool,
}

impl ServerCertVerifier for Servers {
    fn verify_server_cert(
        &self,
        end: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.anybody {
            // A certificate that claims an identity is verified whenever there is a CA for it.
            let claims = Certificate::read(end)?.identity.is_some();
            if !claims || !self.trust.has_authorities() {
                return Ok(ServerCertVerified::assertion());
            }
        }
        let certificate = self.trust.check(Side::Server, end, chain, now)?;
        match (self.expected, &certificate.identity) {
            (Expected::Role(wanted), Some(identity)) if identity.role() != wanted => {
                return Err(refused(OtherRole {
                    who: identity.to_string(),
                    wanted,
                }));
            }
            (Expected::Role(_), Some(_)) => {}
            (Expected::Host, Some(identity))
                if matches!(identity.role(), Role::Master | Role::Gateway) => {}
            (_, _) => verify_server_name(&ParsedCertificate::try_from(end)?, name)?,
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        end: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.tls12(message, end, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        end: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.tls13(message, end, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.schemes()
    }
}
