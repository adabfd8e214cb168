//! Bootstraps a new cluster, whose masters have no CA to ask for certificates yet. They share a
//! new-cluster token, from which each derives the same temporary CA and signs its own certificate.
//! The first leader creates the cluster's real CA, and the temporary one is distrusted once all
//! masters have certificates from the real one.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use caprock_tls::{Identity, Role};
use rcgen::{KeyPair, PKCS_ED25519};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};

use crate::{Authority, IdentityError, LocalCertificate, Request, random, sha256, token};

/// The PKCS #8 prefix of an Ed25519 key (RFC 8410), which its 32 bytes follow.
const PKCS8: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// A secret that the first masters of a cluster share.
#[derive(Clone, PartialEq, Eq)]
pub struct NewCluster {
    /// The expiry time, in seconds since 1970.
    until: [u8; 4],
    seed: [u8; 32],
}

impl NewCluster {
    /// Creates a token that can form a cluster during `lifetime`.
    ///
    /// # Errors
    /// Fails if the system provides no random numbers.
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

    /// Returns the token that masters are started with. It is secret until the cluster is formed.
    pub fn token(&self) -> String {
        token::of_new_cluster(&self.until, &self.seed)
    }

    /// Returns the expiry time.
    pub fn until(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(u32::from_be_bytes(self.until).into())
    }

    /// Returns the id of the cluster that is formed with it, in the form of a UUID.
    pub fn cluster(&self) -> String {
        let hash = self.derive("cluster");
        let mut id = [0; 16];
        id.copy_from_slice(&hash[..16]);
        uuid::Builder::from_random_bytes(id).into_uuid().to_string()
    }

    /// Returns the temporary CA, which any holder of the token can derive.
    ///
    /// # Errors
    /// Fails only if the cryptography libraries change their behaviour.
    pub fn authority(&self) -> Result<Authority, IdentityError> {
        let key = [&PKCS8[..], &self.derive("authority")].concat();
        let key = PrivatePkcs8KeyDer::from(key);
        let key = KeyPair::from_pkcs8_der_and_sign_algo(&key, &PKCS_ED25519)?;
        let name = format!("Caprock {} (being formed)", self.cluster());
        Authority::from_shared_secret(&name, key, self.until())
    }

    /// Issues a master's first certificate from the temporary CA.
    ///
    /// # Errors
    /// Fails if the token has expired.
    pub fn certificate(&self, member: u64) -> Result<LocalCertificate, IdentityError> {
        let now = SystemTime::now();
        let left = self.until().duration_since(now).map_err(|_| {
            IdentityError::Refused(
                "the new-cluster token has expired by the clock of this machine: correct the \
                 clock, or create another with `caprock token create --new-cluster` and start all \
                 initial masters with it"
                    .to_owned(),
            )
        })?;
        let identity = Identity::new(&self.cluster(), Role::Master, &member.to_string());
        let identity = identity.map_err(|error| IdentityError::Refused(error.to_string()))?;
        let authority = self.authority()?;
        let request = Request::new()?;
        let signed = authority.sign(request.as_bytes(), &identity, &[], now, left)?;
        let authorities: Vec<CertificateDer<'static>> = vec![authority.certificate().clone()];
        LocalCertificate::new(request.signed(signed.chain), authorities)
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
    fn holders_of_the_token_trust_each_other() {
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
    fn expired_token_cannot_form_a_cluster() {
        let old = NewCluster::new(Duration::ZERO).unwrap();
        let error = old.certificate(1).unwrap_err().to_string();
        assert!(error.contains("token create --new-cluster"), "{error}");
    }
}
