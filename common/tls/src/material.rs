//! The certificates with which a process authenticates itself and verifies its peers.

use std::collections::BTreeSet;

use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::certificate::Serial;
use crate::roles::Roles;

/// A certificate with its key.
#[derive(Debug)]
pub struct OwnCertificate {
    /// The leaf certificate, followed by its intermediate certificates.
    pub chain: Vec<CertificateDer<'static>>,
    pub key: PrivateKeyDer<'static>,
}

impl Clone for OwnCertificate {
    fn clone(&self) -> Self {
        Self {
            chain: self.chain.clone(),
            key: self.key.clone_key(),
        }
    }
}

/// A process's certificate and the CAs that it trusts.
#[derive(Debug, Clone, Default)]
pub struct Material {
    /// `None` until the process has joined.
    pub own: Option<OwnCertificate>,
    /// The trusted CAs. There are several during a CA rotation.
    pub authorities: Vec<CertificateDer<'static>>,
    /// The serial numbers of revoked certificates.
    pub revoked: BTreeSet<Serial>,
    /// The rules that assign roles to certificates without an identity.
    pub roles: Roles,
}

impl Material {
    /// Merges two sources. This one's certificate and rules take precedence, and the CAs of both
    /// are trusted.
    pub(crate) fn over(&self, below: &Self) -> Self {
        let mut authorities = self.authorities.clone();
        authorities.extend(below.authorities.iter().cloned());
        let roles = match self.roles == Roles::default() {
            true => &below.roles,
            false => &self.roles,
        };
        Self {
            own: self.own.clone().or_else(|| below.own.clone()),
            authorities,
            revoked: self.revoked.union(&below.revoked).cloned().collect(),
            roles: roles.clone(),
        }
    }
}
