//! Masters that form a cluster have nobody to ask for certificates yet. They share the token of a
//! new cluster; an authority follows from it, with which each signs its own certificate. The first
//! leader makes the cluster's real authority, and nobody trusts this one as soon as all masters
//! have certificates of the other.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use caprock_tls::{Identity, Role};
use rcgen::{KeyPair, PKCS_ED25519};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};

use crate::{Authority, IdentityError, Own, Request, random, sha256, token};

/// How an Ed25519 key begins in PKCS #8 (RFC 8410); its 32 bytes follow.
const PKCS8: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// A secret that the first masters of a cluster share.
#[derive(Clone, PartialEq, Eq)]
pub struct NewCluster {
    /// Seconds since 1970.
    until: [u8; 4],
    seed: [u8; 32],
}

impl NewCluster {
    /// A new one, with which a cluster can be formed for so long.
    ///
    /// # Errors
    /// The system gives no random numbers.
    pub fn new(lifetime: Duration) -> Result<Self, IdentityError> {
        let until = SystemTime::now() + lifetime;
        let until = until.duration_since(UNIX_EPOCH).unwrap_or_default();
        let until = u32::try_from(until.as_secs()).unwrap_or(u32::MAX);
        Ok(Self {
            until: until.to_be_bytes(),
            seed: random()?,
        })
    }

    pub(crate) fn read(until: [u8; 4], seed: [u8; 32]) -> Option<Self> {
        (until != [0; 4]).then_some(Self { until, seed })
    }

    /// What masters are started with. It is secret until the cluster is formed.
    pub fn token(&self) -> String {
        token::of_new_cluster(&self.until, &self.seed)
    }

    /// When it cannot be used any more.
    pub fn until(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(u32::from_be_bytes(self.until).into())
    }

    /// The id of the cluster that is formed with it, in the form of a UUID.
    pub fn cluster(&self) -> String {
        let hash = self.derive("cluster");
        let mut id = [0; 16];
        id.copy_from_slice(&hash[..16]);
        uuid::Builder::from_random_bytes(id).into_uuid().to_string()
    }

    /// The authority that all who have the token can act for.
    ///
    /// # Errors
    /// Never, but for a change in the libraries.
    pub fn authority(&self) -> Result<Authority, IdentityError> {
        let key = [&PKCS8[..], &self.derive("authority")].concat();
        let key = PrivatePkcs8KeyDer::from(key);
        let key = KeyPair::from_pkcs8_der_and_sign_algo(&key, &PKCS_ED25519)?;
        let name = format!("Caprock {} (being formed)", self.cluster());
        Authority::same_for_all(&name, key, self.until())
    }

    /// A first certificate for a master.
    ///
    /// # Errors
    /// The token has ended.
    pub fn certificate(&self, member: u64) -> Result<Own, IdentityError> {
        let now = SystemTime::now();
        let left = self.until().duration_since(now).map_err(|_| {
            IdentityError::Refused(
                "the new-cluster token has expired: create another with `caprock token create \
                 --new-cluster` and start all initial masters with it"
                    .to_owned(),
            )
        })?;
        let identity = Identity::new(&self.cluster(), Role::Master, &member.to_string());
        let identity = identity.map_err(|error| IdentityError::Refused(error.to_string()))?;
        let authority = self.authority()?;
        let request = Request::new()?;
        let signed = authority.sign(request.as_bytes(), &identity, &[], now, left)?;
        let authorities: Vec<CertificateDer<'static>> = vec![authority.certificate().clone()];
        Own::new(request.signed(signed.chain), authorities)
    }

    fn derive(&self, what: &str) -> [u8; 32] {
        sha256(&[what.as_bytes(), &self.until, &self.seed].concat())
    }
}

impl fmt::Debug for NewCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NewCluster({})", self.cluster())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::AnyToken;

    #[test]
    fn all_who_have_the_token_trust_each_other() {
        let mine = NewCluster::new(Duration::from_secs(60)).unwrap();
        let Ok(AnyToken::New(yours)) = mine.token().parse() else {
            panic!("the token of a new cluster");
        };
        assert_eq!(yours, mine);
        let authorities = [&mine, &yours].map(|token| token.authority().unwrap());
        assert_eq!(authorities[0].certificate(), authorities[1].certificate());
        let (first, second) = (mine.certificate(1).unwrap(), yours.certificate(2).unwrap());
        assert_eq!(first.authorities, second.authorities);
        assert_eq!(first.identity.cluster(), second.identity.cluster());
        assert_eq!(first.identity.id(), "1");
        let other = NewCluster::new(Duration::from_secs(60)).unwrap();
        assert_ne!(other.cluster(), mine.cluster());
        assert!(!format!("{mine:?}").contains(&mine.token()[12..]));
    }

    #[test]
    fn an_old_token_forms_nothing() {
        let old = NewCluster::new(Duration::ZERO).unwrap();
        let error = old.certificate(1).unwrap_err().to_string();
        assert!(error.contains("token create --new-cluster"), "{error}");
    }
}
