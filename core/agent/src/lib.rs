//! The agent's state machine, which tracks the current leader, the running tasks and the pending
//! status updates. It takes one input and the time, and returns effects for the I/O shell to
//! perform.
//!
//! ```text
//!  masters ── FromMaster ──►┌────────────────────────────┐──► Checkpoint (always first)
//!  executors ─ SUBSCRIBE ──►│ link · fence · attach      │──► ToMaster
//!              UPDATE ─────►│ orders ─ launch, kill, ... │──► Launch, Signal, StartChecks
//!  containers ─ started ───►│ lifecycle · command_task   │──► Reply, Event, Close
//!               exited ────►│ status_updates             │──► Wake ─┐
//!  clock ── Timer ─────────►└────────────────────────────┘          │
//!             ▲─────────────────────────────────────────────────────┘
//! ```
//!
//! It does no I/O, reads no clock and starts no process.
//!
//! Reading order: [`input`] and [`effect`] are the interface to the shell, and `agent` has the
//! state and the step function. `link`, `fence` and `attach` deal with masters. `orders` dispatches
//! the leader's orders (`launch`, `group`, `kill`, `shutdown`, `reconcile`, ...). `lifecycle`
//! handles containers; `command_task` and `pods` handle tasks that the agent runs itself; `custom`,
//! `subscribe` and `executor_call` handle custom executors. `updates` creates statuses and
//! `status_updates` delivers them. [`checkpoint`] and [`recovery`] preserve the state across
//! restarts, and [`view`] exposes it to readers. [`conditions`], `health` and `launch_probes` take
//! an unhealthy agent out of service, [`collection`] chooses the sandboxes to delete, and
//! [`shortage`] the task to stop. `results` holds a terminal status back until the task's results
//! are stored, and `lists` runs the short tasks of a job one after another. [`gpus`] decides
//! which GPUs are offered, and how a task addresses them.

pub mod checkpoint;
pub mod collection;
pub mod conditions;
pub mod config;
pub mod effect;
mod faults;
pub mod gpus;
pub mod input;
pub mod job_check;
pub mod recovery;
pub mod shortage;
pub mod view;
mod volumes;

mod agent;
mod attach;
mod checks;
mod command_task;
mod container_resources;
mod custom;
mod drain;
mod eviction;
mod executor;
mod executor_call;
mod exit_status;
mod fence;
mod finished;
mod framework;
mod group;
mod health;
mod history;
mod ids;
mod in_sync;
mod kill;
mod launch;
mod launch_probes;
pub mod launch_subject;
mod lifecycle;
mod link;
mod lists;
mod masters;
mod messages;
mod metrics;
mod operations;
mod orders;
mod pods;
mod read;
mod reconcile;
mod reservations;
mod results;
mod retire;
mod sent_kills;
mod shutdown;
mod sidecar_restarts;
mod sidecars;
mod sizes;
mod slack;
mod status_updates;
mod subscribe;
mod task;
mod time_limit;
mod unsynced;
mod updates;

pub use agent::Agent;
pub use caprock_model::log_line::{LogLevel, LogLine};
pub use checkpoint::{Key, Write};
pub use config::{Config, ReconfigurationPolicy, Recover};
pub use container_resources::ContainerResources;
pub use drain::Drain;
pub use effect::{Effect, Effects, LaunchSpec, Reply, Signal};
pub use input::{ConnectionId, Input, Limitation, LinkId, Moment, RequestId, TimerKey};
pub use recovery::{ContainerProbe, Recovered, StoredContainer, agent_id_in, containers_in};
pub use results::{SaveOutcome, SaveSpec};
pub use slack::ContainerUsage;
pub use view::AgentView;
pub use volumes::{
    Disk as VolumeDisk, Outcome as VolumeOutcome, Step as VolumeStep, Volume, VolumeMount,
    Work as VolumeWork,
};
