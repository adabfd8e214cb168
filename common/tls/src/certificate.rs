//! The fields of an X.509 certificate that identify its owner. rustls verifies the signatures.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::CertificateError;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;

use crate::identity::Identity;
use crate::roles::Roles;

/// The serial number of a certificate: big-endian, without leading zeros.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Serial(Vec<u8>);

impl Serial {
    pub fn new(bytes: &[u8]) -> Self {
        let zeros = bytes.iter().take_while(|byte| **byte == 0).count();
        Self(bytes[zeros..].to_vec())
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Display for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.0))
    }
}

impl fmt::Debug for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// A parsed certificate. Parsing does not verify it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    /// `None` for a certificate without a Caprock identity.
    pub identity: Option<Identity>,
    /// The common name, or else the id, mail address or first host name.
    pub name: String,
    /// The DNS names, in lower case, and IP addresses among its subject alternative names.
    pub hosts: BTreeSet<String>,
    pub serial: Serial,
    pub not_before: SystemTime,
    pub not_after: SystemTime,
}

impl Certificate {
    /// Parses a certificate in DER.
    ///
    /// # Errors
    /// Fails if the encoding is invalid, or if the identity is malformed or ambiguous.
    pub fn read(der: &[u8]) -> Result<Self, CertificateError> {
        let bad = || CertificateError::BadEncoding;
        let parsed = parse(der).ok_or_else(bad)?;
        let names = parsed.subject_alternative_name().map_err(|_| bad())?;
        let mut identity = None;
        let mut hosts = BTreeSet::new();
        let mut mail = None;
        for name in names.iter().flat_map(|names| &names.value.general_names) {
            match name {
                GeneralName::URI(uri) if Identity::is_claimed_by(uri) => {
                    let named: Identity = uri.parse().map_err(|_| bad())?;
                    // A certificate with two identities is rejected, because different verifiers
                    // could choose different ones.
                    if identity.replace(named).is_some() {
                        return Err(bad());
                    }
                }
                GeneralName::DNSName(host) => drop(hosts.insert(host.to_ascii_lowercase())),
                GeneralName::IPAddress(bytes) => {
                    hosts.insert(address(bytes).ok_or_else(bad)?.to_string());
                }
                GeneralName::RFC822Name(address) => mail = mail.or(Some(*address)),
                GeneralName::Invalid(..) => return Err(bad()),
                _ => {}
            }
        }
        let mut common = parsed.subject().iter_common_name();
        let common = common.find_map(|name| std::str::from_utf8(name.as_slice()).ok());
        let name = common
            .map(str::trim)
            .filter(|name| !name.is_empty())
            .or_else(|| identity.as_ref().map(Identity::id))
            .or(mail)
            .or_else(|| hosts.first().map(String::as_str))
            .unwrap_or("nobody")
            .to_owned();
        Ok(Self {
            identity,
            name,
            hosts,
            serial: Serial::new(parsed.raw_serial()),
            not_before: time(parsed.validity().not_before),
            not_after: time(parsed.validity().not_after),
        })
    }

    /// Applies `--tls-roles` to a certificate that has no identity of its own.
    pub(crate) fn identify(&mut self, roles: &Roles) {
        if self.identity.is_none() {
            self.identity = roles.identity(self);
        }
    }

    #[cfg(test)]
    pub(crate) fn of_hosts(hosts: &[&str]) -> Self {
        Self {
            identity: None,
            name: String::new(),
            hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
            serial: Serial::new(&[1]),
            not_before: SystemTime::UNIX_EPOCH,
            not_after: SystemTime::UNIX_EPOCH,
        }
    }
}

/// Returns whether the issuer name of a certificate is the subject name of this CA. It verifies no
/// signature, so it is only for certificates that this process already trusts, such as its own.
pub fn names_issuer(certificate: &[u8], authority: &[u8]) -> bool {
    let both = parse(certificate).zip(parse(authority));
    both.is_some_and(|(leaf, ca)| leaf.issuer().as_raw() == ca.subject().as_raw())
}

fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    let (rest, parsed) = x509_parser::parse_x509_certificate(der).ok()?;
    rest.is_empty().then_some(parsed)
}

/// Converts a certificate's time. Dates before 1970 become 1970.
fn time(at: ASN1Time) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(u64::try_from(at.timestamp()).unwrap_or(0))
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}

impl fmt::Display for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.identity {
            Some(identity) => identity.fmt(f),
            None => write!(f, "'{}'", self.name),
        }
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair, SanType, SerialNumber};

    use super::*;

    fn read(change: impl FnOnce(&mut CertificateParams)) -> Result<Certificate, CertificateError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        Certificate::read(params.self_signed(&key).unwrap().der())
    }

    fn uri(text: &str) -> SanType {
        SanType::URI(text.try_into().unwrap())
    }

    #[test]
    fn identity_is_read_from_a_uri_san() {
        let read = read(|params| {
            params.serial_number = Some(SerialNumber::from_slice(&[0, 0, 7, 255]));
            let dns = SanType::DnsName("M1.example.com".try_into().unwrap());
            params.subject_alt_names = vec![dns, uri("https://x"), uri("caprock://c/master/1")];
        });
        let read = read.unwrap();
        assert_eq!(read.to_string(), "caprock://c/master/1");
        assert_eq!(read.name, "1");
        assert_eq!(read.serial.to_string(), "07ff");
        assert!(read.hosts.contains("m1.example.com"));
        assert!(read.not_before < read.not_after);
    }

    #[test]
    fn ambiguous_and_malformed_identities_are_rejected() {
        for uris in [
            &["caprock://c/master/1", "caprock://c/agent/1"][..],
            &["caprock://c/master"],
            &["CAPROCK://c/master/1"],
        ] {
            let read = read(|params| {
                params.subject_alt_names = uris.iter().map(|text| uri(text)).collect();
            });
            assert_eq!(read, Err(CertificateError::BadEncoding), "{uris:?}");
        }
    }

    #[test]
    fn truncated_and_padded_encodings_are_rejected() {
        let made = rcgen::generate_simple_self_signed(["::1".to_owned()]).unwrap();
        let der = made.cert.der().to_vec();
        assert!(Certificate::read(&der).unwrap().hosts.contains("::1"));
        for length in 0..der.len() {
            assert!(Certificate::read(&der[..length]).is_err(), "{length} bytes");
        }
        assert!(Certificate::read(&[&der[..], &[0]].concat()).is_err());
    }

    #[test]
    fn certificates_without_an_identity_have_a_name() {
        let named = read(|params| {
            params.distinguished_name.push(DnType::CommonName, "alice");
        });
        assert_eq!(named.unwrap().name, "alice");
        let host = read(|params| {
            params.subject_alt_names = vec![SanType::DnsName("h".try_into().unwrap())];
        });
        assert_eq!(host.unwrap().name, "h");
    }
}
