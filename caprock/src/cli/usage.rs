//! The flags of `caprock usage`.

use caprock_jobs::usage::Day;
use clap::{Args, ValueEnum};

use super::Target;

#[derive(Debug, Args)]
pub struct UsageFlags {
    /// Show instead which jobs and frameworks have the CPUs, memory, disk and GPUs now
    #[arg(long, conflicts_with_all = ["from", "to", "by"])]
    pub now: bool,
    /// First day, in UTC [default: 29 days before --to]
    #[arg(long, value_name = "YYYY-MM-DD")]
    pub from: Option<Day>,
    /// Last day, which is included [default: today]
    #[arg(long, value_name = "YYYY-MM-DD")]
    pub to: Option<Day>,
    /// Columns by which the totals are broken down
    #[arg(
        long,
        value_name = "COLUMN,...",
        default_value = "team,user",
        value_delimiter = ','
    )]
    #[arg(value_parser = ["day", "team", "user"])]
    pub by: Vec<String>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: UsageFormat,
    #[command(flatten)]
    pub target: Target,
}

/// The values of `-o`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum UsageFormat {
    /// Columns for a terminal.
    #[default]
    Table,
    /// One JSON document on stdout.
    Json,
    /// Comma-separated values for a spreadsheet.
    Csv,
}
