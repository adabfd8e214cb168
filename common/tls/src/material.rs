//! What a process needs to prove who it is, and to check others.

use std::collections::BTreeSet;

use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::certificate::Serial;
use crate::roles::Roles;

/// A certificate with its key.
#[derive(Debug)]
pub struct OwnCertificate {
    /// The certificate first, then those that lead to an authority.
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

/// A process's certificate, and whom it trusts.
#[derive(Debug, Clone, Default)]
pub struct Material {
    /// None for somebody who has not joined yet.
    pub own: Option<OwnCertificate>,
    /// Certificates that they have signed are trusted; several while an authority is replaced.
    pub authorities: Vec<CertificateDer<'static>>,
    /// Certificates that are not trusted any more.
    pub revoked: BTreeSet<Serial>,
    /// Who the owners of certificates without an identity are.
    pub roles: Roles,
}

impl Material {
    /// What follows from both: this one's certificate and rules, if it has any, and everybody whom
    /// either trusts.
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
