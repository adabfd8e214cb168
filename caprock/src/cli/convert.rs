//! `caprock job convert`: job files from Marathon definitions.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct ConvertFlags {
    /// JSON file with an app, a list of apps or a group; - reads standard input
    pub file: PathBuf,
    /// Exit with 1 if there are any notes
    #[arg(long)]
    pub strict: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "yaml")]
    pub output: ConvertFormat,
}

const HELP: &str = "\
Every field that cannot be translated is named in a note, on standard error and as a comment.

  caprock job convert app.json > web.yaml
  curl -fsS http://marathon:8080/v2/groups | caprock job convert - > all.yaml";

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum ConvertFormat {
    /// A job file
    Yaml,
    /// The job and the notes of each app
    Json,
}
