//! The certificate authority (CA) of a cluster.

use std::net::IpAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use caprock_tls::{Certificate, Identity};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SerialNumber, date_time_ymd,
};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};

use crate::request::PublicKey;
use crate::{IdentityError, LocalCertificate, Request, UnlockKey, random, sha256};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// A CA is valid from 1970 until long after its creation, so that it stays usable even if it was
/// created while the clock was wrong. Operators replace it with `caprock cert rotate-ca`.
const LIFETIME: Duration = DAY.saturating_mul(100 * 365);
/// Certificates are backdated, because clocks differ by hours if one is set to local time.
const CLOCK_SKEW_MAX: Duration = DAY;
/// Maximum number of host names and addresses in one certificate.
pub const NAMES_MAX: usize = 32;

/// A CA with its private key.
#[derive(Debug)]
pub struct Authority {
    certificate: CertificateDer<'static>,
    /// The CA's certificate, cross-signed by the previous CA.
    cross: Option<CertificateDer<'static>>,
    issuer: Issuer<'static, KeyPair>,
}

/// A certificate that was just signed.
#[derive(Debug)]
pub struct Signed {
    /// The certificate, followed by any cross-signed certificate that chains to an older CA.
    pub chain: Vec<CertificateDer<'static>>,
    pub serial: Vec<u8>,
    /// SHA-256 of the public key.
    pub key_hash: [u8; 32],
    pub ends: SystemTime,
}

impl Authority {
    /// Creates a CA. It is cross-signed by `previous`, for clients that trust only that one.
    ///
    /// # Errors
    /// Fails if the system provides no random numbers.
    pub fn new(
        cluster: &str,
        previous: Option<&Self>,
        now: SystemTime,
    ) -> Result<Self, IdentityError> {
        // A random suffix gives each CA a distinct name.
        let number: [u8; 4] = random()?;
        let name = format!("Caprock {cluster} {}", hex::encode(number));
        let mut params = params(&name, UNIX_EPOCH, now + LIFETIME);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate = params.self_signed(&key)?.into();
        // Strict verifiers, such as Python 3.13, require this of every intermediate certificate.
        params.use_authority_key_identifier_extension = true;
        let cross = previous.map(|previous| params.signed_by(&key, &previous.issuer));
        Ok(Self {
            certificate,
            cross: cross.transpose()?.map(Into::into),
            issuer: Issuer::new(params, key),
        })
    }

    /// Derives a CA deterministically, so that several masters create the same one from a shared
    /// secret.
    pub(crate) fn from_shared_secret(
        name: &str,
        key: KeyPair,
        ends: SystemTime,
    ) -> Result<Self, IdentityError> {
        let mut params = params(name, UNIX_EPOCH, ends);
        params.serial_number = Some(SerialNumber::from_slice(&[1]));
        Ok(Self {
            certificate: params.self_signed(&key)?.into(),
            cross: None,
            issuer: Issuer::new(params, key),
        })
    }

    /// Opens a CA that is stored in the log.
    ///
    /// # Errors
    /// Fails if it was sealed with another key.
    pub fn open(
        certificate: &[u8],
        cross: &[u8],
        sealed_key: &[u8],
        unlock: &UnlockKey,
    ) -> Result<Self, IdentityError> {
        let certificate = CertificateDer::from(certificate.to_vec());
        let key = PrivatePkcs8KeyDer::from(unlock.open(sealed_key)?);
        let key = KeyPair::try_from(&key)?;
        // Only the issuer's name and key identifier matter for signing.
        let read = Certificate::read(&certificate);
        let name = read.map_err(|_| IdentityError::OtherUnlockKey)?.name;
        let cross = (!cross.is_empty()).then(|| CertificateDer::from(cross.to_vec()));
        Ok(Self {
            issuer: Issuer::new(params(&name, UNIX_EPOCH, UNIX_EPOCH), key),
            certificate,
            cross,
        })
    }

    /// Returns the encrypted private key, for storage in the log.
    ///
    /// # Errors
    /// Fails if the system provides no random numbers.
    pub fn sealed_key(&self, unlock: &UnlockKey) -> Result<Vec<u8>, IdentityError> {
        unlock.seal(&self.issuer.key().serialize_der())
    }

    /// Returns the certificate that others trust.
    pub fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    /// Returns the CA's certificate, cross-signed by the previous CA.
    pub fn cross_certificate(&self) -> Option<&CertificateDer<'static>> {
        self.cross.as_ref()
    }

    /// Issues a certificate for a new key, for a process that holds the CA's private key itself.
    ///
    /// # Errors
    /// Fails if a name is not a host name, or if the system provides no random numbers.
    pub fn issue_own(
        &self,
        identity: &Identity,
        names: &[String],
        lifetime: Duration,
    ) -> Result<LocalCertificate, IdentityError> {
        let request = Request::new()?;
        let now = SystemTime::now();
        let signed = self.sign(request.as_bytes(), identity, names, now, lifetime)?;
        LocalCertificate::new(request.signed(signed.chain), vec![self.certificate.clone()])
    }

    /// Signs the key in a request. The identity and the names never come from the request.
    ///
    /// # Errors
    /// Fails if the request is malformed, or if a name is not a host name.
    pub fn sign(
        &self,
        request: &[u8],
        identity: &Identity,
        names: &[String],
        now: SystemTime,
        lifetime: Duration,
    ) -> Result<Signed, IdentityError> {
        self.sign_after(&[], request, identity, names, now, lifetime)
    }

    /// Works like [`Self::sign`]. The serial number continues the [`series`] of `earlier`, unless
    /// that is empty.
    ///
    /// # Errors
    /// Fails like [`Self::sign`].
    pub fn sign_after(
        &self,
        earlier: &[u8],
        request: &[u8],
        identity: &Identity,
        names: &[String],
        now: SystemTime,
        lifetime: Duration,
    ) -> Result<Signed, IdentityError> {
        if names.len() > NAMES_MAX {
            let text = format!(
                "a certificate can have at most {NAMES_MAX} host names, not {}",
                names.len()
            );
            return Err(IdentityError::Refused(text));
        }
        let key = PublicKey::read(request)?;
        let mut serial: [u8; 16] = random()?;
        if let Some(series) = series(earlier) {
            serial[..series.len()].copy_from_slice(series);
        }
        // A serial number must be positive and have no leading zeros.
        serial[0] = serial[0] & 0x3f | 0x40;
        let ends = now + lifetime;
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::CommonName, identity.id());
        let begins = now - CLOCK_SKEW_MAX.min(lifetime / 10);
        params.not_before = date_time_ymd(1970, 1, 1) + since_1970(begins);
        params.not_after = date_time_ymd(1970, 1, 1) + since_1970(ends);
        params.serial_number = Some(SerialNumber::from_slice(&serial));
        params.use_authority_key_identifier_extension = true;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.subject_alt_names = vec![SanType::URI(identity.to_string().try_into()?)];
        for name in names {
            params.subject_alt_names.push(match name.parse::<IpAddr>() {
                Ok(address) => SanType::IpAddress(address),
                Err(_) => SanType::DnsName(name.as_str().try_into()?),
            });
        }
        let certificate = params.signed_by(&key, &self.issuer)?;
        let mut chain = vec![certificate.into()];
        chain.extend(self.cross.clone());
        Ok(Signed {
            chain,
            serial: serial.to_vec(),
            key_hash: sha256(key.der_bytes()),
            ends,
        })
    }
}

/// Returns the part of a serial number that all certificates of a login share. It identifies a
/// renewal whose record was lost in a restore.
pub fn series(serial: &[u8]) -> Option<&[u8]> {
    serial.get(..8)
}

/// Returns when the CA with this certificate was created, to the second.
pub fn creation_time(certificate: &[u8]) -> Option<SystemTime> {
    let read = caprock_tls::Certificate::read(certificate).ok()?;
    read.not_after.checked_sub(LIFETIME)
}

fn params(name: &str, begins: SystemTime, ends: SystemTime) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = date_time_ymd(1970, 1, 1) + since_1970(begins);
    params.not_after = date_time_ymd(1970, 1, 1) + since_1970(ends);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// Returns the time since 1970 in whole seconds, the precision of certificates.
fn since_1970(at: SystemTime) -> Duration {
    let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
    Duration::from_secs(since.as_secs())
}

#[cfg(test)]
mod tests {
    use caprock_tls::Role;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn new_certificate_is_valid_on_a_clock_that_is_hours_behind() {
        let (now, request) = (SystemTime::now(), crate::Request::new().unwrap());
        let identity = "caprock://c/master/1".parse().unwrap();
        let first = Authority::new("c", None, now).unwrap();
        let second = Authority::new("c", Some(&first), now).unwrap();
        let signed = second.sign(request.as_bytes(), &identity, &[], now, 30 * DAY);
        for link in signed.unwrap().chain {
            assert!(caprock_tls::Certificate::read(&link).unwrap().not_before < now - 23 * HOUR);
        }
    }

    #[test]
    fn a_ca_created_under_a_wrong_clock_is_valid_after_the_correction() {
        let now = SystemTime::now();
        for wrong in [UNIX_EPOCH + HOUR, now + 400 * DAY] {
            let authority = Authority::new("c", None, wrong).unwrap();
            let read = Certificate::read(authority.certificate()).unwrap();
            assert!(read.not_before < now && now < read.not_after);
        }
    }

    #[test]
    fn certificate_has_the_identity_that_the_ca_assigns() {
        let now = SystemTime::now();
        let authority = Authority::new("c", None, now).unwrap();
        let identity = Identity::new("c", Role::Agent, "a1").unwrap();
        let request = Request::new().unwrap();
        let names = ["10.0.0.1".to_owned(), "m1.example.com".to_owned()];
        let signed = authority.sign(request.as_bytes(), &identity, &names, now, HOUR);
        let signed = signed.unwrap();
        assert_eq!(signed.chain.len(), 1);
        let read = Certificate::read(&signed.chain[0]).unwrap();
        assert_eq!(read.identity, Some(identity.clone()));
        assert_eq!(read.serial.as_bytes(), signed.serial);
        assert_eq!(read.name, "a1");
        assert!(read.hosts.contains("m1.example.com"));
        assert!(read.not_before < now && read.not_after > now + HOUR / 2);
        let again = Request::again(&request.signed(signed.chain).key).unwrap();
        let again = authority
            .sign(again.as_bytes(), &identity, &[], now, HOUR)
            .unwrap();
        assert_eq!(again.key_hash, signed.key_hash);
        let next =
            authority.sign_after(&again.serial, request.as_bytes(), &identity, &[], now, HOUR);
        let next = next.unwrap().serial;
        assert!(next != again.serial && series(&next) == series(&again.serial));
        assert_ne!(series(&next), series(&signed.serial));
        for bad in [&b""[..], b"request"] {
            assert!(authority.sign(bad, &identity, &[], now, HOUR).is_err());
        }
        let many = vec!["h".to_owned(); NAMES_MAX + 1];
        assert!(
            authority
                .sign(request.as_bytes(), &identity, &many, now, HOUR)
                .is_err()
        );
    }

    #[test]
    fn new_ca_is_trusted_through_cross_signing() {
        let now = SystemTime::now();
        let unlock = UnlockKey::new().unwrap();
        let first = Authority::new("c", None, now).unwrap();
        let second = Authority::new("c", Some(&first), now).unwrap();
        let cross = second.cross_certificate().unwrap().clone();
        let sealed = second.sealed_key(&unlock).unwrap();
        let second = Authority::open(second.certificate(), &cross, &sealed, &unlock).unwrap();
        let identity = Identity::new("c", Role::Master, "1").unwrap();
        let request = Request::new().unwrap();
        let signed = second
            .sign(request.as_bytes(), &identity, &[], now, HOUR)
            .unwrap();
        assert_eq!(signed.chain[1], cross);
        let wrong = UnlockKey::new().unwrap();
        assert!(Authority::open(second.certificate(), &[], &sealed, &wrong).is_err());
    }
}
