//! Tests of the leader's state machine. They are one binary, so that they are linked only once.

#![allow(clippy::unwrap_used, reason = "a failure is a failed test")]

mod agent_life;
mod agent_removal_limit;
mod allocation;
mod bulk;
mod calls;
mod catch_up;
mod claims;
mod clocks;
mod confirm;
mod executors;
mod explained;
mod failures;
mod gathering;
mod harness;
mod held_calls;
mod identities;
mod in_sync;
mod job_volumes;
mod keys;
mod lives;
mod offer_delay;
mod operations;
mod orphans;
mod outdated_agents;
mod quota;
mod reconciliation;
mod reconnects;
mod resumptions;
mod service_drains;
mod settings;
mod shared_volumes;
mod sizes;
mod slices;
mod stale_updates;
mod stop_delay;
mod updates;
