//! The flags of masters, agents and gateways.

use std::path::PathBuf;
use std::sync::Arc;

use caprock_process::supervise;
use clap::Args;
use ipnet::IpNet;
use tokio::sync::watch;

use crate::files::{Files, FilesError};
use crate::handle::{Mode, Tls, TlsError};
use crate::roles::Roles;
use crate::sources::{Sources, parse_network};

/// The TLS flags of a process.
#[derive(Debug, Clone, Default, Args)]
pub struct Flags {
    /// Networks that may use plaintext and need no credentials. Without --acls they may do
    /// everything, such as running commands as root
    #[arg(long, value_delimiter = ',', value_parser = parse_network)]
    #[arg(value_name = "CIDR,...", help_heading = "TLS")]
    pub open: Vec<IpNet>,
    /// IDs of the Unix users whose loopback connections are treated like those from --open
    #[arg(long, value_delimiter = ',', value_name = "UID,...", hide = true)]
    pub open_to_users: Vec<u32>,
    /// TLS mode: require (ignore --open), allow (also connect to servers without TLS) or off (no
    /// TLS at all). By default, TLS is required outside --open
    #[arg(long, value_name = "off|allow|require", help_heading = "TLS")]
    pub tls: Option<Mode>,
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
    #[error(
        "--tls {0} has no effect without --open: remove it, or name the networks that may use \
         this master without TLS and credentials, as in --open 10.0.0.0/8"
    )]
    NothingOpen(Mode),
}

impl Flags {
    /// Returns whether these flags have a wide opening that `--tls require` does not cancel.
    pub fn is_open(&self) -> bool {
        self.tls != Some(Mode::Require) && !(self.open.is_empty() && self.open_to_users.is_empty())
    }

    /// Returns [`Tls::mode`] of a process that starts with these flags.
    pub fn mode(&self) -> Mode {
        match self.tls {
            Some(mode) => mode,
            None if self.is_open() => Mode::Allow,
            None => Mode::Require,
        }
    }

    /// Sets up TLS for a master, like [`Self::start`].
    ///
    /// # Errors
    /// Also fails if `--tls` allows plaintext, but no source may use it.
    pub fn start_master(&self) -> Result<Tls, StartError> {
        if self.mode() != Mode::Require && !self.is_open() {
            return Err(StartError::NothingOpen(self.mode()));
        }
        // The opening can be removed at run time, and the master's own links must then follow.
        let tls = self.tls.filter(|mode| *mode != Mode::Allow);
        Self {
            tls,
            ..self.clone()
        }
        .start()
    }

    /// Sets up TLS from these flags. It starts watching the files, so it needs a runtime.
    ///
    /// # Errors
    /// Fails if a file cannot be read or used. The error names the file.
    pub fn start(&self) -> Result<Tls, StartError> {
        let sources = Sources {
            open: self.open.clone(),
            users: self.open_to_users.clone(),
            narrow: Vec::new(),
        };
        let tls = Tls::with_sources(self.tls, Arc::new(watch::Sender::new(sources)))?;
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
