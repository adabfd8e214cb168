//! `caprock secret`: passwords and keys for jobs and tasks.

use std::path::PathBuf;

use caprock_model::secrets::{InvalidName, check_name};
use clap::{Args, Subcommand};

use super::QueryFlags;
use super::operate::Confirmation;

#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct SecretFlags {
    #[command(subcommand)]
    pub command: SecretCommand,
}

const HELP: &str = "\
  openssl rand -hex 16 | caprock secret set db-password
  caprock secret set web-key --file tls.key

A job file passes a secret as a variable or as a file:
  secrets: {DB_PASSWORD: db-password}
  files: {tls.key: {secret: web-key}}";

#[derive(Debug, Subcommand)]
pub enum SecretCommand {
    /// Create or replace a secret
    ///
    /// Reads the value from standard input, or prompts for it on a terminal. A single line is
    /// stored without its line break. Running tasks keep the old value until they are restarted.
    Set {
        /// Name of the secret, such as shop/db-password
        #[arg(value_parser = name)]
        name: String,
        /// Store the exact contents of this file
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        #[command(flatten)]
        query: QueryFlags,
    },
    /// List the secrets, without their values
    List(QueryFlags),
    /// Delete a secret
    Delete {
        /// Name of the secret
        #[arg(value_parser = name)]
        name: String,
        /// Delete it even if a job uses it
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        confirmation: Confirmation,
        #[command(flatten)]
        query: QueryFlags,
    },
}

fn name(text: &str) -> Result<String, InvalidName> {
    check_name(text).map(|()| text.to_owned())
}
