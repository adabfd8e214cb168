//! Decides which framework is offered which resources. An allocation cycle is a pure function.
//!
//! The crate has no sessions or clock, and sends no offers. It asks the caller's [`Restrictions`]
//! about anything that depends on those, such as filters and constraints. [`allocate`] is
//! stateless. [`Allocator`] keeps the contents of a [`Request`], receives incremental updates, and
//! produces the same results.
//!
//! ```text
//!   Request ----> book <---- notices           Allocation
//!                  |  tree: roles by share       grants: framework, role, agent, resources
//!                  |  clients: frameworks        tallies: why each got no more
//!                  |  quotas                          ^
//!                  v                                  |
//!   agents ---> cycle: guarantees, then fair shares --+
//!                  |
//!                  +-- placement: which agent first?
//!                  +-- entitlement, portions: what of an agent's free resources?
//!                  +-- restrictions: does anything stand against this offer?
//! ```
//!
//! Agents are visited in random order, or according to [`Placement`]. Each agent is offered to
//! roles in order of their dominant shares, and within a role to its frameworks in the same way.
//! The first framework that wants the agent takes everything that it is entitled to, so shares
//! change as the cycle runs (Mesos: src/master/allocator/mesos/hierarchical.cpp).
//!
//! Reading order: [`Request`] and [`Allocation`], then the algorithm in `cycle`. `tree` and
//! `clients` keep the order, `shares` computes shares, and `quota` handles guarantees and limits.
//! `condition`, `entitlement`, `portions`, `lending` and `restrictions` decide what may be offered.
//! `policy` and `placement` hold the operator's settings. `from_scratch`, `allocator` and `explain`
//! are the entry points that run a cycle. `awake` tracks the agents that are worth a visit.
//! `accounts` and `vacancy` apply the same rules to the claims of jobs, and `booked` withholds what
//! waiting jobs need.

mod accounts;
mod allocation;
mod allocator;
mod awake;
mod book;
mod booked;
mod clients;
mod condition;
mod cycle;
mod entitlement;
mod explain;
mod faults;
mod from_scratch;
mod lending;
mod placement;
mod policy;
mod portions;
mod quota;
mod request;
mod restrictions;
mod shares;
mod shuffle;
#[cfg(test)]
mod tests;
mod tree;
mod vacancy;

pub use accounts::{Accounts, RoleUsage, Shortage};
pub use allocation::{Allocation, Grant, JobsTurn, Reason, Tally};
pub use allocator::Allocator;
pub use booked::Booked;
pub use condition::{AgentCondition, AgentFacts};
pub use entitlement::is_allocatable;
pub use explain::{Explanation, Verdict, explain};
pub use from_scratch::{allocate, allocate_within};
pub use policy::{Placement, Sorter};
pub use request::{
    AgentSupply, FrameworkDemand, Options, Quota, Request, RoleDemand, Surroundings,
};
pub use restrictions::{Restrictions, Unrestricted};
pub use vacancy::{Holder, Vacancy, cap_unreserved};
