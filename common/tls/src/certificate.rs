//! What a certificate says of its owner.

use std::collections::BTreeSet;
use std::fmt;
use std::time::SystemTime;

use rustls::CertificateError;

use crate::identity::Identity;
use crate::roles::Roles;
use crate::x509::{Fields, Name};

/// The number that an authority gave a certificate: big-endian, without leading zeros.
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
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// A certificate that was read, not yet checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    /// None for a certificate that has nothing to do with Caprock.
    pub identity: Option<Identity>,
    /// Its common name, or what else names the owner best.
    pub name: String,
    /// The names and addresses of hosts that it is for.
    pub hosts: BTreeSet<String>,
    pub serial: Serial,
    pub not_before: SystemTime,
    pub not_after: SystemTime,
}

impl Certificate {
    /// # Errors
    /// It is no certificate, or claims an identity that is none.
    pub fn read(der: &[u8]) -> Result<Self, CertificateError> {
        let bad = || CertificateError::BadEncoding;
        let fields = Fields::read(der).map_err(|_| bad())?;
        let mut identity = None;
        let mut hosts = BTreeSet::new();
        let mut mail = None;
        for name in fields.names {
            match name {
                Name::Uri(uri) if Identity::is_claimed_by(&uri) => {
                    let named: Identity = uri.parse().map_err(|_| bad())?;
                    // With two it would be for the reader to choose who somebody is.
                    if identity.replace(named).is_some() {
                        return Err(bad());
                    }
                }
                Name::Host(host) => drop(hosts.insert(host.to_ascii_lowercase())),
                Name::Address(address) => drop(hosts.insert(address.to_string())),
                Name::Mail(address) => mail = mail.or(Some(address)),
                Name::Uri(_) => {}
            }
        }
        let common = fields.common_name.map(|name| name.trim().to_owned());
        let name = common
            .filter(|name| !name.is_empty())
            .or_else(|| Some(identity.as_ref()?.id().to_owned()))
            .or(mail)
            .or_else(|| hosts.first().cloned());
        Ok(Self {
            identity,
            name: name.unwrap_or_else(|| "nobody".to_owned()),
            hosts,
            serial: Serial::new(&fields.serial),
            not_before: fields.not_before,
            not_after: fields.not_after,
        })
    }
}

impl Certificate {
    /// Gives it the identity that it has by these rules, if it names none itself.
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
    fn an_identity_is_a_uri_among_the_names() {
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
    fn nobody_has_two_identities_or_half_of_one() {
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
    fn others_have_a_name() {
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
