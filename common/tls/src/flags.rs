//! The flags of masters, agents and gateways.

use std::path::PathBuf;

use clap::Args;

use crate::files::{Files, FilesError};
use crate::handle::{Mode, Tls, TlsError};
use crate::roles::Roles;

/// How a process speaks with others.
#[derive(Debug, Clone, Default, Args)]
pub struct Flags {
    /// Whom to speak with: everybody in plain text (off), with TLS whoever knows it (allow), or
    /// only who speaks TLS, and as a member, agent or gateway only who proves to be one (require)
    #[arg(long, default_value = "allow", value_name = "off|allow|require")]
    #[arg(help_heading = "TLS")]
    pub tls: Mode,
    /// Certificate of your own PKI, in PEM, with those that lead to its authority; read again when
    /// it changes
    #[arg(long, value_name = "FILE", help_heading = "TLS")]
    pub tls_cert: Option<PathBuf>,
    /// Its private key, if that is not in the same file
    #[arg(long, value_name = "FILE", requires = "tls_cert", help_heading = "TLS")]
    pub tls_key: Option<PathBuf>,
    /// Authorities whose certificates are trusted, in PEM
    #[arg(long, value_name = "FILE", help_heading = "TLS")]
    pub tls_ca: Option<PathBuf>,
    /// Who the hosts in certificates without a caprock:// name are, such as
    /// master=m*.example.com,agent=*.nodes.example.com
    #[arg(long, value_name = "ROLE=HOST,...", help_heading = "TLS")]
    pub tls_roles: Option<Roles>,
}

/// Why there can be no TLS.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Files(#[from] FilesError),
    #[error(transparent)]
    Tls(#[from] TlsError),
}

impl Flags {
    /// TLS as these flags say. The files are watched from now on, so there has to be a runtime.
    ///
    /// # Errors
    /// A file cannot be read or used; the error names it.
    pub fn start(&self) -> Result<Tls, StartError> {
        let tls = Tls::new(self.tls)?;
        if self.tls != Mode::Require {
            tracing::warn!(
                "whoever reaches this port may act as a master, agent or gateway: `caprock token \
                 create` and `--tls require` close it, see docs/operating/security.md"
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
            tokio::spawn(files.watch(tls.clone()));
        }
        Ok(tls)
    }

    /// Name and value of each flag that is set.
    pub fn shown(&self) -> impl Iterator<Item = (&'static str, String)> {
        let file = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let roles = self.tls_roles.as_ref().map(ToString::to_string);
        let flags = [
            ("tls", Some(self.tls.to_string())),
            ("tls_cert", file(&self.tls_cert)),
            ("tls_key", file(&self.tls_key)),
            ("tls_ca", file(&self.tls_ca)),
            ("tls_roles", roles),
        ];
        flags
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
    }
}
