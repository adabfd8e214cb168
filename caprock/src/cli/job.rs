//! `caprock job`: the built-in runner for batch jobs and services.

use std::path::PathBuf;
use std::time::Duration;

use caprock_jobs::Order;
use caprock_jobs::spec::{Megabytes, Span};
use clap::{ArgGroup, Args, Subcommand, ValueEnum};

use super::{QueryFlags, Target, duration};

#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct JobFlags {
    #[command(subcommand)]
    pub command: JobCommand,
}

const HELP: &str = "\
A batch job waits in the queue until an agent has the resources for it:
  caprock job submit --command 'python train.py' --cpus 2 --mem 4GB
  caprock job wait 17 && caprock job logs 17

A service is kept running. Submitting it again starts a rolling update:
  caprock job submit --service --name web --count 3 --ports 1 --health-http / \\
    --command 'python3 -m http.server $PORT0'

Refer to a job by its ID or its name. A name means the newest job with that name in your team, and
NAME@TEAM that of another team. The queue is replicated and survives the failure of a master.";

#[derive(Debug, Subcommand)]
pub enum JobCommand {
    /// Submit jobs from files, or one with flags
    Submit(Box<SubmitFlags>),
    /// Convert Marathon app definitions to a job file
    Convert(super::ConvertFlags),
    /// Show what submitting files would change, and where the tasks would run
    ///
    /// Changes nothing. Exits with 0 if all tasks can start now, and with 3 if some have to wait.
    Plan(PlanFlags),
    /// Print the JSON Schema of job files, for editors and linters
    Schema,
    /// List unfinished jobs
    List {
        /// Include finished jobs
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        query: QueryFlags,
    },
    /// Show a job, its tasks, and why it is waiting or has failed
    Status {
        /// Job ID or name
        job: String,
        #[command(flatten)]
        query: QueryFlags,
    },
    /// Print the output of a job's tasks
    Logs(LogsFlags),
    /// Cancel jobs and kill their tasks
    Cancel {
        /// Job IDs or names
        #[arg(required = true)]
        jobs: Vec<String>,
        #[command(flatten)]
        query: QueryFlags,
    },
    /// Wait for batch jobs to finish and services to roll out; exit with 0 if all succeed
    Wait {
        /// Job IDs or names
        #[arg(required = true)]
        jobs: Vec<String>,
        /// Exit with status 124 after this time; the jobs keep running
        #[arg(long, value_parser = duration, value_name = "DURATION")]
        deadline: Option<Duration>,
        #[command(flatten)]
        query: QueryFlags,
    },
    /// Set the number of instances of a service
    Scale {
        #[command(flatten)]
        target: JobTarget,
        /// Number of instances; 0 stops the service and keeps its definition
        count: u32,
        /// Wait until all instances are healthy
        #[arg(long)]
        wait: bool,
    },
    /// Replace all instances of a service in a rolling update
    Restart {
        #[command(flatten)]
        target: JobTarget,
        /// Wait until all instances are replaced
        #[arg(long)]
        wait: bool,
    },
    /// List the recent versions of a service
    History(JobTarget),
    /// Return a service to an earlier version
    Rollback {
        #[command(flatten)]
        target: JobTarget,
        /// Version to return to; defaults to the last one that was fully deployed
        #[arg(long, value_name = "VERSION")]
        to: Option<u32>,
        /// Wait until all instances are replaced
        #[arg(long)]
        wait: bool,
    },
    /// Continue an update whose canaries are ready
    Promote {
        #[command(flatten)]
        target: JobTarget,
        /// Wait until all instances are replaced
        #[arg(long)]
        wait: bool,
    },
    /// Let an instance whose agent is unavailable start elsewhere with empty volumes
    ///
    /// Its old volumes stay on that agent until `caprock volume destroy` deletes them.
    Detach {
        #[command(flatten)]
        target: JobTarget,
        /// Index of the instance, counted from 0
        index: u32,
    },
    /// Start a run of a scheduled job now
    Run {
        #[command(flatten)]
        target: JobTarget,
        /// Wait for the run to finish; exit with 0 if it succeeds
        #[arg(long)]
        wait: bool,
    },
    /// Stop a scheduled job from starting runs
    Pause(JobTarget),
    /// Resume a paused schedule; missed runs are not started
    Resume(JobTarget),
    /// Show the policy of the queue, or change it
    #[command(after_help = POLICY_HELP)]
    Policy {
        /// Order of the queue
        #[arg(value_enum)]
        order: Option<Policy>,
        /// Start later jobs early if that does not delay the first waiting job
        #[arg(long, value_name = "on|off", value_parser = on_or_off)]
        backfill: Option<bool>,
        #[command(flatten)]
        query: QueryFlags,
    },
}

#[derive(Debug, Args)]
pub struct JobTarget {
    /// Job ID or name
    pub job: String,
    #[command(flatten)]
    pub query: QueryFlags,
}

#[derive(Debug, Args)]
pub struct PlanFlags {
    /// Files with jobs in YAML or JSON; - is standard input
    #[arg(value_name = "FILE", required = true)]
    pub files: Vec<PathBuf>,
    /// User to run as; defaults to the team's first user, or else the current user
    #[arg(long)]
    pub user: Option<String>,
    #[command(flatten)]
    pub query: QueryFlags,
}

const POLICY_HELP: &str = "\
Jobs with a higher --priority go first under every policy. The expected duration of a job is its
--duration, else the mean of earlier jobs with its name, else its --time-limit.
  caprock job policy sjf --backfill on";

/// Orders of the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Policy {
    /// First come, first served
    Fcfs,
    /// Shortest job first
    Sjf,
    /// The user with the least recent usage first
    Fair,
}

impl From<Policy> for Order {
    fn from(policy: Policy) -> Self {
        match policy {
            Policy::Fcfs => Self::Fcfs,
            Policy::Sjf => Self::Sjf,
            Policy::Fair => Self::Fair,
        }
    }
}

#[derive(Debug, Args)]
#[command(after_help = SUBMIT_HELP)]
#[command(group = ArgGroup::new("jobs").required(true).args(["files", "command"]))]
pub struct SubmitFlags {
    /// Files with jobs in YAML or JSON; - is standard input
    #[arg(value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Shell command to run
    #[arg(long)]
    pub command: Option<String>,
    /// Job name; defaults to the first word of the command
    #[arg(long, requires = "command")]
    pub name: Option<String>,
    /// Container image to run it in, such as debian:13
    #[arg(long, requires = "command")]
    pub image: Option<String>,
    /// User to run as; defaults to the team's first user, or else the current user
    #[arg(long)]
    pub user: Option<String>,
    /// CPUs per task, such as 2, 0.5 or 500m
    #[arg(long, requires = "command", value_parser = caprock_jobs::spec::parse_cpus)]
    pub cpus: Option<f64>,
    /// Memory of each task, such as 512 (MB) or 2GB
    #[arg(long, requires = "command", value_parser = Megabytes::parse)]
    pub mem: Option<Megabytes>,
    /// Disk space of each task
    #[arg(long, requires = "command", value_parser = Megabytes::parse)]
    pub disk: Option<Megabytes>,
    /// GPUs of each task
    #[arg(long, requires = "command")]
    pub gpus: Option<u32>,
    /// Number of ports for each task, available as $PORT0, $PORT1
    #[arg(long, requires = "command")]
    pub ports: Option<u32>,
    /// Number of tasks; each has its index in $CAPROCK_JOB_INDEX, starting at 0
    #[arg(long, requires = "command")]
    pub count: Option<u32>,
    /// Number of retries for a failed task
    #[arg(long, requires = "command")]
    pub retries: Option<u32>,
    /// Delay before the first retry; doubles with each failure
    #[arg(long, requires = "command", value_parser = Span::parse, value_name = "DURATION")]
    pub backoff: Option<Span>,
    /// Maximum run time of a task
    #[arg(long, requires = "command", value_parser = Span::parse, value_name = "DURATION")]
    pub time_limit: Option<Span>,
    /// Expected run time of a task, used to order the queue
    #[arg(long, requires = "command", value_parser = Span::parse, value_name = "DURATION")]
    pub duration: Option<Span>,
    /// Job that must succeed first, or with JOB:any just finish; repeatable
    #[arg(long, requires = "command", value_name = "JOB")]
    pub after: Vec<String>,
    /// Cron schedule: '0 3 * * *' is 03:00 every day
    #[arg(long, requires = "command", value_name = "CRON")]
    pub schedule: Option<String>,
    /// Time zone of the schedule, such as Europe/Berlin
    #[arg(long, requires = "schedule", value_name = "ZONE")]
    pub time_zone: Option<String>,
    /// Start scheduled runs even if the previous run has not finished
    #[arg(long, requires = "schedule")]
    pub overlap: bool,
    /// Environment variable; repeatable
    #[arg(long = "env", requires = "command", value_name = "NAME=VALUE")]
    pub environment: Vec<String>,
    /// Environment variable whose value is a secret; repeatable
    #[arg(long = "secret-env", requires = "command", value_name = "NAME=SECRET")]
    pub secret_variables: Vec<String>,
    /// Role whose share, quota and reservations the tasks use [default: the team's first, or jobs]
    #[arg(long, requires = "command")]
    pub role: Option<String>,
    /// File or archive to download into the sandbox; repeatable
    #[arg(long, requires = "command", value_name = "URI")]
    pub fetch: Vec<String>,
    /// Priority; higher values go first
    #[arg(long, requires = "command", allow_negative_numbers = true)]
    pub priority: Option<i32>,
    /// Start all tasks together or not at all, and retry them together
    #[arg(long, requires = "command")]
    pub gang: bool,
    /// Let the tasks borrow idle resources, and be evicted for a higher priority or a guarantee
    #[arg(long, requires = "command")]
    pub preemptible: bool,
    /// Maximum number of tasks that run concurrently
    #[arg(long, requires = "command", value_name = "N")]
    pub max_running: Option<u32>,
    /// Condition on agents, such as 'rack == r1' or 'hostname != db-*'; repeatable
    #[arg(long = "constraint", requires = "command", value_name = "CONDITION")]
    pub constraints: Vec<String>,
    /// Label; repeatable
    #[arg(long = "label", requires = "command", value_name = "NAME=VALUE")]
    pub labels: Vec<String>,
    /// Run as a service; submitting the same name again starts a rolling update
    #[arg(long, requires = "command")]
    pub service: bool,
    /// An instance is healthy if this path answers on its first port
    #[arg(long, requires = "service", value_name = "PATH")]
    pub health_http: Option<String>,
    /// An instance is healthy if its first port accepts connections
    #[arg(long, requires = "service")]
    pub health_tcp: bool,
    /// An instance is healthy if this command succeeds
    #[arg(long, requires = "service", value_name = "COMMAND")]
    pub health_command: Option<String>,
    /// Print the parsed jobs as JSON instead of submitting them
    #[arg(long, conflicts_with = "wait")]
    pub dry_run: bool,
    /// Wait for batch jobs to finish and services to roll out; exit with 0 if all succeed
    #[arg(long)]
    pub wait: bool,
    #[command(flatten)]
    pub query: QueryFlags,
}

const SUBMIT_HELP: &str = "\
In a file the fields have the names of the flags, with underscores:
  name: report
  command: make report
  cpus: 2
  mem: 4GB
  retries: 3
  after: [download]
Write several jobs as a list, or separate them with '---'. They are accepted or rejected together.
docs/reference/jobs.md describes every field.";

#[derive(Debug, Args)]
pub struct LogsFlags {
    /// Job ID or name
    pub job: String,
    /// Keep printing until the job has finished
    #[arg(short, long)]
    pub follow: bool,
    /// Print the output of the previous attempt instead, such as the one that failed
    #[arg(short, long, conflicts_with = "follow")]
    pub previous: bool,
    /// Print the output of this sidecar instead of the main container's
    #[arg(long, value_name = "NAME")]
    pub sidecar: Option<String>,
    /// Only the task with this index, counted from 0
    #[arg(long, value_name = "N")]
    pub index: Option<u32>,
    #[command(flatten)]
    pub target: Target,
}

fn on_or_off(text: &str) -> anyhow::Result<bool> {
    match text {
        "on" | "true" | "yes" => Ok(true),
        "off" | "false" | "no" => Ok(false),
        _ => anyhow::bail!("expected on or off"),
    }
}
