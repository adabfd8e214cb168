//! `caprock job`: the built-in runner for batch jobs and services.

mod definition;
mod sourced;

use std::time::Duration;

use caprock_jobs::Order;
use caprock_jobs::spec::{IndexSet, Span};
use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser};
use clap::{Args, Subcommand, ValueEnum};
use http::HeaderValue;

pub use definition::{DefinitionFlags, FieldFlags};
use sourced::Sourced;

use super::operate::Confirmation;
use super::{DATA_FORMAT, QueryFlags, Target, duration};
use crate::output::Format;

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

Refer to a job by its ID or its name. A batch job's name means your own newest job with that name;
a colleague's job needs its ID. NAME@TEAM is a name in another team. The queue is replicated and
survives the failure of a master.";

#[derive(Debug, Subcommand)]
pub enum JobCommand {
    /// Submit jobs from files, or one with flags
    Submit(Box<SubmitFlags>),
    /// Convert Marathon apps and pods to a job file
    Convert(super::ConvertFlags),
    /// Show what a submission would change, and where the tasks would run
    ///
    /// Changes nothing. Exits with 0 if all tasks can start now, and with 3 if some have to wait.
    Plan(Box<PlanFlags>),
    /// Print the JSON Schema of job files, for editors and linters
    Schema {
        /// Output format; the schema is always JSON
        #[arg(short, long, value_enum, hide = true)]
        output: Option<Format>,
    },
    /// List unfinished jobs
    List {
        /// Include finished jobs
        #[arg(long)]
        all: bool,
        /// List only the jobs whose current definition this principal or its jobs have submitted
        #[arg(long, value_name = "PRINCIPAL")]
        submitter: Option<String>,
        #[command(flatten)]
        filter: Sourced<ListFilter>,
        #[command(flatten)]
        query: QueryFlags,
    },
    /// Show a job, its tasks, and why it is waiting or has failed
    Status {
        /// Job ID or name
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        job: String,
        /// List all tasks of a large array, even on a terminal
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        query: QueryFlags,
    },
    /// Print the output of a job's tasks
    Logs(LogsFlags),
    /// Copy a file or a directory from a job's tasks
    ///
    /// It reads stored results, and otherwise the sandbox, and writes like 'cp -r', with times.
    /// The path '.' means the results, or without any what the tasks have written. The files of a
    /// job with several tasks go to DESTINATION/INDEX. If some are unavailable, it copies the
    /// others and exits with 1. If its master fails, it continues at another one.
    Cp(CopyFlags),
    /// Connect a local port to a port of a job's task, such as that of a notebook
    ///
    /// It listens on 127.0.0.1, which every user of this machine can reach, and runs until it is
    /// interrupted. Connections pass through the masters, and need the permissions of 'caprock
    /// task exec'. The task may listen on its loopback address. Each connection looks up the job
    /// again, so new ones follow a task that has restarted.
    PortForward(PortForwardFlags),
    /// Cancel jobs and kill their tasks
    ///
    /// With filters instead of IDs or names, it cancels your own unfinished jobs among those that
    /// 'caprock job list' shows with the same filters. The jobs of others need --submitter, even
    /// for an administrator, but --name also selects the team's service or schedule of that name.
    /// --state selects a service only together with --name, because a service is also queued while
    /// it restarts. Like the list, it covers all teams that you can see, unless you select one.
    Cancel {
        /// Job IDs or names; ID_INDEX, such as 17_2, is one task of an array
        #[arg(required_unless_present_any = FILTERS, conflicts_with_all = FILTERS)]
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        jobs: Vec<String>,
        /// Select the jobs that this principal or its jobs have submitted last, instead of your own
        #[arg(long, value_name = "PRINCIPAL", value_parser = NonEmptyStringValueParser::new())]
        submitter: Option<String>,
        #[command(flatten)]
        filter: ListFilter,
        /// Cancel only the tasks with these indexes, such as 2 or 1,3,7-20; the others continue
        #[arg(long, value_parser = IndexSet::parse, value_name = "INDEXES")]
        index: Option<IndexSet>,
        #[command(flatten)]
        condition: Condition,
        #[command(flatten)]
        query: QueryFlags,
    },
    /// Run the failed tasks of a batch job again
    ///
    /// The job keeps its ID, and the tasks that have succeeded keep their results. It may still be
    /// running. Tasks that max_failures has skipped run too. The batch jobs that never started
    /// because of this one wait for it again, if you may retry them. Cancelled jobs stay cancelled,
    /// and a dropped update of a service stays dropped.
    Retry {
        #[command(flatten)]
        target: ActionTarget,
        /// Run these finished or unreachable tasks instead, such as 2 or 1,3,7-20
        #[arg(long, value_parser = IndexSet::parse, value_name = "INDEXES")]
        index: Option<IndexSet>,
        #[command(flatten)]
        wait: Wait,
    },
    /// Delete the stored results and the workspace of a finished job
    ///
    /// Otherwise they stay for the setting store-retention. It refuses a job whose results an
    /// unfinished job reads, and keeps a workspace that another job has used. For a schedule, it
    /// cleans the finished runs. For a running service, it releases the files of the versions that
    /// no longer run, to which no rollback can then return. It asks for confirmation only on a
    /// terminal.
    Clean {
        #[command(flatten)]
        target: ActionTarget,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Show what fills the store, by owner and by job
    ///
    /// It lists the workspaces and results of the jobs that you may see, beginning with the
    /// largest. 'caprock job clean' releases them.
    Storage {
        /// Maximum number of jobs
        #[arg(long, value_name = "N", default_value_t = 20)]
        limit: usize,
        #[command(flatten)]
        query: QueryFlags,
    },
    /// Keep a batch job from starting tasks until it is released
    ///
    /// Its running tasks continue, and the jobs that depend on it keep waiting.
    Hold(ActionTarget),
    /// Let a batch job that is on hold start tasks; it returns to its place in the queue
    Release(ActionTarget),
    /// Give a batch job another priority or time limit
    #[command(after_help = UPDATE_HELP)]
    Update {
        #[command(flatten)]
        target: ActionTarget,
        #[command(flatten)]
        fields: Sourced<UpdateFlags>,
    },
    /// Wait for batch jobs to finish and for this change to be deployed; exit with 0 if all succeed
    Wait {
        /// Job IDs or names
        #[arg(required = true, value_parser = NonEmptyStringValueParser::new())]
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
        target: ActionTarget,
        /// Number of instances, or a change such as +1 or -2; 0 stops the service and keeps its
        /// definition
        #[arg(value_parser = Scaling::parse, allow_negative_numbers = true)]
        count: Scaling,
        #[command(flatten)]
        wait: Wait,
    },
    /// Replace all instances of a service in a rolling update
    Restart {
        #[command(flatten)]
        target: ActionTarget,
        #[command(flatten)]
        wait: Wait,
    },
    /// List the recent versions of a service
    History(JobTarget),
    /// Return a service to an earlier version
    Rollback {
        #[command(flatten)]
        target: ActionTarget,
        /// Version to return to; by default the last update is undone
        #[arg(long, value_parser = unsigned, value_name = "VERSION")]
        to: Option<u32>,
        #[command(flatten)]
        wait: Wait,
    },
    /// Continue an update whose canaries are ready
    Promote {
        #[command(flatten)]
        target: ActionTarget,
        #[command(flatten)]
        wait: Wait,
    },
    /// Move a service or a schedule to another team, with its routes and volumes
    ///
    /// The job keeps its ID and its user, and gets the team's role. Its instances are replaced as
    /// in an update. The team must have that user and the job's secrets. Only an administrator may
    /// move a job.
    Move {
        #[command(flatten)]
        target: ActionTarget,
        /// Name of the new team
        #[arg(value_parser = super::team_name, value_name = "NEW_TEAM")]
        new_team: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Let an instance whose agent is unavailable start elsewhere with empty volumes
    ///
    /// Its old volumes stay on that agent until `caprock volume destroy` deletes them.
    Detach {
        #[command(flatten)]
        target: ActionTarget,
        /// Index of the instance, counted from 0
        index: u32,
    },
    /// Start a run of a scheduled job now
    Run {
        #[command(flatten)]
        target: ActionTarget,
        /// Unique key for this run; repeating the command with the same key starts no further run
        #[arg(long, value_name = "KEY")]
        idempotency_key: Option<HeaderValue>,
        #[command(flatten)]
        wait: Wait,
    },
    /// Stop a scheduled job from starting runs
    Pause(ActionTarget),
    /// Resume a paused schedule; missed runs are not started
    Resume(ActionTarget),
    /// Show the policy of the queue, or change it
    #[command(after_help = POLICY_HELP)]
    Policy {
        /// Order of the queue
        #[arg(value_enum)]
        order: Option<Policy>,
        /// Start later jobs early if that delays no job that has booked room
        #[arg(long, value_name = "on|off", value_parser = on_or_off)]
        backfill: Option<bool>,
        #[command(flatten)]
        query: QueryFlags,
    },
}

#[derive(Debug, Default, Args)]
pub struct ListFilter {
    /// Select the jobs in these states
    #[arg(long = "state", value_delimiter = ',', value_name = "STATE,...")]
    #[arg(value_parser = PossibleValuesParser::new(STATES))]
    pub states: Vec<String>,
    /// Select the jobs that run as this user; see also --submitter
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub user: Option<String>,
    /// Select all jobs with this name in your team, or with NAME@TEAM in another
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub name: Option<String>,
}

const FILTERS: [&str; 4] = ["submitter", "states", "user", "name"];

const STATES: [&str; 8] = [
    "blocked",
    "queued",
    "running",
    "scheduled",
    "cancelling",
    "succeeded",
    "failed",
    "cancelled",
];

#[derive(Debug, Args)]
pub struct JobTarget {
    /// Job ID or name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub job: String,
    #[command(flatten)]
    pub query: QueryFlags,
}

#[derive(Debug, Args)]
pub struct ActionTarget {
    /// Job ID or name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub job: String,
    #[command(flatten)]
    pub condition: Condition,
    #[command(flatten)]
    pub query: QueryFlags,
}

#[derive(Debug, Args)]
pub struct Condition {
    /// Fail unless the job still has this revision from 'job status'; repeat it for several jobs
    #[arg(long, value_name = "REVISION", value_parser = NonEmptyStringValueParser::new())]
    pub if_revision: Vec<String>,
}

#[derive(Debug, Default, Args)]
pub struct UpdateFlags {
    /// New priority; higher values go first
    #[arg(long, allow_negative_numbers = true)]
    pub priority: Option<i32>,
    /// New time limit of each task; only an administrator can extend that of running tasks
    #[arg(long, value_parser = super::values::new_time_limit, value_name = "DURATION")]
    pub time_limit: Option<Span>,
}

const UPDATE_HELP: &str = "\
The job keeps its ID and the jobs that depend on it. A shorter limit may let it start earlier:
  caprock job update 17 --time-limit 30m
A job that has failed at its limit can run again with a longer one:
  caprock job update 17 --time-limit 8h && caprock job retry 17
To change a service or a schedule, submit it again.";

/// The argument of `job scale`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scaling {
    To(u32),
    By(i32),
}

impl Scaling {
    fn parse(text: &str) -> anyhow::Result<Self> {
        let parsed = match text.starts_with(['+', '-']) {
            true => text.parse().map(Self::By),
            false => text.parse().map(Self::To),
        };
        parsed.map_err(|_| anyhow::anyhow!("expected a number such as 3, or a change such as +1"))
    }
}

/// Parses a number that is not a change. Rust would read `+1` as 1.
fn unsigned(text: &str) -> anyhow::Result<u32> {
    anyhow::ensure!(
        !text.starts_with('+'),
        "the value is absolute: write it without a sign"
    );
    Ok(text.parse()?)
}

pub type Wait = Sourced<WaitFlags>;

#[derive(Debug, Default, Args)]
pub struct WaitFlags {
    /// Wait for batch jobs to finish and services to roll out; exit with 0 if all succeed
    #[arg(long)]
    pub wait: bool,
    /// With --wait, exit with status 124 after this time; the jobs keep running
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub deadline: Option<Duration>,
}

impl Wait {
    /// Returns the flags if the command waits. Clap's `requires` would also reject the
    /// `CAPROCK_DEADLINE` that is meant for `job wait`.
    pub fn checked(&self) -> anyhow::Result<Option<&WaitFlags>> {
        anyhow::ensure!(
            self.all.wait || self.typed.deadline.is_none(),
            "--deadline limits the time of --wait: add --wait. To limit the run time of a task, \
             set the job's time limit"
        );
        Ok(self.all.wait.then_some(&self.all))
    }
}

#[derive(Debug, Args)]
pub struct PlanFlags {
    #[command(flatten)]
    pub definition: DefinitionFlags,
    #[command(flatten)]
    pub query: QueryFlags,
}

const POLICY_HELP: &str = "\
Jobs with a higher --priority go first under every policy. For sjf, the length of a job is its
--duration, else the mean of its owner's earlier jobs with its name, else its --time-limit.
Backfill is on by default, and relies on the --time-limit first.
  caprock job policy sjf
  caprock job policy --backfill off";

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
pub struct SubmitFlags {
    #[command(flatten)]
    pub definition: DefinitionFlags,
    /// Print the parsed jobs as JSON instead of submitting them
    #[arg(long, conflicts_with_all = ["wait", "if_revision", "idempotency_key"])]
    pub dry_run: bool,
    /// Stop each old instance of a service first, without waiting until its successor has room; the
    /// instance keeps its resources for a rollback. Also allow another persistent volume at a path
    #[arg(long, conflicts_with = "dry_run")]
    pub force: bool,
    /// Unique key for this submission; repeating it with the same key prints the same IDs and
    /// submits nothing
    #[arg(long, value_name = "KEY")]
    pub idempotency_key: Option<HeaderValue>,
    #[command(flatten)]
    pub condition: Condition,
    #[command(flatten)]
    pub wait: Wait,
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
Beside a file with one job, a flag replaces a field, or adds to a list or a map.

A file can declare 'variables: {tag: latest}' and use them as in 'image: shop:${{ var.tag }}':
  caprock job submit web.yaml --var tag=1.4
docs/reference/jobs.md describes every field.

A Slurm script runs with its #SBATCH lines and your environment. Flags go before it:
  caprock job submit --mem 8GB train.sh --epochs 3";

#[derive(Debug, Args)]
pub struct LogsFlags {
    /// Job ID or name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub job: String,
    /// Keep printing until the job has finished
    #[arg(short, long)]
    pub follow: bool,
    /// Start with the last N lines of each task's standard output and standard error
    #[arg(long, value_name = "N")]
    pub tail: Option<usize>,
    /// Print only the tasks' standard error, on standard output
    #[arg(long)]
    pub stderr: bool,
    /// Output format; json prints one object per line of output
    #[arg(id = DATA_FORMAT, short = 'o', long = "output", value_name = "OUTPUT")]
    #[arg(value_enum, default_value_t)]
    pub output: Format,
    /// Print the output of the previous attempt instead, such as the one that failed
    #[arg(short, long, conflicts_with = "follow")]
    pub previous: bool,
    /// Print the output of this sidecar instead of the main container's
    #[arg(long, value_name = "NAME")]
    pub sidecar: Option<String>,
    /// Only the task with this index
    #[arg(long, value_name = "N")]
    pub index: Option<u32>,
    #[command(flatten)]
    pub target: Target,
}

#[derive(Debug, Args)]
pub struct PortForwardFlags {
    /// Job ID or name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub job: String,
    /// Port to listen on; 0 selects a free one
    pub local_port: u16,
    /// Name or number of the task's port; the default is its first, PORT0
    #[arg(long, value_name = "NAME|NUMBER", value_parser = NonEmptyStringValueParser::new())]
    pub port: Option<String>,
    /// Index of the task; the default is the first that is ready, or else running
    #[arg(long, value_name = "N")]
    pub index: Option<u32>,
    #[command(flatten)]
    pub query: QueryFlags,
}

#[derive(Debug, Args)]
pub struct CopyFlags {
    /// Job ID or name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub job: String,
    /// File or directory in the sandbox; . means the job's results, or without any the sandbox
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub path: String,
    /// Local file or directory, or - for standard output
    pub destination: std::path::PathBuf,
    /// Copy only from the task with this index, without a directory for it
    #[arg(long, value_name = "N")]
    pub index: Option<u32>,
    /// Let the files of a failed or cancelled task replace different local files
    #[arg(long)]
    pub force: bool,
    /// Output format; json says what was written
    #[arg(id = DATA_FORMAT, short = 'o', long = "output", value_name = "OUTPUT")]
    #[arg(value_enum, default_value_t)]
    pub output: Format,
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
