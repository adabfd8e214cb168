//! TLS for registries. Trusts the system's CAs (or `SSL_CERT_FILE`), the operator's CA files, and
//! Docker's certificates for the registry in `/etc/docker/certs.d`.

mod verifier;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};

use crate::error::PullError;

use crate::registry::endpoint::Endpoint;
use verifier::{Unverified, Verifier};

/// Holds one directory per registry: `HOST:PORT/*.crt`.
const DOCKER_CERTIFICATES: &str = "/etc/docker/certs.d";

pub fn config(ca_files: &[PathBuf], endpoint: &Endpoint) -> Result<ClientConfig, PullError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let of_docker = of_docker(&Path::new(DOCKER_CERTIFICATES).join(&endpoint.registry));
    let mut pinned = Vec::new();
    for file in ca_files.iter().chain(&of_docker) {
        for certificate in read(file)? {
            pinned.push(certificate.clone());
            let added = roots.add(certificate);
            added.map_err(|error| PullError::Certificates {
                path: file.clone(),
                source: error.into(),
            })?;
        }
    }
    let provider = Arc::new(caprock_tls::provider());
    let unverified = match (endpoint.is_insecure, endpoint.is_local()) {
        (true, _) => Unverified::All,
        (false, true) => Unverified::Loopback,
        (false, false) => Unverified::None,
    };
    let verifier = Verifier {
        roots,
        pinned,
        unverified,
        algorithms: provider.signature_verification_algorithms,
    };
    let config =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let config = config
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    Ok(config.with_no_client_auth())
}

/// Reads the certificates in a PEM file.
pub fn read(file: &Path) -> Result<Vec<CertificateDer<'static>>, PullError> {
    let read = CertificateDer::pem_file_iter(file).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let certificates = read.map_err(|error| PullError::Certificates {
        path: file.into(),
        source: error.into(),
    })?;
    if certificates.is_empty() {
        return Err(PullError::NoCertificate(file.into()));
    }
    Ok(certificates)
}

fn of_docker(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).and_then(|entries| {
        entries
            .map(|e| Ok(e?.path()))
            .collect::<io::Result<Vec<_>>>()
    });
    // Most machines have no such directory.
    let paths = paths.unwrap_or_default().into_iter();
    paths
        .filter(|path| path.extension().is_some_and(|end| end == "crt"))
        .collect()
}
