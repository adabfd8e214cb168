//! The fields of a job file. [`crate::check()`] validates them.
//!
//! The job schema, the OpenAPI description and the Python types are generated from these types, so
//! their doc comments are written for users.

mod checkout;
pub mod constraint;
mod count;
pub mod cron;
mod default_name;
pub mod dotenv;
pub(crate) mod fields;
mod file;
pub mod identity;
mod index_set;
mod lost_after;
mod named_ports;
mod options;
mod owner;
pub mod prologue;
pub mod revision;
pub(crate) mod route;
pub mod schema;
mod signal;
pub mod slurm;
mod synonyms;
mod times;
mod trees;
pub mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_model::team;
use caprock_model::template::Placeholder;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};

use crate::ids::Index;
pub use count::Omitted;
use fields::{
    Command, Cpus, Form, JobList, List, NameOrNumber, Number, Pairs, Section, ShortList, Text,
    Words,
};
pub use fields::{Megabytes, Span};
pub use file::{Contents, File, FileMode};
pub use identity::Identity;
pub use index_set::{COUNT_MAX, INSTANCES_MAX, IndexSet};
pub use named_ports::{NamedPorts, placeholder_port, port_position, port_variable};
pub use options::{Fetch, Pool, Port, Variable, Volume};
pub use route::{Protocol, Route};
use schema::{closed, field_names};
pub use signal::signal_name;
use slurm::Slurm;
pub use trees::{INPUTS_DIRECTORY, Sources};

/// A batch job, a service or a schedule. It needs `command` or `image`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Self")]
#[schemars(rename = "Job", transform = closed)]
pub struct Spec {
    /// Letters, digits, `-` and `_`.
    pub name: String,
    /// A shell command, or a list of a program and its arguments, which are passed unchanged.
    /// Default: the entrypoint of the `image`.
    #[serde(default, with = "Command")]
    pub command: String,
    /// The container image, such as `debian:13`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// The user that runs the tasks. An update without it keeps the current one. Default: the
    /// team's first, else the CLI's local user.
    #[serde(default, with = "Text")]
    pub user: String,
    /// CPUs per task, such as 2, 0.5 or 500m.
    #[serde(default = "default_cpus", with = "Cpus")]
    pub cpus: f64,
    /// Memory per task, in MB or with a unit. A task that exceeds it is killed, if its agent
    /// enforces limits.
    #[serde(default = "default_mem")]
    pub mem: Megabytes,
    /// Disk space per task, in MB or with a unit. Default: `0`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub disk: Megabytes,
    /// GPUs per task. Default: `0`.
    #[serde(default, skip_serializing_if = "is_default", with = "Number::<u32>")]
    pub gpus: u32,
    /// The number of agent ports per task, available as `$PORT0`, `$PORT1`. Default: `0`.
    #[serde(default, skip_serializing_if = "is_default", with = "Number::<u32>")]
    pub ports: u32,
    /// The number of tasks. Each has its index in `$CAPROCK_JOB_INDEX`, starting at 0. Without it,
    /// an update keeps the current number. Default: `1`.
    #[serde(default = "count::absent", skip_serializing_if = "count::is_absent")]
    #[serde(deserialize_with = "count::present")]
    #[schemars(with = "Number::<u32>")]
    pub count: u32,
    /// Whether `count` is 1 only because the user has not written it.
    #[serde(skip)]
    pub count_omitted: Omitted,
    /// The indexes of the tasks instead of `count`, such as `1-10`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub array: Option<IndexSet>,
    /// Environment variables: text or templates.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(with = "Pairs::<Variable>")]
    pub env: BTreeMap<String, Variable>,
    /// URIs to download into the sandbox.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(with = "ShortList::<Fetch>")]
    pub fetch: Vec<Fetch>,
    /// Labels of the tasks.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(with = "Pairs::<String>")]
    pub labels: BTreeMap<String, String>,
    /// Jobs with higher priorities start first. Default: `0`.
    #[serde(default, skip_serializing_if = "is_default", with = "Number::<i32>")]
    pub priority: i32,
    /// The number of retries for a failed task. Default: `0`.
    #[serde(default, skip_serializing_if = "is_default", with = "Number::<u32>")]
    pub retries: u32,
    /// The delay before a retry. It doubles each time, up to an hour (services: 5 minutes).
    /// Default: `10s` (services: `1s`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backoff: Option<Span>,
    /// A task that runs longer is stopped, and fails. Default: the team's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_limit: Option<Span>,
    /// The expected run time of a task, used to order the queue, and for backfill if there is no
    /// `time_limit`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub duration: Option<Span>,
    /// A task is replaced after this long without contact with its agent. Default: `10m` (services:
    /// `1m`; with `stop_first` or `overlap: false`: never).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_after: Option<Span>,
    /// Jobs that must succeed first, and services that must be ready.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(with = "JobList")]
    pub after: Vec<String>,
    /// A cron expression, such as `0 3 * * *`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
    /// The time zone of the schedule. Default: `UTC`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// With `true`, a scheduled run starts even if the previous one has not finished. With `false`,
    /// a batch job waits for the earlier jobs of its name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub overlap: Option<bool>,
    /// Makes the job a service, whose tasks are replaced when they exit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(with = "Section::<Service>")]
    pub service: Option<Service>,
    /// Text or templates for the image's entrypoint, or for the first word of its `Cmd` if it has
    /// no entrypoint.
    #[serde(default, skip_serializing_if = "is_default", with = "List::<Variable>")]
    pub args: Vec<Variable>,
    /// More ports: `{http: auto, admin: 9000}` sets `$PORT_HTTP` and `$PORT_ADMIN`. A fixed port
    /// must be within the agent's `ports` resource.
    #[serde(default, skip_serializing_if = "is_default")]
    pub named_ports: NamedPorts,
    /// The time between the stop signal and SIGKILL. A task that is still `starting` is killed
    /// immediately. Default: `30s`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stop_grace: Option<Span>,
    /// Maximum number of tasks of a batch job that run concurrently; 0 for no limit. Default: `0`.
    #[serde(default, skip_serializing_if = "is_default", with = "Number::<u32>")]
    pub max_running: u32,
    /// Conditions that an agent has to meet, such as `rack == r1`.
    #[serde(default, skip_serializing_if = "is_default", with = "List::<String>")]
    pub constraints: Vec<String>,
    /// Distributes the tasks evenly over the values of this agent attribute, as far as capacity
    /// allows.
    #[serde(default, skip_serializing_if = "is_default")]
    pub spread: Option<String>,
    /// Never runs two tasks of the job on one agent.
    #[serde(default, skip_serializing_if = "is_default")]
    pub one_per_agent: bool,
    /// Runs one instance of a service on each agent that meets the constraints, including agents
    /// that join later.
    #[serde(default, skip_serializing_if = "is_default")]
    pub every_agent: bool,
    /// The team that owns the job. Default: the selected team.
    #[serde(default, skip_serializing_if = "is_default")]
    pub team: Option<String>,
    /// The role whose share, quota and reservations the tasks use. Default: `jobs`, or the team's
    /// first role.
    #[serde(default, skip_serializing_if = "is_default")]
    pub role: Option<String>,
    /// Environment variables, each with the name of its secret.
    #[serde(default, skip_serializing_if = "is_default", with = "Pairs::<String>")]
    pub secrets: BTreeMap<String, String>,
    /// The secret with the Docker configuration for pulling the image.
    #[serde(default, skip_serializing_if = "is_default")]
    pub image_secret: Option<String>,
    /// Read-only files, by their path in the sandbox or their absolute path in the container.
    #[serde(default, skip_serializing_if = "is_default")]
    pub files: BTreeMap<String, File>,
    /// Persistent volumes and directories of the host.
    #[serde(default, skip_serializing_if = "is_default", with = "List::<Volume>")]
    pub volumes: Vec<Volume>,
    /// `host`, `bridge`, or the name of a CNI network. Default: `host`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub network: Option<String>,
    /// The ports in the container that named ports map to.
    #[serde(default, skip_serializing_if = "is_default")]
    pub container_ports: BTreeMap<String, u16>,
    /// SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH or SIGPWR. Default: `SIGTERM`,
    /// or the image's.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stop_signal: Option<String>,
    /// Each task asks the registry for the image, even if its agent has stored that tag.
    #[serde(default, skip_serializing_if = "is_default")]
    pub force_pull: bool,
    /// The tasks run as the image's `USER`. The submitter must be allowed to run jobs as root. Not
    /// with `image_secret` or `sidecars`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub image_user: bool,
    /// `reserved` uses only the role's reservations, and `unreserved` leaves them to other jobs.
    /// Default: both.
    #[serde(default, skip_serializing_if = "is_default")]
    pub resource_pool: Option<Pool>,
    /// More variables for ports, for programs that no shell starts: `{PORT: http}` or
    /// `{PORT: PORT0}`.
    #[serde(default, skip_serializing_if = "is_default", with = "Pairs::<String>")]
    pub port_variables: BTreeMap<String, String>,
    /// Containers that start before each task, in this order, and share its network and volumes.
    #[serde(default, skip_serializing_if = "is_default", with = "List::<Sidecar>")]
    pub sidecars: Vec<Sidecar>,
    /// The tasks start together or not at all, and are retried together.
    #[serde(default, skip_serializing_if = "is_default")]
    pub gang: bool,
    /// The tasks of a batch job may borrow idle resources, and be evicted for a higher priority or
    /// a guarantee.
    #[serde(default, skip_serializing_if = "is_default")]
    pub preemptible: bool,
    /// The directory in which the command starts. Default: the sandbox.
    #[serde(default, skip_serializing_if = "is_default")]
    pub work_dir: Option<String>,
    /// The file to which standard output and standard error are appended. Default: files in the
    /// sandbox.
    #[serde(default, skip_serializing_if = "is_default")]
    pub output: Option<String>,
    /// The result of task 0 is the result of the gang, and stops the other tasks.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ends_with_rank_0: bool,
    /// Gives each task a short-lived token that names its team, job and task.
    #[serde(default, skip_serializing_if = "is_default")]
    #[serde(with = "Section::<Identity>")]
    pub identity: Option<Identity>,
    /// Runs the command as Slurm runs a batch script. `caprock job submit SCRIPT` sets it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub slurm: Option<Slurm>,
    /// A task gets `warn_signal` this long before its time limit.
    #[serde(default, skip_serializing_if = "is_default")]
    pub warn_before: Option<Span>,
    /// The signal for `warn_before`: any of `stop_signal`. Default: `SIGUSR1`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub warn_signal: Option<String>,
    /// Only the main program gets the stop signal, as with an `image`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stop_main_only: bool,
    /// A directory that is uploaded at submission, and unpacked where each task starts. In a job
    /// file it is relative to that file. The HTTP API takes the name that `POST /trees` returns.
    #[serde(default, skip_serializing_if = "is_default")]
    pub workspace: Option<String>,
    /// Files and directories of the sandbox that are stored when a batch task exits, with the end
    /// of its logs. A task fails if one is missing, except above rank 0 of a gang. Its next attempt
    /// finds them in `inputs/NAME`.
    #[serde(default, skip_serializing_if = "is_default", with = "List::<String>")]
    pub results: Vec<String>,
    /// Jobs that must succeed first, and whose `results` are unpacked into `inputs/JOB`. Each task
    /// has a subdirectory there, named after its index. A schedule means its newest run.
    #[serde(default, skip_serializing_if = "is_default", with = "JobList")]
    pub inputs: Vec<String>,
    /// Runs one task for each of these values, which it finds in `$CAPROCK_JOB_VALUE` exactly as it
    /// is written. It sets `count`, and `array` may give the tasks their indexes. The HTTP API
    /// takes a fraction only in quotes.
    #[serde(default, skip_serializing_if = "is_default", with = "Words")]
    pub values: Arc<[String]>,
    /// An array gives up when this many tasks have failed after all their `retries`. Running tasks
    /// finish, but none starts or is retried, and the job fails. `caprock job retry` runs the
    /// failed and the skipped tasks, and starts the count again. The default is no limit.
    #[serde(default, skip_serializing_if = "is_default", with = "Number::<u32>")]
    pub max_failures: u32,
    /// The Git commit from which `workspace` was taken, which tasks find in `$CAPROCK_JOB_COMMIT`.
    /// The CLI and Python set it. A change of it alone updates no service.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(transform = revision::Since(13))]
    pub commit: Option<String>,
    /// Whether `workspace` had changes that were not in `commit`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(transform = revision::Since(13))]
    pub dirty: bool,
    /// What `workspace`, `results` and `inputs` refer to. The leader sets it at submission.
    #[serde(skip)]
    pub sources: Option<Sources>,
}

/// What a job in `after` has to achieve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// A batch job succeeds, or a service is ready.
    Success,
    /// A service is ready.
    Ready,
    /// All its tasks run, whether they are ready or not.
    Start,
    Any,
    /// It fails or is cancelled.
    Failure,
}

/// A container beside each task of a job. Fields mean the same as in the job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = closed)]
pub struct Sidecar {
    /// Starts with a letter. The task ID is the main task's, with `.NAME`.
    pub name: String,
    /// A shell command, or a list.
    #[serde(default, skip_serializing_if = "is_default", with = "Command")]
    pub command: String,
    /// The container image.
    #[serde(default, skip_serializing_if = "is_default")]
    pub image: Option<String>,
    /// Arguments for the image's entrypoint.
    #[serde(default, skip_serializing_if = "is_default", with = "List::<Variable>")]
    pub args: Vec<Variable>,
    /// CPUs, added to the job's.
    #[serde(default = "default_cpus", with = "Cpus")]
    pub cpus: f64,
    /// Memory, added to the job's.
    #[serde(default = "default_mem")]
    pub mem: Megabytes,
    /// Environment variables.
    #[serde(default, skip_serializing_if = "is_default")]
    #[serde(with = "Pairs::<Variable>")]
    pub env: BTreeMap<String, Variable>,
    /// Environment variables from secrets.
    #[serde(default, skip_serializing_if = "is_default", with = "Pairs::<String>")]
    pub secrets: BTreeMap<String, String>,
    /// Files by path.
    #[serde(default, skip_serializing_if = "is_default")]
    pub files: BTreeMap<String, File>,
    /// The next container starts when this check has passed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub health: Option<Health>,
    /// The next container starts when this one has exited with 0.
    #[serde(default, skip_serializing_if = "is_default")]
    pub init: bool,
}

/// The settings of a service.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ServiceSettings", transform = closed)]
pub struct Service {
    /// The health check. Without one, a running instance is healthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<Health>,
    /// The number of instances that an update replaces at a time.
    #[serde(default = "one", with = "Number::<u32>")]
    pub parallel: u32,
    /// An instance starts only after its predecessor has exited, even if that is on an agent
    /// without contact, unless `lost_after` is set. This needs no spare capacity, but reduces
    /// availability.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stop_first: bool,
    /// How long a new instance, or one that returns after being cut off, must stay healthy before
    /// an update counts it. Default: `10s`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub min_healthy_time: Option<Span>,
    /// An update is rolled back if no further instance becomes ready for this long. Default: `10m`,
    /// or more if the job's other times need it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub progress_deadline: Option<Span>,
    /// The time between leaving service discovery and being stopped. Default: `2s` with ports, else
    /// `0s`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stop_delay: Option<Span>,
    /// An update starts this many new instances and then waits for `caprock job promote`. Default:
    /// `0`.
    #[serde(default, skip_serializing_if = "is_default", with = "Number::<u32>")]
    pub canaries: u32,
    /// Promotes the canaries as soon as all of them are ready.
    #[serde(default, skip_serializing_if = "is_default")]
    pub auto_promote: bool,
    /// An update keeps the number of instances, so `count` applies only to the first version.
    #[serde(default, skip_serializing_if = "is_default")]
    pub keep_count: bool,
    /// The requests that a proxy sends to the service.
    #[serde(default, skip_serializing_if = "is_default")]
    #[serde(with = "ShortList::<Route>")]
    pub routes: Vec<Route>,
}

/// A health check. It has exactly one of `http`, `tcp` and `command`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = closed)]
pub struct Health {
    /// A path that must respond with 2xx or 3xx.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<String>,
    /// Requests the path over HTTPS, without verifying the certificate.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tls: bool,
    /// The port must accept connections.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tcp: bool,
    /// A shell command that must exit with 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// The time between two checks. A failed check is repeated sooner, and its first success
    /// restores traffic.
    #[serde(default = "default_interval")]
    pub interval: Span,
    /// A check that takes longer fails.
    #[serde(default = "default_timeout")]
    pub timeout: Span,
    /// Failures are ignored for this long after the start, until the first success. Default: an
    /// explicit `progress_deadline`, else `10m`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub grace: Option<Span>,
    /// The instance is replaced after this many intervals without a success; with 1, at the first
    /// failure.
    #[serde(default = "default_failures", with = "Number::<u32>")]
    pub failures: u32,
    /// The name or number of the port to check. Default: the first.
    #[serde(default, skip_serializing_if = "is_default", with = "NameOrNumber")]
    pub port: Option<String>,
    /// With `false`, a failing instance gets no traffic but keeps running. Default: `true`.
    #[serde(default = "yes", skip_serializing_if = "Clone::clone")]
    pub restart: bool,
}

impl Service {
    /// The default of `min_healthy_time`.
    pub const MIN_HEALTHY_TIME: Span = Span::secs(10);
    /// The default of `stop_delay` for a service with ports. It exceeds the default TTL in DNS.
    pub const STOP_DELAY: Span = Span::secs(2);
}

impl Default for Service {
    fn default() -> Self {
        Self {
            health: None,
            parallel: one(),
            stop_first: false,
            min_healthy_time: None,
            progress_deadline: None,
            stop_delay: None,
            canaries: 0,
            auto_promote: false,
            keep_count: false,
            routes: Vec::new(),
        }
    }
}

impl Default for Health {
    fn default() -> Self {
        Self {
            http: None,
            tls: false,
            tcp: false,
            command: None,
            interval: default_interval(),
            timeout: default_timeout(),
            grace: None,
            failures: default_failures(),
            port: None,
            restart: true,
        }
    }
}

impl Spec {
    /// Creates a job that runs this command with default settings.
    pub fn new(name: &str, command: &str) -> Self {
        Self {
            name: name.to_owned(),
            command: command.to_owned(),
            image: None,
            user: String::new(),
            cpus: default_cpus(),
            mem: default_mem(),
            disk: Megabytes::default(),
            gpus: 0,
            ports: 0,
            count: one(),
            count_omitted: Omitted(false),
            array: None,
            env: BTreeMap::new(),
            fetch: Vec::new(),
            labels: BTreeMap::new(),
            priority: 0,
            retries: 0,
            backoff: None,
            time_limit: None,
            duration: None,
            lost_after: None,
            after: Vec::new(),
            schedule: None,
            time_zone: None,
            overlap: None,
            service: None,
            args: Vec::new(),
            named_ports: NamedPorts::default(),
            stop_grace: None,
            max_running: 0,
            constraints: Vec::new(),
            spread: None,
            one_per_agent: false,
            every_agent: false,
            team: None,
            role: None,
            secrets: BTreeMap::new(),
            image_secret: None,
            files: BTreeMap::new(),
            volumes: Vec::new(),
            network: None,
            container_ports: BTreeMap::new(),
            stop_signal: None,
            force_pull: false,
            image_user: false,
            resource_pool: None,
            port_variables: BTreeMap::new(),
            sidecars: Vec::new(),
            gang: false,
            preemptible: false,
            work_dir: None,
            output: None,
            ends_with_rank_0: false,
            identity: None,
            slurm: None,
            warn_before: None,
            warn_signal: None,
            stop_main_only: false,
            workspace: None,
            results: Vec::new(),
            inputs: Vec::new(),
            values: Arc::default(),
            max_failures: 0,
            commit: None,
            dirty: false,
            sources: None,
        }
    }

    /// Describes a sidecar as if it were the job's only container.
    pub fn of_sidecar(&self, sidecar: &Sidecar) -> Self {
        let sidecar = sidecar.clone();
        let has_image = sidecar.image.is_some();
        Self {
            user: self.user.clone(),
            team: self.team.clone(),
            count: self.count,
            array: self.array.clone(),
            values: Arc::clone(&self.values),
            ports: self.ports,
            named_ports: self.named_ports.clone(),
            container_ports: self.container_ports.clone(),
            port_variables: self.port_variables.clone(),
            network: self.network.clone(),
            identity: self.identity.clone(),
            force_pull: self.force_pull && has_image,
            image_secret: self.image_secret.clone().filter(|_| has_image),
            image: sidecar.image,
            args: sidecar.args,
            cpus: sidecar.cpus,
            mem: sidecar.mem,
            env: sidecar.env,
            secrets: sidecar.secrets,
            files: sidecar.files,
            ..Self::new(&self.name, &sidecar.command)
        }
    }

    /// Gives the job one task for each of these indexes.
    pub fn set_array(&mut self, indexes: IndexSet) {
        (self.count, self.array) = (indexes.count(), Some(indexes));
    }

    /// Returns whether the job is neither a service nor a schedule, which a submission updates.
    pub fn is_batch(&self) -> bool {
        self.service.is_none() && self.schedule.is_none()
    }

    /// Returns whether this only describes running tasks, whose definition a restore has lost. It
    /// has nothing to run, so no user can submit it, and no task starts from it.
    pub fn is_stand_in(&self) -> bool {
        self.command.is_empty() && self.image.is_none()
    }

    /// Returns whether the job's tasks are told apart by their indexes, unlike the ranks of a gang.
    pub fn is_array(&self) -> bool {
        self.array.is_some() || !self.values.is_empty() || (self.count > 1 && !self.gang)
    }

    /// Returns the number of tasks, which `array` or `values` set if `count` is left at 1.
    pub fn task_count(&self) -> u32 {
        let of_values = u32::try_from(self.values.len()).ok().filter(|it| *it > 0);
        let implied = self.array.as_ref().map(IndexSet::count).or(of_values);
        implied.filter(|_| self.count == 1).unwrap_or(self.count)
    }

    /// Returns the entry of `values` for the task with this index.
    pub fn value_of(&self, task_index: u32) -> Option<&str> {
        if self.values.is_empty() {
            return None;
        }
        let value = self.values.get(self.run_of(task_index)?.position())?;
        Some(value.as_str())
    }

    /// Returns the index by which users and the task itself know a run. It differs from the run's
    /// position only in a job with `array`.
    pub fn task_index(&self, run: Index) -> u32 {
        let of_array = self.array.as_ref().and_then(|it| it.get(run.0));
        of_array.unwrap_or(run.0)
    }

    /// Reverses [`Spec::task_index`]. Without `array`, the run may be beyond `count`.
    pub fn run_of(&self, task_index: u32) -> Option<Index> {
        match &self.array {
            Some(indexes) => indexes.position_of(task_index).map(Index),
            None => Some(Index(task_index)),
        }
    }

    /// Returns the team that owns the job. `None` is the default team.
    pub fn team(&self) -> Option<&str> {
        team::stored(self.team.as_deref()?)
    }

    /// Returns the job's name among the jobs of all teams.
    pub fn qualified_name(&self) -> String {
        team::qualify(&self.name, self.team())
    }

    /// Returns the jobs of `after` and then those of `inputs`, each with how it has to finish.
    pub fn awaited(&self) -> impl Iterator<Item = (&str, Awaited)> {
        let all = self.after.iter().chain(&self.inputs);
        all.map(|text| match text.rsplit_once(':') {
            Some((name, "any")) => (name.trim(), Awaited::Any),
            Some((name, "ready")) => (name.trim(), Awaited::Ready),
            Some((name, "started")) => (name.trim(), Awaited::Start),
            Some((name, "failed")) => (name.trim(), Awaited::Failure),
            _ => (text.trim(), Awaited::Success),
        })
    }

    /// Returns the qualified name of a secret that the job names.
    pub fn qualified_secret(&self, name: &str) -> String {
        team::qualify(name, self.team())
    }

    /// Returns whether any container of the job has an image.
    pub(crate) fn has_image(&self) -> bool {
        self.image.is_some() || self.sidecars.iter().any(|it| it.image.is_some())
    }

    /// Returns the port that a health check names by its number.
    pub fn fixed_health_port(&self, health: &Health) -> Option<u16> {
        let port = health.port.as_ref();
        let number = port
            .filter(|it| !self.named_ports.contains_key(it))?
            .parse()
            .ok();
        number.filter(|number| *number > 0)
    }

    /// Returns the routes of a service.
    pub fn routes(&self) -> &[Route] {
        self.service.as_ref().map_or(&[], |service| &service.routes)
    }

    /// Returns the number of ports of each task, named or not.
    pub fn port_count(&self) -> u64 {
        u64::from(self.ports) + self.named_ports.len() as u64
    }

    /// Returns the time from leaving service discovery to being stopped.
    pub fn stop_delay(&self) -> Option<Span> {
        let default = (self.port_count() > 0).then_some(Service::STOP_DELAY);
        self.service.as_ref()?.stop_delay.or(default)
    }

    /// Returns the names of the secrets that the tasks use, each with the field that names it.
    pub fn secret_names(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let sidecars = || self.sidecars.iter();
        let variables = self
            .secrets
            .values()
            .chain(sidecars().flat_map(|it| it.secrets.values()));
        let variables = variables.map(|name| ("secrets", name.as_str()));
        let files = self
            .files
            .values()
            .chain(sidecars().flat_map(|it| it.files.values()));
        let files = files.filter_map(|file| match &file.contents {
            Contents::Secret(name) => Some(("files", name.as_str())),
            Contents::Text(_) | Contents::Template(_) => None,
        });
        let login = self
            .image_secret
            .as_deref()
            .map(|name| ("image_secret", name));
        let in_templates = self
            .all_templates()
            .flat_map(|it| it.secret_names().map(move |name| (it.field, name)));
        let in_templates: BTreeSet<_> = in_templates.collect();
        variables.chain(files).chain(login).chain(in_templates)
    }

    /// Returns the templates of the main container.
    pub fn templates(&self) -> impl Iterator<Item = Template<'_>> {
        templates(&self.env, &self.files, &self.args)
    }

    /// Returns the templates of the main container and of the sidecars.
    pub(crate) fn all_templates(&self) -> impl Iterator<Item = Template<'_>> {
        let sidecars = self.sidecars.iter();
        let of_sidecars = sidecars.flat_map(|it| templates(&it.env, &it.files, &it.args));
        self.templates().chain(of_sidecars)
    }

    /// Returns the placeholders of all containers, each with the template that has it.
    pub(crate) fn placeholders(&self) -> impl Iterator<Item = (Template<'_>, Placeholder<'_>)> {
        self.all_templates().flat_map(|template| {
            caprock_model::template::placeholders(template.text).map(move |it| (template, it))
        })
    }

    /// Adds the constraints that keep the tasks on agents with the attributes in their templates.
    pub fn require_attributes(&mut self) {
        let needed = self.placeholders().filter_map(|(_, it)| match it {
            Placeholder::Attribute(name) if name != constraint::HOSTNAME => {
                Some(format!("{name} == *"))
            }
            _ => None,
        });
        let mut needed = BTreeSet::from_iter(needed);
        needed.retain(|it| !self.constraints.contains(it));
        self.constraints.extend(needed);
    }

    /// Returns whether each task has a DNS name.
    pub(crate) fn has_dns_names(&self) -> bool {
        self.service.is_some() || !self.named_ports.is_empty()
    }

    /// Returns whether each instance has persistent volumes.
    pub fn is_stateful(&self) -> bool {
        self.persistent_volumes().next().is_some()
    }

    /// Returns whether the tasks have a root filesystem, and so are limited on every agent.
    pub fn has_root_filesystem(&self) -> bool {
        let mounts = self.volumes.iter().map(|volume| &volume.path);
        let mut paths = mounts.chain(self.files.keys());
        self.image.is_some() || self.own_network().is_some() || paths.any(|it| it.starts_with('/'))
    }

    /// Returns the persistent volumes with their names and sizes.
    pub fn persistent_volumes(&self) -> impl Iterator<Item = (&Volume, &str, Megabytes)> {
        let volumes = self.volumes.iter();
        volumes.filter_map(|volume| Some((volume, volume.name.as_deref()?, volume.size?)))
    }

    /// Returns the network of the tasks, unless it is the host's.
    pub fn own_network(&self) -> Option<&str> {
        self.network.as_deref().filter(|name| *name != "host")
    }

    pub fn with_count(&self, count: u32) -> Self {
        Self {
            count,
            count_omitted: Omitted(false),
            ..self.clone()
        }
    }

    /// Returns whether instances that run `self` can stay when the service changes to `other`.
    pub fn has_same_tasks(&self, other: &Self) -> bool {
        let health = |spec: &Self| spec.service.clone().and_then(|service| service.health);
        let adjusted = Self {
            count: other.count,
            priority: other.priority,
            backoff: other.backoff,
            duration: other.duration,
            lost_after: other.lost_after,
            after: other.after.clone(),
            spread: other.spread.clone(),
            stop_grace: other.stop_grace,
            service: other.service.clone(),
            sources: other.sources.clone(),
            ..self.with_checkout_of(other)
        };
        adjusted == *other
            && !self.reads_other_jobs_than(other)
            && health(self) == health(other)
            && self.stop_delay() == other.stop_delay()
            && self.stop_grace() == other.stop_grace()
    }
}

/// A template in a job.
#[derive(Clone, Copy, Debug)]
pub struct Template<'a> {
    pub field: &'static str,
    /// The name of the variable, the path of the file, or the argument itself.
    pub name: &'a str,
    pub text: &'a str,
}

impl<'a> Template<'a> {
    pub fn secret_names(self) -> impl Iterator<Item = &'a str> {
        caprock_model::template::placeholders(self.text).filter_map(|placeholder| match placeholder
        {
            Placeholder::Secret(name) => Some(name),
            _ => None,
        })
    }
}

fn templates<'a>(
    env: &'a BTreeMap<String, Variable>,
    files: &'a BTreeMap<String, File>,
    args: &'a [Variable],
) -> impl Iterator<Item = Template<'a>> {
    let env = env.iter().filter_map(|(name, value)| match value {
        Variable::Template(text) => Some(("env", name, text)),
        Variable::Text(_) => None,
    });
    let files = files
        .iter()
        .filter_map(|(path, file)| match &file.contents {
            Contents::Template(text) => Some(("files", path, text)),
            Contents::Text(_) | Contents::Secret(_) => None,
        });
    let args = args.iter().filter_map(|argument| match argument {
        Variable::Template(text) => Some(("args", text, text)),
        Variable::Text(_) => None,
    });
    env.chain(files)
        .chain(args)
        .map(|(field, name, text)| Template { field, name, text })
}

/// Deserializes a job and returns it with the paths of its unknown fields.
///
/// # Errors
/// A field is missing or has the wrong type.
pub fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<(Spec, Vec<String>), D::Error> {
    let mut unknown = Vec::new();
    // The type of a closure depends on `D`. Unless it is erased, the code for every nested field
    // is generated again for each `D`, and the YAML parser alone passes eight of them.
    let note: &mut dyn FnMut(serde_ignored::Path<'_>) = &mut |path| unknown.push(path.to_string());
    let spec: Spec = serde_ignored::deserialize(deserializer, note)?;
    if spec.command.is_empty() && spec.image.is_none() && unknown.is_empty() {
        return Err(serde::de::Error::missing_field("command"));
    }
    Ok((spec, unknown))
}

/// Describes an unknown field and suggests the closest known one.
pub fn say_unknown(path: &str) -> String {
    let (parent, name) = path.rsplit_once('.').unwrap_or(("", path));
    // serde_ignored marks optional fields by a question mark.
    let known = match parent.replace('?', "").trim_matches('.') {
        "" => field_names::<Spec>(),
        "service" => field_names::<Service>(),
        parent if parent.ends_with("health") => field_names::<Health>(),
        _ => field_names::<Sidecar>(),
    };
    if let Some(advice) = synonyms::advice(name, known) {
        return format!("there is no field '{name}': {advice}");
    }
    say_unknown_among(name, known)
}

/// Describes a field that is not one of `known`, and suggests the closest of them.
pub fn say_unknown_among(name: &str, known: &[&str]) -> String {
    let close = known.iter().min_by_key(|field| distance(field, name));
    match close.filter(|field| distance(field, name) <= 2) {
        Some(field) => format!("there is no field '{name}': did you mean '{field}'?"),
        None => format!("there is no field '{name}': there are {}", known.join(", ")),
    }
}

/// Returns the Levenshtein distance.
pub(crate) fn distance(one: &str, other: &str) -> usize {
    let other: Vec<char> = other.chars().collect();
    let mut row: Vec<usize> = (0..=other.len()).collect();
    for (i, a) in one.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, b) in other.iter().enumerate() {
            let replaced = diagonal + usize::from(a != *b);
            diagonal = row[j + 1];
            row[j + 1] = replaced.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[other.len()]
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn default_cpus() -> f64 {
    0.1
}

fn default_mem() -> Megabytes {
    Megabytes(128.0)
}

fn yes() -> bool {
    true
}

fn one() -> u32 {
    1
}

fn default_interval() -> Span {
    Span::secs(10)
}

fn default_timeout() -> Span {
    Span::secs(20)
}

fn default_failures() -> u32 {
    3
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from_json(text: &str) -> Result<(Spec, Vec<String>), serde_json::Error> {
        read(&mut serde_json::Deserializer::from_str(text))
    }

    #[test]
    fn parser_and_constructor_have_the_same_defaults() {
        let (spec, unknown) = from_json(r#"{"name":"a","command":"true"}"#).unwrap();
        assert_eq!(spec, Spec::new("a", "true"));
        assert!(unknown.is_empty());
        let json = serde_json::to_string(&spec).unwrap();
        assert_eq!(from_json(&json).unwrap().0, spec);
    }

    #[test]
    fn unknown_fields_get_a_suggestion() {
        let (_, unknown) = from_json(
            r#"{"name":"a","command":"true","colour":5,"cpu":1,
                "service":{"health":{"htpp":"/"}}}"#,
        )
        .unwrap();
        let said: Vec<String> = unknown.iter().map(|path| say_unknown(path)).collect();
        assert!(said[0].contains("there are name, command"), "{said:?}");
        assert!(said[1].contains("did you mean 'cpus'?"), "{said:?}");
        assert!(said[2].contains("did you mean 'http'?"), "{said:?}");
    }
}
