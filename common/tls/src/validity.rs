//! When the certificate from `--tls-cert` stops working. Nothing in Caprock renews it.

use std::time::SystemTime;

use crate::certificate::{Certificate, names_issuer};
use crate::material::Material;

/// The maximum number of issuers that are followed. Cross-signed CAs may form a cycle.
const ISSUERS_MAX: usize = 8;

/// The period in which a certificate is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    pub starts: SystemTime,
    pub ends: SystemTime,
}

impl Material {
    /// Returns the validity of the own certificate, or of an issuer that expires earlier. Unrelated
    /// CAs in a bundle do not count, nor does the older copy of a CA that has been renewed.
    pub(crate) fn validity(&self) -> Option<Validity> {
        let read = |der: &[u8]| {
            let it = Certificate::read(der).ok()?;
            let (starts, ends) = (it.not_before, it.not_after);
            Some(Validity { starts, ends })
        };
        let (mut current, others) = self.own.as_ref()?.chain.split_first()?;
        let mut first = read(current)?;
        for _ in 0..ISSUERS_MAX {
            let issuers = others.iter().chain(&self.authorities);
            let issuers = issuers.filter(|it| names_issuer(current, it));
            let issuers = issuers.filter_map(|it| Some((it, read(it)?)));
            let Some((issuer, validity)) = issuers.max_by_key(|(_, it)| it.ends) else {
                break;
            };
            if validity.ends < first.ends {
                first = validity;
            }
            current = issuer;
        }
        Some(first)
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, Issuer, KeyPair, date_time_ymd};
    use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};

    use crate::material::{Material, OwnCertificate};

    fn issue(name: &str, issuer: &str, year: i32) -> CertificateDer<'static> {
        let named = |name: &str| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.not_after = date_time_ymd(year, 1, 1);
            params
        };
        let issuer = Issuer::new(named(issuer), KeyPair::generate().unwrap());
        let key = KeyPair::generate().unwrap();
        named(name).signed_by(&key, &issuer).unwrap().into()
    }

    #[test]
    fn only_the_issuers_of_the_certificate_shorten_its_validity() {
        for (intermediate, roots, expected) in [
            (2050, [("root", 2060), ("other", 2030)], 2040),
            (2035, [("root", 2060), ("other", 2030)], 2035),
            (2050, [("root", 2032), ("other", 2030)], 2032),
            (2050, [("root", 2032), ("root", 2060)], 2040),
        ] {
            let chain = vec![issue("m1", "ca", 2040), issue("ca", "root", intermediate)];
            let key = PrivatePkcs8KeyDer::from(Vec::new()).into();
            let material = Material {
                own: Some(OwnCertificate { chain, key }),
                authorities: roots.map(|(name, year)| issue(name, name, year)).into(),
                ..Material::default()
            };
            let expected = std::time::SystemTime::from(date_time_ymd(expected, 1, 1));
            assert_eq!(material.validity().unwrap().ends, expected);
        }
    }
}
