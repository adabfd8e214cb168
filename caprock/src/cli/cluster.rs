//! The verbs of `caprock cluster`, `caprock role`, `caprock offer` and `caprock client`.

use clap::Subcommand;

use super::drill::DrillFlags;
use super::explain::without_framework;
use super::{AuditFlags, ExplainFlags, QueryFlags, SimulateFlags, diagnose};

#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show whether the cluster is healthy
    ///
    /// The exit status is that of a monitoring check: 0 healthy, 1 warning, 2 critical, 3 unknown.
    /// `caprock status` is short for this command.
    Status(QueryFlags),
    /// Show what happened: elections, lost agents, failed tasks, deployments, drains and alarms
    Events(Box<diagnose::EventsFlags>),
    /// Show the audit log: each change, its principal, its source and the member that received it
    ///
    /// For example: caprock cluster audit --since 1h --what quota
    Audit(AuditFlags),
    /// Simulate how a change to the cluster would affect offers
    Simulate(SimulateFlags),
    /// Test a failover: measure what users notice, and check that nothing is lost
    ///
    /// The drill keeps writing, reading, starting jobs, receiving events and looking up a service,
    /// and watches the frameworks, agents and tasks. By default it only transfers the leadership to
    /// each master in turn. Pass --break and --repair for real faults. It shows its plan and asks
    /// first, waits for full health between rounds, and stops at the first violation unless
    /// you pass --keep-going.
    ///
    /// The exit status is 0 if the drill is clean, 1 if it found a violation or could not start,
    /// and 3 if it is incomplete. See docs/operating/failover.md.
    Drill(Box<DrillFlags>),
    /// Write a support bundle with the state, log, metrics, flags and version of every master
    ///
    /// Works without a leader. Commands, environments, labels and credentials in URLs are removed.
    Debug(diagnose::DebugFlags),
}

#[derive(Debug, Subcommand)]
pub enum RoleCommand {
    /// List the roles with their weights
    List(QueryFlags),
    /// Explain a role's share and quota, and which of its frameworks gets the next offer
    #[command(mut_args = without_framework)]
    Explain(ExplainFlags),
}

#[derive(Debug, Subcommand)]
pub enum OfferCommand {
    /// List outstanding offers
    List(QueryFlags),
}

#[derive(Debug, Subcommand)]
pub enum ClientCommand {
    /// List the clients of the leader by their load, and the owners by their share of the state
    List(QueryFlags),
}
