//! Cgroups for containers: limits, usage statistics, and killing all processes. Supports v1, v2 and
//! hybrid hosts.
//!
//! ```text
//! /sys/fs/cgroup/…/caprock            all containers, limited to reserve resources for the agent
//!                  ├── launchers      the small processes that watch containers
//!                  ├── CONTAINER      limits, statistics, out of memory
//!                  │   ├── leaf       the processes of a plain container
//!                  │   │   └── exec-N a check or a session
//!                  │   ├── output     its launcher, while that copies much output
//!                  │   └── run        the processes of an OCI container
//!                  │       └── exec-N
//!                  ├── launcher-N     like CONTAINER, for one launcher's short tasks (`Kept`)
//!                  └── POD
//!                      ├── leaf
//!                      └── CONTAINER  a task of the pod, with limits of its own
//! ```
//!
//! A container's cgroup has the limits, and a child holds its processes, because v2 allows no
//! processes next to child cgroups with controllers. Limits, counters and [`Cgroup::kill`] work the
//! same whether the agent or a runtime placed the processes. In v1, a plain command needs no child:
//! see [`Cgroup::plain`].
//!
//! All calls are synchronous file I/O, so the launcher can use them without an async runtime. Read
//! [`Hierarchies`] first, then [`Cgroup`], then [`Limits`].
//!
//! # The agent's share
//!
//! Containers must not take the resources that the agent needs for its log and its heartbeats.
//! [`Hierarchies::prepare`] therefore limits the parent cgroup of all containers:
//!
//! - **Memory.** The kernel reclaims and kills only within a cgroup that is at its limit. All
//!   containers together get the host's memory minus a reserve of 1/16, between 256 MB and 1 GB.
//!   Containers that exceed their request are killed first ([`Cgroup::oom_score`]).
//!   Only the requests are protected from the rest of the host ([`Cgroup::protect_children`]).
//! - **Processes.** All containers together get 15/16 of the kernel's process table, so that a
//!   fork bomb cannot fill it.
//! - **CPU.** Cgroups compete only with their siblings, so a container's shares matter only
//!   among containers. The parent cgroup keeps the default weight.
//! - **Writeback.** If v2 controls both memory and I/O, each cgroup is throttled only by its
//!   own dirty pages, so both controllers are enabled.

mod allowance;
mod cgroup;
mod charge;
mod consumption;
mod controller;
mod detect;
mod devices;
mod entrance;
mod files;
mod hierarchies;
mod kept;
mod kill;
mod limits;
mod mounts;
mod oom;
mod oom_score;
mod orphans;
mod protection;
mod remove;
mod share;
mod soft_limit;
mod usage;

pub use allowance::Allowance;
pub use cgroup::{Cgroup, LEAF};
pub use consumption::Memory;
pub use controller::Controller;
pub use entrance::Entrance;
pub use hierarchies::Hierarchies;
pub use kept::Kept;
pub use limits::{Limits, UNLIMITED, UNPROTECTED, shown_memory};
pub use mounts::mounts;
pub use orphans::Orphans;
pub use share::{LAUNCHERS, total_memory};
pub use usage::Usage;

#[cfg(test)]
mod test_support;
