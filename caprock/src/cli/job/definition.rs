//! The flags that describe jobs, which `caprock job submit` and `plan` share.

use std::path::PathBuf;

use anyhow::Context;
use caprock_jobs::spec::{IndexSet, Megabytes, Span};
use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{ArgGroup, Args};

use super::Sourced;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("jobs").required(true).multiple(true)
    .args(["files", "command", "image"]))]
pub struct DefinitionFlags {
    /// Files with jobs in YAML or JSON (- is standard input), or one script and its arguments
    // The default parser rejects empty words, which a script may take.
    #[arg(value_name = "FILE", value_parser = OsStringValueParser::new().map(PathBuf::from))]
    pub files: Vec<PathBuf>,
    /// Value for a variable of the files; repeatable
    #[arg(long = "var", value_name = "NAME=VALUE", conflicts_with = "command")]
    pub variables: Vec<String>,
    /// YAML, JSON or .env file with values for variables; repeatable. Later files and --var
    /// override it
    #[arg(long = "var-file", value_name = "FILE", conflicts_with = "command")]
    pub variable_files: Vec<PathBuf>,
    /// Shell command to run [default: the entrypoint of --image]
    #[arg(long, conflicts_with = "files")]
    pub command: Option<String>,
    #[command(flatten)]
    pub owner: Sourced<OwnerFlags>,
    #[command(flatten)]
    pub fields: Sourced<FieldFlags>,
}

fn port_count(text: &str) -> anyhow::Result<u32> {
    text.parse().context(caprock_job_file::PORTS_HINT)
}

#[derive(Debug, Default, Args)]
pub struct OwnerFlags {
    /// User for jobs that name none; defaults to the team's first user, or else the current user
    #[arg(long)]
    pub user: Option<String>,
}

// These describe the job of --command or of a script, or change the only job of a file.
#[derive(Debug, Default, PartialEq, Args)]
pub struct FieldFlags {
    /// Job name; defaults to the first word of the command, or the name of the image
    #[arg(long)]
    pub name: Option<String>,
    /// Container image to run it in, such as debian:13
    #[arg(long)]
    pub image: Option<String>,
    /// Directory to upload and unpack where each task starts, without the files that Git ignores
    /// or .caprockignore names
    #[arg(long, value_name = "DIRECTORY")]
    pub workspace: Option<String>,
    /// File or directory of the sandbox to store when a task exits; repeatable
    #[arg(long = "result", value_name = "PATH")]
    pub results: Vec<String>,
    /// Job that must succeed first, and whose results are unpacked into inputs/JOB; repeatable
    #[arg(long = "input-from", value_name = "JOB")]
    pub inputs: Vec<String>,
    /// Working directory of the tasks: an absolute path, or a relative one in the workspace
    /// [default: the sandbox; for a script without a workspace, the current directory]
    #[arg(long, value_name = "DIRECTORY")]
    pub chdir: Option<String>,
    /// File for the output, such as out-%j.txt; - keeps it for `caprock job logs`
    #[arg(long, value_name = "PATH")]
    pub output_file: Option<String>,
    /// CPUs per task, such as 2, 0.5 or 500m
    #[arg(long, value_parser = caprock_model::units::parse_cpus)]
    pub cpus: Option<f64>,
    /// Memory of each task, such as 512 (MB) or 2GB
    #[arg(long, value_parser = Megabytes::parse, value_name = "SIZE")]
    pub mem: Option<Megabytes>,
    /// Disk space of each task
    #[arg(long, value_parser = Megabytes::parse, value_name = "SIZE")]
    pub disk: Option<Megabytes>,
    /// GPUs of each task
    #[arg(long)]
    pub gpus: Option<u32>,
    /// Number of ports for each task, available as $PORT0, $PORT1
    #[arg(long, value_parser = port_count)]
    pub ports: Option<u32>,
    /// Number of tasks; each has its index in $CAPROCK_JOB_INDEX, starting at 0
    #[arg(long, value_parser = super::unsigned)]
    pub count: Option<u32>,
    /// Indexes of the tasks instead of --count, such as 1-10 or 1,3,7-20:2
    #[arg(long, value_parser = IndexSet::parse, value_name = "INDEXES", conflicts_with = "count")]
    pub array: Option<IndexSet>,
    /// Run one task for each value, available as $CAPROCK_JOB_VALUE; replaces those of a file,
    /// where a value can also contain commas
    #[arg(
        long,
        value_name = "VALUE,...",
        value_delimiter = ',',
        conflicts_with = "count"
    )]
    #[arg(allow_hyphen_values = true)]
    pub values: Vec<String>,
    /// Run one task for each line of this file that is not blank (- is standard input)
    #[arg(long, value_name = "FILE", conflicts_with_all = ["count", "values"])]
    pub values_file: Option<PathBuf>,
    /// Start no further task once this many have failed
    #[arg(long, value_name = "N")]
    pub max_failures: Option<u32>,
    /// Number of retries for a failed task
    #[arg(long)]
    pub retries: Option<u32>,
    /// Delay before the first retry; doubles with each failure
    #[arg(long, value_parser = Span::parse, value_name = "DURATION")]
    pub backoff: Option<Span>,
    /// Maximum run time of a task, after which it gets SIGTERM and fails [default: the team's]
    #[arg(long, value_parser = Span::parse, value_name = "DURATION")]
    pub time_limit: Option<Span>,
    /// Send a task SIGUSR1 this long before its time limit, so that it can save its state
    #[arg(long, value_parser = Span::parse, value_name = "DURATION")]
    pub warn_before: Option<Span>,
    /// Expected run time of a task, used to order the queue
    #[arg(long, value_parser = Span::parse, value_name = "DURATION")]
    pub duration: Option<Span>,
    /// Job that must succeed first, or service that must be ready; JOB:started must run, JOB:any
    /// must finish, and JOB:failed must fail; repeatable
    #[arg(long, value_name = "JOB")]
    pub after: Vec<String>,
    /// Cron schedule: '0 3 * * *' is 03:00 every day
    #[arg(long, value_name = "CRON")]
    pub schedule: Option<String>,
    /// Time zone of the schedule, such as Europe/Berlin
    #[arg(long, value_name = "ZONE")]
    pub time_zone: Option<String>,
    /// Start scheduled runs even if the previous run has not finished
    #[arg(long)]
    pub overlap: bool,
    /// Environment variable; repeatable
    #[arg(long = "env", value_name = "NAME=VALUE")]
    pub environment: Vec<String>,
    /// File with environment variables in lines such as NAME=value; repeatable. Later files and
    /// --env override it
    #[arg(long = "env-file", value_name = "FILE")]
    pub environment_files: Vec<PathBuf>,
    /// Your variables that a script gets: ALL, NONE, or a list such as ALL,SEED=7 [default: ALL]
    #[arg(long, value_name = "VARIABLES")]
    pub export: Option<String>,
    /// Environment variable whose value is a secret; repeatable
    #[arg(long = "secret-env", value_name = "NAME=SECRET")]
    pub secret_variables: Vec<String>,
    /// Role whose share, quota and reservations the tasks use [default: the team's first, or jobs]
    #[arg(long)]
    pub role: Option<String>,
    /// File or archive to download into the sandbox; repeatable
    #[arg(long, value_name = "URI")]
    pub fetch: Vec<String>,
    /// Priority; higher values go first
    #[arg(long, allow_negative_numbers = true)]
    pub priority: Option<i32>,
    /// Start all tasks together or not at all, and retry them together
    #[arg(long)]
    pub gang: bool,
    /// Stop the other tasks of the gang when task 0 exits, and use its result
    #[arg(long)]
    pub ends_with_rank_0: bool,
    /// Let the tasks borrow idle resources, and be evicted for a higher priority or a guarantee
    #[arg(long)]
    pub preemptible: bool,
    /// Maximum number of tasks that run concurrently
    #[arg(long, value_name = "N")]
    pub max_running: Option<u32>,
    /// Condition on agents, such as 'rack == r1' or 'hostname != db-*'; repeatable
    #[arg(long = "constraint", value_name = "CONDITION")]
    pub constraints: Vec<String>,
    /// Label; repeatable
    #[arg(long = "label", value_name = "NAME=VALUE")]
    pub labels: Vec<String>,
    /// Run as a service; submitting the same name again starts a rolling update
    #[arg(long)]
    pub service: bool,
    /// An instance is healthy if this path answers on its first port
    #[arg(long, value_name = "PATH")]
    pub health_http: Option<String>,
    /// An instance is healthy if its first port accepts connections
    #[arg(long)]
    pub health_tcp: bool,
    /// An instance is healthy if this command succeeds
    #[arg(long, value_name = "COMMAND")]
    pub health_command: Option<String>,
}
