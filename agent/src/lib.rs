//! The agent's I/O shell. It performs the effects of the state machine (`caprock_agent_core`) and
//! reports events to it. It makes no decisions of its own about tasks, frameworks or leaders.
//!
//! ```text
//!  masters ◄─► master_link ─┐                       ┌─► links ─► masters
//!  executors ─► http ───────┤► inbox ─► driver ─────┼─► connections ─► executors
//!  tools ─────► http ◄ view ┤           │  ▲        ├─► containerizer ─► launcher
//!  containerizer, checks ───┘    step ▼  │ effects  ├─► checks
//!                                caprock_agent_core └─► checkpoint_store (before all others)
//! ```
//!
//! Reading order: [`node`] assembles the agent; `driver`, `inbox`, `timers`, `links` and
//! `connections` are the event loop; `checkpoint_store` and `disk_reserve` persist state;
//! `master_link` and `http` are the network interfaces, guarded by `auth`, `passwords`, `acl`,
//! `cluster_rules` and `access_link`;
//! `containerizer` with [`launcher`], `container`, `fetcher`, `store`, `secrets` and `checks` runs
//! the tasks; `monitor` measures the machine, and `nvidia` asks the driver of its GPUs.
//!
//! [`master_link`], [`inbox`], [`links`] and [`timers`] are also used by the simulated agents of
//! `caprock-bench`, which are another shell around the same state machine.

// The comments of flags are also their help text, where markup would be printed.
#![allow(rustdoc::bare_urls)]

mod access_link;
mod acl;
mod address;
mod auth;
mod checkpoint_store;
mod checks;
mod cluster_rules;
pub mod config;
mod connections;
mod container;
mod containerizer;
mod disk_reserve;
mod driver;
mod fetcher;
mod gauges;
mod helpers;
mod http;
pub mod inbox;
mod lack;
pub mod launcher;
mod libmesos;
pub mod links;
mod logs;
mod lookup_url;
mod machine;
pub mod master_link;
mod mesos_work_dir;
mod monitor;
mod mounts;
pub mod node;
mod nvidia;
mod passwords;
mod processes;
mod scheduling;
mod secrets;
pub mod signals;
mod store;
pub mod timers;
mod volumes;

pub use self::http::table::api_reference;
pub use caprock_agent_core::config::{ReconfigurationPolicy, Recover};
pub use config::AgentConfig;
pub use containerizer::LaunchCheck;
pub use containerizer::cgroups::can_limit_containers;
pub use node::run;
pub use signals::Signals;
