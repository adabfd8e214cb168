//! Flags of the commands for day-to-day operation: agents, tasks, maintenance and reservations.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use super::explain::without_framework;
use super::{
    DATA_FORMAT, ExecFlags, ExplainFlags, FrameworksFlags, QueryFlags, RunFlags, Target,
    TasksFlags, duration,
};
use crate::output::Format;

#[derive(Debug, Args)]
pub struct Confirmation {
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

#[derive(Debug, Args)]
pub struct OneAgent {
    /// Host name, address, ID or unique ID prefix of the agent
    pub agent: String,
    #[command(flatten)]
    pub query: QueryFlags,
}

#[derive(Debug, Subcommand)]
pub enum AgentCommand {
    /// Show the state, resources and tasks of an agent
    Status(OneAgent),
    /// Empty an agent: move its services, let its batch tasks finish, and kill its other tasks
    ///
    /// Unless you pass --force-after, the drain takes no service below its minimum of ready
    /// instances, and kills no batch task that is not preemptible. It waits instead, and 'caprock
    /// agent status' shows what it is waiting for.
    Drain(DrainFlags),
    /// Stop offering the resources of an agent. Its tasks keep running
    Deactivate(OneAgent),
    /// Offer the resources of an agent again, and cancel a drain that is waiting for jobs
    Reactivate(OneAgent),
    /// Remove an agent permanently, and report its tasks as gone
    Gone {
        #[command(flatten)]
        agent: OneAgent,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

#[derive(Debug, Args)]
pub struct DrainFlags {
    #[command(flatten)]
    pub agent: OneAgent,
    /// Maximum time that tasks get to exit [default: their own kill policy]
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub max_grace_period: Option<Duration>,
    /// Stop all tasks after this time, even if batch tasks are unfinished or services have too few
    /// instances [default: wait for them]
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub force_after: Option<Duration>,
    /// Remove the agent permanently once it is drained
    #[arg(long)]
    pub mark_gone: bool,
    /// Take back the --mark-gone of a drain in progress
    #[arg(long, conflicts_with = "mark_gone")]
    pub no_mark_gone: bool,
    /// Show progress until the agent is drained
    #[arg(long)]
    pub wait: bool,
    /// Stop waiting after this time, with exit status 124. The drain continues; see --force-after
    #[arg(long, value_parser = duration, value_name = "DURATION", requires = "wait")]
    pub deadline: Option<Duration>,
    #[command(flatten)]
    pub confirmation: Confirmation,
}

#[derive(Debug, Args)]
pub struct TaskFlags {
    #[command(subcommand)]
    pub command: TaskCommand,
}

#[derive(Debug, Args)]
pub struct OneTask {
    /// ID, name or unique ID prefix of the task, or the ID of its job
    pub task: String,
    /// ID or name of the framework, if several have a task with this name
    #[arg(long)]
    pub framework: Option<String>,
}

#[derive(Debug, Subcommand)]
pub enum TaskCommand {
    /// Run a command on the cluster and wait for it to finish
    ///
    /// Registers a temporary framework that accepts offers, launches the command, and shows its
    /// progress and output. Exits with status 0 if every instance finishes successfully.
    /// `caprock run` is short for this command.
    Run(Box<RunFlags>),
    /// List the tasks
    List(TasksFlags),
    /// Show a task and the history of its states
    Status {
        #[command(flatten)]
        task: OneTask,
        #[command(flatten)]
        query: QueryFlags,
    },
    /// Print the output of a running or terminal task
    Logs(TaskLogsFlags),
    /// Run a command inside the container of a running task
    Exec(ExecFlags),
    /// Show how much CPU, memory and GPU running tasks actually use
    ///
    /// `caprock agent disk` shows the disk space that they use.
    Top(TopFlags),
    /// Explain the state of a task, and what it waits for
    Explain(ExplainFlags),
    /// Kill tasks and wait until they are terminal. Their frameworks may restart them
    Kill(KillFlags),
    /// List a directory of a task's sandbox
    Files {
        #[command(flatten)]
        task: OneTask,
        /// Directory, relative to the sandbox
        directory: Option<String>,
        #[command(flatten)]
        query: QueryFlags,
    },
    /// Copy a file or a directory out of a task's sandbox
    Cp {
        #[command(flatten)]
        task: OneTask,
        /// File or directory, relative to the sandbox
        file: String,
        /// Local file or directory, or - for standard output
        destination: PathBuf,
        /// Output format; json says what was written
        #[arg(id = DATA_FORMAT, short = 'o', long = "output", value_name = "OUTPUT")]
        #[arg(value_enum, default_value_t)]
        output: Format,
        #[command(flatten)]
        target: Target,
    },
}

#[derive(Debug, Args)]
pub struct KillFlags {
    /// IDs, names or unique ID prefixes of the tasks
    #[arg(required = true, value_name = "TASK")]
    pub tasks: Vec<String>,
    /// ID or name of the framework, if several have a task with this name
    #[arg(long)]
    pub framework: Option<String>,
    /// Time between SIGTERM and SIGKILL [default: that of the task's kill policy]
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub grace_period: Option<Duration>,
    /// Stop waiting after this time, with exit status 124. The kill stays in effect
    #[arg(long, default_value = "5mins", value_parser = duration, value_name = "DURATION")]
    pub deadline: Duration,
    #[command(flatten)]
    pub confirmation: Confirmation,
    #[command(flatten)]
    pub query: QueryFlags,
}

#[derive(Debug, Args)]
pub struct TaskLogsFlags {
    #[command(flatten)]
    pub task: OneTask,
    /// Keep printing until the task is terminal
    #[arg(short, long)]
    pub follow: bool,
    /// Start with the last N lines
    #[arg(long, value_name = "N")]
    pub tail: Option<usize>,
    /// Print the task's standard error instead of its standard output
    #[arg(long)]
    pub stderr: bool,
    /// Output format; json prints one object per line of output
    #[arg(id = DATA_FORMAT, short = 'o', long = "output", value_name = "OUTPUT")]
    #[arg(value_enum, default_value_t)]
    pub output: Format,
    #[command(flatten)]
    pub target: Target,
}

#[derive(Debug, Args)]
pub struct FrameworkFlags {
    #[command(subcommand)]
    pub command: FrameworkCommand,
}

#[derive(Debug, Subcommand)]
pub enum FrameworkCommand {
    /// List the frameworks
    List(FrameworksFlags),
    /// Explain why a framework gets no offers, or what it would be offered
    #[command(mut_args = without_framework)]
    Explain(ExplainFlags),
    /// Kill all tasks of a framework and remove it permanently
    ///
    /// The built-in framework `jobs` subscribes again and restarts its tasks. To stop a job, use
    /// `caprock job cancel`.
    Teardown(TeardownFlags),
}

#[derive(Debug, Args)]
pub struct TeardownFlags {
    /// ID, name or unique ID prefix of the framework
    pub framework: String,
    #[command(flatten)]
    pub confirmation: Confirmation,
    #[command(flatten)]
    pub query: QueryFlags,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Usage {
    Cpu,
    Memory,
}

#[derive(Debug, Args)]
pub struct TopFlags {
    /// Show only tasks on this agent, given by ID, host name or unique ID prefix
    #[arg(long)]
    pub agent: Option<String>,
    /// Column to sort by
    #[arg(long, value_enum, default_value = "cpu")]
    pub sort: Usage,
    #[command(flatten)]
    pub query: QueryFlags,
}

#[derive(Debug, Args)]
pub struct MaintenanceFlags {
    #[command(subcommand)]
    pub command: MaintenanceCommand,
}

#[derive(Debug, Args)]
pub struct Machines {
    /// Host names or IP addresses of the machines
    #[arg(required = true, value_name = "MACHINE")]
    pub machines: Vec<String>,
    #[command(flatten)]
    pub query: QueryFlags,
}

#[derive(Debug, Subcommand)]
pub enum MaintenanceCommand {
    /// List the machines that are scheduled for maintenance or are down
    List(QueryFlags),
    /// Announce a maintenance window to frameworks, or move one
    Schedule {
        #[command(flatten)]
        machines: Machines,
        /// Time from now until the window starts [default: as scheduled, or now]
        #[arg(long, value_parser = duration, value_name = "DURATION")]
        start_in: Option<Duration>,
        /// Length of the window [default: as scheduled, or unlimited]
        #[arg(long, value_parser = duration, value_name = "DURATION")]
        duration: Option<Duration>,
    },
    /// Remove machines from the schedule
    Cancel(Machines),
    /// Take scheduled machines down: their agents shut down and their tasks are killed
    Start {
        #[command(flatten)]
        machines: Machines,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Finish the maintenance, so that agents on the machines can register again
    Finish(Machines),
}

#[derive(Debug, Args)]
pub struct WeightFlags {
    #[command(subcommand)]
    pub command: WeightCommand,
}

#[derive(Debug, Subcommand)]
pub enum WeightCommand {
    /// List the weights that are set. All other roles have the weight 1
    List(QueryFlags),
    /// Set the weight of a role
    Set {
        /// Name of the role
        role: String,
        /// Weight, a positive number. Twice the weight entitles a role to twice the share
        weight: f64,
        #[command(flatten)]
        query: QueryFlags,
    },
}

#[derive(Debug, Subcommand)]
pub enum ReservationCommand {
    /// Reserve resources of an agent for a role
    ///
    /// For example: caprock reservation create node7 --role db --resources 'cpus:2;disk:10GB'
    Create(ReserveFlags),
    /// Release resources that are reserved for a role
    Delete(UnreserveFlags),
}

#[derive(Debug, Args)]
pub struct ReserveFlags {
    #[command(flatten)]
    pub agent: OneAgent,
    /// Role that the resources are reserved for; defaults to the team's first role
    #[arg(long)]
    pub role: Option<String>,
    /// Resources, such as cpus:2;mem:1GB;ports:[8000-8010]
    #[arg(long)]
    pub resources: String,
    #[command(flatten)]
    pub labels: ReservationLabels,
}

#[derive(Debug, Args)]
pub struct ReservationLabels {
    /// Label of the reservation, by which a framework recognizes it; repeat the flag for several
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = label)]
    pub labels: Vec<caprock_proto::mesos::v1::Label>,
}

fn label(text: &str) -> anyhow::Result<caprock_proto::mesos::v1::Label> {
    let (key, value) = match text.split_once('=') {
        Some((key, value)) => (key, Some(value.to_owned())),
        None => (text, None),
    };
    anyhow::ensure!(
        !key.is_empty(),
        "expected KEY=VALUE, or a KEY without a value"
    );
    let key = key.to_owned();
    Ok(caprock_proto::mesos::v1::Label { key, value })
}

#[derive(Debug, Args)]
pub struct UnreserveFlags {
    #[command(flatten)]
    pub reservation: ReserveFlags,
    #[command(flatten)]
    pub confirmation: Confirmation,
}

#[derive(Debug, Args)]
pub struct VolumeFlags {
    #[command(subcommand)]
    pub command: VolumeCommand,
}

#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    /// List the persistent volumes of all agents, including unclaimed and unreachable ones
    List(QueryFlags),
    /// Create a persistent volume from disk that is reserved for a role
    Create(CreateVolumeFlags),
    /// Turn an unclaimed directory on an agent into a persistent volume, and keep its data
    ///
    /// This reserves the disk for the role, unless it already has such a reservation.
    Adopt(CreateVolumeFlags),
    /// Destroy a persistent volume and delete its data. The disk stays reserved
    Destroy {
        #[command(flatten)]
        agent: OneAgent,
        /// ID of the volume
        volume: String,
        /// Role of the volume, if several roles have one with this ID
        #[arg(long)]
        role: Option<String>,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

#[derive(Debug, Args)]
pub struct CreateVolumeFlags {
    #[command(flatten)]
    pub agent: OneAgent,
    /// ID of the volume
    pub volume: String,
    /// Role that the disk is reserved for; defaults to the team's first role
    #[arg(long)]
    pub role: Option<String>,
    /// Size, such as 512 (MB) or 2GB
    #[arg(long, value_parser = caprock_model::units::parse_whole_megabytes, value_name = "SIZE")]
    pub size: u32,
    /// Path at which tasks see the volume, relative to their sandbox
    #[arg(long, default_value = "data", value_name = "PATH")]
    pub container_path: String,
    #[command(flatten)]
    pub labels: ReservationLabels,
}
