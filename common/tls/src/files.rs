//! Loads certificates and keys of an external PKI from files.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rustls::pki_types::pem::{PemObject, SectionKind};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use crate::certificate::Certificate;
use crate::handle::Tls;
use crate::material::{Material, OwnCertificate};
use crate::roles::Roles;

/// How often the files are checked for changes.
const INTERVAL: Duration = Duration::from_secs(5);

/// The files named by the TLS flags.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Files {
    pub certificate: Option<PathBuf>,
    /// `None` if the key is in the certificate file.
    pub key: Option<PathBuf>,
    pub authorities: Option<PathBuf>,
    pub roles: Roles,
}

/// An error in a certificate or key file.
#[derive(Debug, thiserror::Error)]
#[error("{}: {reason}", path.display())]
pub struct FilesError {
    path: PathBuf,
    reason: String,
}

impl Files {
    /// Returns whether no file is configured.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Loads the certificates and the key from the files.
    ///
    /// # Errors
    /// Fails if a file cannot be read or has unexpected contents.
    pub fn read(&self) -> Result<Material, FilesError> {
        let authorities = match &self.authorities {
            Some(path) => certificates(path)?,
            None => Vec::new(),
        };
        let own = match &self.certificate {
            Some(path) => Some(own(path, self.key.as_ref().unwrap_or(path))?),
            None => None,
        };
        Ok(Material {
            own,
            authorities,
            roles: self.roles.clone(),
            ..Material::default()
        })
    }

    /// Reloads the files whenever they change, until the process exits. Unusable contents are
    /// logged and the previous certificates stay in use, because tools update the files one at a
    /// time.
    pub async fn watch(self, tls: Tls) {
        let mut seen = self.contents();
        loop {
            tokio::time::sleep(INTERVAL).await;
            let now = self.contents();
            if now == seen {
                continue;
            }
            let replaced = self.read().map_err(|error| error.to_string());
            let replaced = replaced.and_then(|material| {
                let replaced = tls.replace_files(material);
                replaced.map_err(|error| error.to_string())
            });
            match replaced {
                Ok(()) => tracing::info!("reloaded the certificates"),
                Err(error) => tracing::warn!(%error, "cannot reload the certificates"),
            }
            seen = now;
        }
    }

    /// Returns the files' contents, because their modification times may not change.
    fn contents(&self) -> Vec<Option<Vec<u8>>> {
        let paths = [&self.certificate, &self.key, &self.authorities];
        let read = |path: &Option<PathBuf>| std::fs::read(path.as_ref()?).ok();
        paths.into_iter().map(read).collect()
    }
}

fn own(path: &Path, key_path: &Path) -> Result<OwnCertificate, FilesError> {
    let mut chain = certificates(path)?;
    let key = key(key_path)?;
    let provider = crate::provider();
    let signer = provider.key_provider.load_private_key(key.clone_key());
    let signer = signer.map_err(|error| {
        let cure = "use an RSA key of 2048 bits or more, ECDSA with P-256 or P-384, or Ed25519";
        wrong(key_path, format!("unsupported key type ({error}): {cure}"))
    })?;
    let belongs = |certificate: &CertificateDer<'static>| {
        let pair = CertifiedKey::new(vec![certificate.clone()], signer.clone());
        pair.keys_match().is_ok()
    };
    // TLS requires the leaf certificate first. The others may be in any order.
    let Some(place) = chain.iter().position(belongs) else {
        let text = format!(
            "no certificate in it belongs to the key in {}",
            key_path.display()
        );
        return Err(wrong(path, text));
    };
    chain.swap(0, place);
    let certificate = Certificate::read(&chain[0]).map_err(|_| {
        let text = "its caprock:// name is not of the form caprock://CLUSTER/ROLE/ID, or it has \
                    more than one";
        wrong(path, text.to_owned())
    })?;
    if certificate.not_after < SystemTime::now() {
        tracing::warn!(path = %path.display(), "the certificate has expired");
    }
    Ok(OwnCertificate { chain, key })
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, FilesError> {
    let content = read(path)?;
    // DER is the format that Windows exports by default.
    if content.starts_with(&[0x30]) && Certificate::read(&content).is_ok() {
        return Ok(vec![content.into()]);
    }
    let certificates: Vec<_> = sections(path, &content)?
        .into_iter()
        .filter(|(kind, _)| *kind == SectionKind::Certificate)
        .map(|(_, der)| CertificateDer::from(der))
        .collect();
    match certificates.is_empty() {
        true => Err(wrong(path, format_advice(&content, "certificate"))),
        false => Ok(certificates),
    }
}

fn key(path: &Path) -> Result<PrivateKeyDer<'static>, FilesError> {
    let content = read(path)?;
    if let Ok(key) = PrivateKeyDer::try_from(&content[..]) {
        return Ok(key.clone_key());
    }
    let keys = sections(path, &content)?;
    let key = keys
        .into_iter()
        .find_map(|(kind, der)| PrivateKeyDer::from_pem(kind, der));
    key.ok_or_else(|| wrong(path, format_advice(&content, "private key")))
}

fn sections(path: &Path, content: &[u8]) -> Result<Vec<(SectionKind, Vec<u8>)>, FilesError> {
    if has(content, "ENCRYPTED") {
        return Err(wrong(path, format_advice(content, "private key")));
    }
    let sections = <(SectionKind, Vec<u8>)>::pem_slice_iter(content).collect::<Result<_, _>>();
    sections.map_err(|error| wrong(path, format!("it is damaged: {error}")))
}

/// Returns advice for a file that does not contain the expected item.
fn format_advice(content: &[u8], wanted: &str) -> String {
    let cure = if has(content, "ENCRYPTED") {
        "the key in it is encrypted; `openssl pkey -in FILE -out PLAIN` decrypts it"
    } else if has(content, "BEGIN TRUSTED CERTIFICATE") {
        "`openssl x509 -in FILE -out PLAIN` writes the certificate without OpenSSL's additions"
    } else if has(content, "BEGIN PKCS7") || has(content, "BEGIN CMS") {
        "`openssl pkcs7 -print_certs -in FILE -out PLAIN` extracts the certificates"
    } else if has(content, "BEGIN CERTIFICATE REQUEST") {
        "it is a certificate signing request that a CA has not signed yet"
    } else if has(content, "BEGIN CERTIFICATE") {
        "it has only certificates"
    } else if has(content, "PRIVATE KEY") {
        "it has only a key"
    } else if content.starts_with(&[0x30]) {
        "if it is PKCS #12, `openssl pkcs12 -nodes -in FILE -out PLAIN` converts it"
    } else {
        "expected PEM, between -----BEGIN and -----END lines"
    };
    format!("it contains no usable {wanted}: {cure}")
}

fn has(content: &[u8], text: &str) -> bool {
    content
        .windows(text.len())
        .any(|part| part == text.as_bytes())
}

/// Reads a file and undoes what editors add: UTF-16, a byte-order mark and indentation.
fn read(path: &Path) -> Result<Vec<u8>, FilesError> {
    let bytes = std::fs::read(path).map_err(|error: io::Error| wrong(path, error.to_string()))?;
    // DER is binary, and starts with the tag of a sequence.
    if bytes.starts_with(&[0x30]) && !has(&bytes, "-----BEGIN ") {
        return Ok(bytes);
    }
    let (text, ..) = encoding_rs::UTF_8.decode(&bytes);
    let lines = Vec::from_iter(text.split(['\r', '\n']).map(str::trim_ascii));
    Ok(lines.join("\n").into_bytes())
}

fn wrong(path: &Path, reason: String) -> FilesError {
    FilesError {
        path: path.to_owned(),
        reason,
    }
}

#[cfg(test)]
mod tests;
