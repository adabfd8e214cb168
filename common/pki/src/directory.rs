//! The directory in which a process stores its certificate. Only the owner can read it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use caprock_tls::certificate::names_issuer;
use caprock_tls::{Certificate, Identity, Material, OwnCertificate, Serial};
use pem::Pem;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};

use crate::{IdentityError, file};

const CERTIFICATE: &str = "CERTIFICATE";
const PRIVATE_KEY: &str = "PRIVATE KEY";

/// The certificate of this process, and the CAs that it trusts.
#[derive(Debug, Clone)]
pub struct LocalCertificate {
    pub identity: Identity,
    pub certificate: OwnCertificate,
    pub authorities: Vec<CertificateDer<'static>>,
    pub serial: Serial,
    /// The host names, in lower case, and IP addresses in the certificate.
    pub hosts: BTreeSet<String>,
    pub begins: SystemTime,
    pub ends: SystemTime,
}

impl LocalCertificate {
    /// Combines a certificate with the CAs that the process trusts.
    ///
    /// # Errors
    /// Fails if the certificate has no Caprock identity.
    pub fn new(
        certificate: OwnCertificate,
        authorities: Vec<CertificateDer<'static>>,
    ) -> Result<Self, IdentityError> {
        let first = certificate.chain.first();
        let read = first.and_then(|der| Certificate::read(der).ok());
        let read = read.and_then(|read| Some((read.identity.clone()?, read)));
        let (identity, read) = read.ok_or_else(|| {
            IdentityError::Refused("the certificate has no Caprock identity".to_owned())
        })?;
        Ok(Self {
            identity,
            certificate,
            authorities,
            serial: read.serial,
            hosts: read.hosts,
            begins: read.not_before,
            ends: read.not_after,
        })
    }

    /// Returns whether `now` is within the validity period.
    pub fn is_valid(&self, now: SystemTime) -> bool {
        self.begins <= now && now < self.ends
    }

    /// Returns whether the certificate must be renewed: it is dated in the future, half of its
    /// lifetime has passed, or it was not issued by the signing CA `signs`.
    pub fn is_old(&self, now: SystemTime, signs: Option<&CertificateDer<'_>>) -> bool {
        let life = self.ends.duration_since(self.begins).unwrap_or_default();
        now < self.begins
            || now >= self.begins + life / 2
            || signs.is_some_and(|signs| !self.is_signed_by(signs))
    }

    /// Returns whether this CA issued the certificate.
    pub fn is_signed_by(&self, authority: &CertificateDer<'_>) -> bool {
        let own = self.certificate.chain.first();
        own.is_some_and(|own| names_issuer(own, authority))
    }

    /// Converts the certificate to TLS material.
    pub fn material(&self) -> Material {
        Material {
            own: Some(self.certificate.clone()),
            authorities: self.authorities.clone(),
            ..Material::default()
        }
    }
}

/// The directory that holds a process's certificate, key and trusted CAs.
#[derive(Debug, Clone)]
pub struct CertificateDir(PathBuf);

impl CertificateDir {
    /// Creates a handle for the directory, which does not have to exist yet.
    pub fn new(path: PathBuf) -> Self {
        Self(path)
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Returns the file with the private key and the certificate chain.
    pub fn identity(&self) -> PathBuf {
        self.0.join("identity.pem")
    }

    /// Returns the file with the trusted CAs, which curl and schedulers can also use.
    pub fn authorities(&self) -> PathBuf {
        self.0.join("authorities.pem")
    }

    /// Returns the file with the key that decrypts the CAs' private keys. Only masters have it.
    pub fn unlock_key(&self) -> PathBuf {
        self.0.join("unlock.key")
    }

    /// Loads the stored certificate, if there is one.
    ///
    /// # Errors
    /// Fails if the files cannot be read.
    pub fn load(&self) -> Result<Option<LocalCertificate>, IdentityError> {
        let path = self.identity();
        let Some(text) = file::read(&path)? else {
            return Ok(None);
        };
        let damaged = || IdentityError::Damaged(path.clone());
        let mut blocks = pem::parse_many(text).map_err(|_| damaged())?;
        let key = blocks.iter().position(|block| block.tag() == PRIVATE_KEY);
        let key = blocks.remove(key.ok_or_else(damaged)?);
        let key = PrivatePkcs8KeyDer::from(key.into_contents()).into();
        let chain = certificates(blocks);
        let authorities = file::read(&self.authorities())?.unwrap_or_default();
        let authorities =
            pem::parse_many(authorities).map_err(|_| IdentityError::Damaged(self.authorities()))?;
        let own = LocalCertificate::new(OwnCertificate { chain, key }, certificates(authorities));
        own.map(Some).map_err(|_| damaged())
    }

    /// Stores a certificate with its key and the trusted CAs.
    ///
    /// # Errors
    /// Fails if the files cannot be written.
    pub fn store(&self, own: &LocalCertificate) -> Result<(), IdentityError> {
        // Store the CAs first, so that a stored certificate always has its CA.
        self.store_authorities(&own.authorities)?;
        let key = Pem::new(PRIVATE_KEY, own.certificate.key.secret_der());
        let chain = own.certificate.chain.iter();
        let chain = chain.map(|der| Pem::new(CERTIFICATE, der.to_vec()));
        let blocks: Vec<Pem> = std::iter::once(key).chain(chain).collect();
        file::write(&self.identity(), text(&blocks).as_bytes())
    }

    /// Returns the ID of the token that the process joined with.
    pub fn joined_with(&self) -> Option<String> {
        let noted = file::read(&self.0.join("joined-with")).ok()??;
        String::from_utf8(noted).ok()
    }

    /// Records the ID of the token that the process joined with.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn note_token(&self, id: &str) -> Result<(), IdentityError> {
        file::write(&self.0.join("joined-with"), id.as_bytes())
    }

    /// Stores a join token for others in a file of this name.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn store_token(&self, name: &str, token: &str) -> Result<(), IdentityError> {
        file::write(&self.0.join(name), token.as_bytes())
    }

    /// Stores the trusted CAs.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn store_authorities(
        &self,
        authorities: &[CertificateDer<'_>],
    ) -> Result<(), IdentityError> {
        let blocks: Vec<Pem> = authorities
            .iter()
            .map(|der| Pem::new(CERTIFICATE, der.to_vec()))
            .collect();
        file::write(&self.authorities(), text(&blocks).as_bytes())
    }
}

fn text(blocks: &[Pem]) -> String {
    let lines = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    pem::encode_many_config(blocks, lines)
}

fn certificates(blocks: Vec<Pem>) -> Vec<CertificateDer<'static>> {
    let certificates = blocks
        .into_iter()
        .filter(|block| block.tag() == CERTIFICATE);
    certificates
        .map(|block| CertificateDer::from(block.into_contents()))
        .collect()
}

/// Returns the certificate directory of a process with this data directory.
pub fn directory_in(data_dir: &Path) -> CertificateDir {
    CertificateDir::new(data_dir.join("tls"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::time::Duration;

    use super::*;
    use crate::NewCluster;

    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn stored_certificate_round_trips_and_is_private() {
        let place = tempfile::tempdir().unwrap();
        let directory = CertificateDir::new(place.path().join("a/tls"));
        assert!(directory.load().unwrap().is_none());
        let cluster = NewCluster::new(HOUR).unwrap();
        let own = cluster.certificate(3).unwrap();
        directory.store(&own).unwrap();
        directory.store(&own).unwrap();
        let read = directory.load().unwrap().unwrap();
        assert_eq!(read.identity, own.identity);
        assert_eq!(read.certificate.chain, own.certificate.chain);
        assert_eq!(read.authorities, own.authorities);
        let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(directory.path()), 0o700);
        assert_eq!(mode(&directory.identity()), 0o600);
        std::fs::write(directory.identity(), "nonsense").unwrap();
        let error = directory.load().unwrap_err().to_string();
        assert!(error.contains("identity.pem"), "{error}");
    }

    #[test]
    fn certificate_is_renewed_at_half_its_lifetime_or_for_a_new_ca() {
        let cluster = NewCluster::new(HOUR).unwrap();
        let own = cluster.certificate(3).unwrap();
        let now = SystemTime::now();
        let signs = cluster.authority().unwrap();
        assert!(!own.is_old(now, Some(signs.certificate())));
        assert!(own.is_old(now + HOUR / 2, Some(signs.certificate())));
        assert!(own.is_valid(now + HOUR / 2) && !own.is_valid(now + HOUR));
        assert!(!own.is_valid(now - HOUR) && own.is_old(now - HOUR, None));
        let next = crate::Authority::new("c", Some(&signs), now).unwrap();
        assert!(own.is_old(now, Some(next.certificate())));
    }
}
