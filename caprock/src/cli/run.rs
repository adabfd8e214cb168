//! Flags of `caprock task run` and `caprock task exec`.

use std::time::Duration;

use caprock_model::units::{parse_cpus, parse_megabytes};
use clap::Args;

use super::{DATA_FORMAT, Target, duration};
use crate::output::Format;

#[derive(Debug, Args)]
pub struct ExecFlags {
    #[command(flatten)]
    pub target: Target,
    /// Pass standard input to the command
    #[arg(short, long)]
    pub interactive: bool,
    /// Allocate a terminal for the command
    #[arg(short, long)]
    pub tty: bool,
    /// ID or name of the framework, if several have a task with this name
    #[arg(long, value_name = "FRAMEWORK")]
    pub framework: Option<String>,
    /// ID, name or unique ID prefix of the task; NAME@TEAM is a task of another team
    #[arg(value_name = "TASK")]
    pub task: String,
    /// Command to run, and its arguments
    #[arg(
        value_name = "COMMAND",
        trailing_var_arg = true,
        allow_hyphen_values = true
    )]
    #[arg(default_value = "/bin/sh")]
    pub command: Vec<String>,
}

#[derive(Debug, Clone, Args)]
pub struct RunFlags {
    #[command(flatten)]
    pub target: Target,
    /// Framework name, also used as the prefix of task IDs
    #[arg(long, default_value = "run")]
    pub name: String,
    /// Shell command to run [default: the entrypoint of --image]
    #[arg(long, required_unless_present = "image")]
    pub command: Option<String>,
    /// Container image to run the command in, such as debian:13
    #[arg(long)]
    pub image: Option<String>,
    /// Number of instances
    #[arg(long = "count", alias = "instances", value_name = "COUNT")]
    #[arg(default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub instances: u32,
    /// CPUs per instance, such as 2, 0.5 or 500m
    #[arg(long, default_value = "0.1", value_parser = parse_cpus)]
    pub cpus: f64,
    /// Memory per instance, such as 512 (MB) or 2GB
    #[arg(long, default_value = "32", value_parser = parse_megabytes, value_name = "SIZE")]
    pub mem: f64,
    /// Disk space per instance, such as 512 (MB) or 2GB
    #[arg(long, default_value = "0", value_parser = parse_megabytes, value_name = "SIZE")]
    pub disk: f64,
    /// Role to receive offers for; defaults to the team's first role, or else *
    #[arg(long)]
    pub role: Option<String>,
    /// User to run the command as; defaults to the team's first user, or else the current user
    #[arg(long)]
    pub user: Option<String>,
    /// Environment variable for the command; may be repeated
    #[arg(long = "env", value_name = "NAME=VALUE")]
    pub environment: Vec<String>,
    /// File or archive to fetch into the sandbox before the command starts; may be repeated
    #[arg(long = "fetch", alias = "uri", value_name = "URI")]
    pub uris: Vec<String>,
    /// Kill any running instances and fail after this time
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub deadline: Option<Duration>,
    /// Suppress progress and output; report the result only through the exit status
    #[arg(short, long)]
    pub quiet: bool,
    /// Output format; json prints the result, and sends the command's output to standard error
    #[arg(id = DATA_FORMAT, short = 'o', long = "output", value_name = "OUTPUT")]
    #[arg(value_enum, default_value_t)]
    pub output: Format,
}
