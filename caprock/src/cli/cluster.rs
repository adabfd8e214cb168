//! The verbs of `caprock cluster`, `caprock role`, `caprock offer` and `caprock client`.

use caprock_model::opening::{Purpose, Source};
use clap::{Args, Subcommand};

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
    /// Admit Mesos programs that have no credentials and no TLS
    ///
    /// The source may use plaintext on the usual port. Its requests without credentials get the
    /// rights of the principal, for the listed purposes only. See docs/mesos/openings.md.
    Open(OpenFlags),
    /// List the openings, with their recent callers and the callers that were refused
    Openings(QueryFlags),
    /// Close the wide opening of --open, or the openings of a source
    ///
    /// The command refuses to cut off an agent, a framework that has tasks, or tasks that use the
    /// opening. If a network has both kinds of opening, the wide one is closed first.
    Close(CloseFlags),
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

#[derive(Debug, Args)]
pub struct OpenFlags {
    /// IP address, network such as 10.1.0.0/16, or gateway/NAME for the local clients of a gateway
    #[arg(value_name = "SOURCE")]
    pub source: Source,
    /// What the source may use: mesos-agents, frameworks, read or write
    #[arg(long = "for", id = "for", required = true, value_delimiter = ',')]
    #[arg(value_name = "PURPOSE,...")]
    pub purposes: Vec<Purpose>,
    /// Principal whose rights the requests get. Only mesos-agents needs none
    #[arg(long = "as", id = "as", value_name = "PRINCIPAL")]
    pub principal: Option<String>,
    #[command(flatten)]
    pub query: QueryFlags,
}

#[derive(Debug, Args)]
pub struct CloseFlags {
    /// Source from `caprock cluster openings`. Without it, the whole wide opening is closed
    #[arg(value_name = "SOURCE")]
    pub source: Option<Source>,
    /// Close only these purposes of a narrow opening
    #[arg(long = "for", id = "for", requires = "source", value_delimiter = ',')]
    #[arg(value_name = "PURPOSE,...")]
    pub purposes: Vec<Purpose>,
    /// Close the opening although agents, frameworks or tasks depend on it
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub query: QueryFlags,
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
