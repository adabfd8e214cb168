//! Flags of `caprock context`.

use std::path::PathBuf;

use caprock_client::Masters;
use clap::{Args, Subcommand};

use crate::output::Format;

#[derive(Debug, Args)]
pub struct ContextFlags {
    #[command(subcommand)]
    pub command: ContextCommand,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t)]
    pub output: Format,
}

#[derive(Debug, Subcommand)]
pub enum ContextCommand {
    /// Create a context, or change the given settings of an existing one
    ///
    /// For example: caprock context set prod --masters m1:5050,m2:5050,m3:5050
    Set(Box<SetContextFlags>),
    /// Make a context the default for all commands
    Use {
        /// Name of the context
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Use no context by default
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// List the contexts
    List,
    /// Delete a context, and the certificate that `caprock login` stored for it
    Remove {
        /// Name of the context
        #[arg(value_parser = name)]
        name: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub struct SetContextFlags {
    /// Name of the context
    #[arg(value_parser = name)]
    pub name: String,
    /// Masters or gateways of the cluster
    #[arg(long, value_name = "HOST:PORT,...", value_parser = super::values::masters)]
    pub masters: Option<Masters>,
    /// Team that commands act in
    #[arg(long, value_name = "NAME", value_parser = super::team_name)]
    pub team: Option<String>,
    /// Select no team, as a new context does
    #[arg(long, conflicts_with = "team")]
    pub no_team: bool,
    /// Directory of the certificate [default: one that belongs to this context]
    #[arg(long, value_name = "DIR")]
    pub identity: Option<PathBuf>,
    /// User name for password authentication
    #[arg(long, value_name = "NAME")]
    pub principal: Option<String>,
    /// File with the password. Only its path is stored
    #[arg(long, value_name = "FILE")]
    pub secret_file: Option<PathBuf>,
    /// PEM file with the masters' CA certificates; enables TLS
    #[arg(long, value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// Client certificate, in PEM
    #[arg(long, value_name = "FILE")]
    pub client_cert: Option<PathBuf>,
    /// Private key of the client certificate [default: in --client-cert]
    #[arg(long, value_name = "FILE")]
    pub client_key: Option<PathBuf>,
}

/// Validates a context name, which is also used as a directory name.
fn name(text: &str) -> anyhow::Result<String> {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-_.@".contains(letter);
    let starts_well = text.starts_with(|letter: char| letter.is_ascii_alphanumeric());
    match starts_well && text.chars().all(is_allowed) {
        true => Ok(text.to_owned()),
        false => anyhow::bail!("use letters, digits and -_.@, and start with a letter or digit"),
    }
}
