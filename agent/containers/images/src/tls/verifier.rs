//! Verifies the certificate of a registry as Docker does. Unlike the verifier of rustls, it accepts
//! a trusted self-signed certificate that is marked as a CA, which `openssl req -x509` creates.

use std::net::IpAddr;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

/// The servers whose certificates are accepted without verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unverified {
    None,
    /// Servers on this machine, but not a remote token server that they refer to.
    Loopback,
    All,
}

#[derive(Debug)]
pub struct Verifier {
    pub roots: RootCertStore,
    /// Certificates from the operator's files, which a server may present as its own.
    pub pinned: Vec<CertificateDer<'static>>,
    pub unverified: Unverified,
    pub algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let is_exempt = match self.unverified {
            Unverified::None => false,
            Unverified::Loopback => is_loopback(&name.to_str()),
            Unverified::All => true,
        };
        if is_exempt {
            return Ok(ServerCertVerified::assertion());
        }
        let parsed = ParsedCertificate::try_from(certificate)?;
        if self
            .pinned
            .iter()
            .any(|pinned| pinned[..] == certificate[..])
        {
            check_validity(certificate, now)?;
        } else {
            let (roots, all) = (&self.roots, self.algorithms.all);
            verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, all)?;
        }
        verify_server_name(&parsed, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

fn check_validity(certificate: &[u8], now: UnixTime) -> Result<(), CertificateError> {
    let parsed = x509_parser::parse_x509_certificate(certificate);
    let (_, parsed) = parsed.map_err(|_| CertificateError::BadEncoding)?;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < parsed.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet);
    }
    if now > parsed.validity().not_after.timestamp() {
        return Err(CertificateError::Expired);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};

    use super::*;

    fn params(last_year: i32) -> CertificateParams {
        let mut params = CertificateParams::new(["registry.test".to_owned()]).unwrap();
        params.not_after = date_time_ymd(last_year, 1, 1);
        params
    }

    fn self_signed(last_year: i32) -> (CertificateDer<'static>, Issuer<'static, KeyPair>) {
        let mut params = params(last_year);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap().der().clone();
        (certificate, Issuer::new(params, key))
    }

    #[test]
    fn trusted_certificates_are_checked_for_name_and_expiry() {
        let ((trusted, issuer), (expired, _)) = (self_signed(2999), self_signed(2001));
        let (unknown, _) = self_signed(2999);
        let issued = params(2999).signed_by(&KeyPair::generate().unwrap(), &issuer);
        let issued = issued.unwrap().der().clone();
        let accepts = |certificate: &CertificateDer<'_>, name: &str, unverified| {
            let mut roots = RootCertStore::empty();
            roots.add(trusted.clone()).unwrap();
            let provider = caprock_tls::provider();
            let verifier = Verifier {
                roots,
                pinned: vec![trusted.clone(), expired.clone()],
                unverified,
                algorithms: provider.signature_verification_algorithms,
            };
            let name = ServerName::try_from(name).unwrap();
            let verified =
                verifier.verify_server_cert(certificate, &[], &name, &[], UnixTime::now());
            verified.is_ok()
        };
        for valid in [&trusted, &issued] {
            assert!(accepts(valid, "registry.test", Unverified::None));
            assert!(!accepts(valid, "other.test", Unverified::None));
        }
        assert!(!accepts(&expired, "registry.test", Unverified::None));
        assert!(!accepts(&unknown, "registry.test", Unverified::None));
        assert!(!accepts(&unknown, "registry.test", Unverified::Loopback));
        assert!(accepts(&unknown, "127.0.0.1", Unverified::Loopback));
        assert!(accepts(&unknown, "other.test", Unverified::All));
    }
}
