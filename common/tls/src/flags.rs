//! The flags of masters, agents and gateways.

use std::path::PathBuf;

use caprock_process::supervise;
use clap::Args;

use crate::files::{Files, FilesError};
use crate::handle::{Mode, Tls, TlsError};
use crate::roles::Roles;

/// The TLS flags of a process.
#[derive(Debug, Clone, Default, Args)]
pub struct Flags {
    /// TLS mode: off (plaintext), allow (TLS where the peer supports it) or require (TLS only;
    /// masters, agents and gateways must present a certificate for their role)
    #[arg(long, default_value = "allow", value_name = "off|allow|require")]
    #[arg(help_heading = "TLS")]
    pub tls: Mode,
    /// PEM file with a certificate from your own PKI and its intermediate certificates; reloaded
    /// when it changes
    #[arg(long, value_name = "FILE", help_heading = "TLS")]
    pub tls_cert: Option<PathBuf>,
    /// PEM file with the private key, if it is not in the --tls-cert file
    #[arg(long, value_name = "FILE", requires = "tls_cert", help_heading = "TLS")]
    pub tls_key: Option<PathBuf>,
    /// PEM file with the trusted CA certificates
    #[arg(long, value_name = "FILE", help_heading = "TLS")]
    pub tls_ca: Option<PathBuf>,
    /// Roles for certificates without a caprock:// name, by host name, such as
    /// master=m*.example.com,agent=*.nodes.example.com
    #[arg(long, value_name = "ROLE=HOST,...", help_heading = "TLS")]
    pub tls_roles: Option<Roles>,
}

/// An error from setting up TLS.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Files(#[from] FilesError),
    #[error(transparent)]
    Tls(#[from] TlsError),
}

impl Flags {
    /// Sets up TLS from these flags. It starts watching the files, so it needs a runtime.
    ///
    /// # Errors
    /// Fails if a file cannot be read or used. The error names the file.
    pub fn start(&self) -> Result<Tls, StartError> {
        let tls = Tls::new(self.tls)?;
        if self.tls != Mode::Require {
            tracing::warn!(
                manual = caprock_process::manual::locate("docs/operating/security.md"),
                "any client that can reach this port can act as a master, agent or gateway; to \
                 prevent this, use join tokens and `--tls require`"
            );
        }
        let files = Files {
            certificate: self.tls_cert.clone(),
            key: self.tls_key.clone(),
            authorities: self.tls_ca.clone(),
            roles: self.tls_roles.clone().unwrap_or_default(),
        };
        if !files.is_empty() {
            tls.replace_files(files.read()?)?;
            let tls = tls.clone();
            let watch = move || files.clone().watch(tls.clone());
            tokio::spawn(supervise::restarting("certificate files", watch));
        }
        Ok(tls)
    }
}
