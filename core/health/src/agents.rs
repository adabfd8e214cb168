//! The checks of the agents, their volumes and their capacity.

use std::collections::BTreeMap;

use caprock_model::{Confinement, Resources};

use crate::Status::{Critical, Ok, Unknown, Warning};
use crate::settings::UNDECIDED_ACLS;
use crate::verdict::{counted, first_names};
use crate::{Check, Problem, Quorum};

/// The one word that describes an agent. They are counted in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AgentState {
    Active,
    Deactivated,
    Disconnected,
    Drained,
    Draining,
    /// It reports a condition.
    Unhealthy,
    Unreachable,
}

impl AgentState {
    /// Returns the word for users.
    pub fn name(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Deactivated => "deactivated",
            Self::Disconnected => "disconnected",
            Self::Drained => "drained",
            Self::Draining => "draining",
            Self::Unhealthy => "unhealthy",
            Self::Unreachable => "unreachable",
        }
    }
}

/// What the leader knows about the agents.
#[derive(Clone, Debug, Default)]
pub struct Agents {
    /// The number of agents in each state.
    pub states: BTreeMap<AgentState, usize>,
    /// The hostnames of the agents that are disconnected or unreachable, by state.
    pub absent: BTreeMap<AgentState, Vec<String>>,
    /// The number of missing agents, while it is too large to mark any of them unreachable.
    pub mass_loss: Option<usize>,
    /// The hostname and the first condition of each agent that has one.
    pub conditions: Vec<(String, String)>,
    /// The hostname and the first problem of each agent that cannot start some containers.
    pub launch_problems: Vec<(String, String)>,
    /// The hostname of each agent whose firewall blocks published ports, with the remedy.
    pub blocked_ports: Vec<(String, String)>,
    /// The hostname of each agent that has no session with some masters, with their addresses.
    pub unreached_masters: Vec<(String, Vec<String>)>,
    /// The hostname of each agent that lacks protections which a team has, with those protections.
    pub unconfined: Vec<(String, Confinement)>,
    /// The hostnames of the agents whose own ACL file has neither `role_bindings` nor `permissive`.
    pub undecided_acls: Vec<String>,
    pub unclaimed_volumes: usize,
    /// The hostname and the ID of each volume that is missing, or cannot be created or deleted.
    pub unusable_volumes: Vec<(String, String)>,
    /// Whether the volumes of some roles are hidden from the caller.
    pub hides_volumes: bool,
}

impl Agents {
    /// Counts an agent.
    pub fn add(&mut self, hostname: &str, state: AgentState) {
        *self.states.entry(state).or_default() += 1;
        if matches!(state, AgentState::Disconnected | AgentState::Unreachable) {
            let absent = self.absent.entry(state).or_default();
            absent.push(hostname.to_owned());
        }
    }

    /// Describes a mass loss of agents.
    pub fn describe_mass_loss(count: usize) -> String {
        format!("{count} agents went missing at the same time")
    }

    pub(crate) fn check(&self, quorum: &Quorum) -> Check {
        let count = |state| self.states.get(&state).copied().unwrap_or(0);
        let names = |state| {
            let absent = self.absent.get(&state);
            absent.map_or_else(String::new, |it| format!(" ({})", first_names(it)))
        };
        let mut parts = vec![format!("{} active", count(AgentState::Active))];
        for (state, count) in self.states.iter().filter(|it| *it.1 > 0) {
            if *state != AgentState::Active {
                parts.push(format!("{count} {}{}", state.name(), names(*state)));
            }
        }
        let mut check = Check::new("agents", Ok, parts.join(", "));
        for (kind, state, status) in [
            ("agents_unreachable", AgentState::Unreachable, Warning),
            ("agents_disconnected", AgentState::Disconnected, Warning),
            ("agents_draining", AgentState::Draining, Ok),
        ] {
            if let count @ 1.. = count(state) {
                let agents = counted(count, "agent is", "agents are");
                let message = format!("{agents} {}{}", state.name(), names(state));
                check.add(Problem::new(kind, status, message).times(count));
            }
        }
        if count(AgentState::Active) == 0 {
            let message = "no agent is active, so no task can start";
            check.add(Problem::new("no_active_agent", Warning, message));
        }
        if let Some((hostname, condition)) = self.conditions.first() {
            let count = self.conditions.len();
            let agents = counted(count, "agent is", "agents are");
            let message =
                format!("{agents} not offered because of a condition; {hostname}: {condition}");
            check.report(Problem::new("agents_unhealthy", Warning, message).times(count));
        }
        if let Some((hostname, problem)) = self.launch_problems.first() {
            let count = self.launch_problems.len();
            let agents = counted(count, "agent", "agents");
            let message = format!("{agents} cannot start some tasks; {hostname}: {problem}");
            check.report(Problem::new("agents_limited", Warning, message).times(count));
        }
        // This is only a remark, because a firewall may admit just the clients that it should.
        if let Some((hostname, problem)) = self.blocked_ports.first() {
            let count = self.blocked_ports.len();
            let agents = counted(count, "agent", "agents");
            let message = format!("services on {agents} may be unreachable; {hostname}: {problem}");
            check.report(Problem::new("agents_ports_blocked", Ok, message).times(count));
        }
        if let Some((hostname, missing)) = self.unconfined.first() {
            let count = self.unconfined.len();
            let agents = counted(count, "agent", "agents");
            let message =
                format!("{agents} cannot confine the tasks of teams; {hostname} lacks: {missing}");
            check.report(Problem::new("agents_unconfined", Warning, message).times(count));
        }
        if let Some(hostname) = self.undecided_acls.first() {
            let count = self.undecided_acls.len();
            let agents = counted(count, "agent", "agents");
            let message = format!("the --acls of {agents}, such as {hostname}, {UNDECIDED_ACLS}");
            check.report(Problem::new("file_doubtful", Warning, message).times(count));
        }
        self.check_reach(quorum, &mut check);
        self.check_volumes(&mut check);
        if let Some(count) = self.mass_loss {
            let advice = "so none is marked unreachable; check the network";
            let message = format!("{}, {advice}", Self::describe_mass_loss(count));
            check.report(Problem::new("agents_missing", Critical, message).times(count));
        }
        check
    }

    /// This is only a remark, because the agent works while another master leads. Masters that are
    /// down or removed do not count, because no agent reaches them.
    fn check_reach(&self, quorum: &Quorum, check: &mut Check) {
        let mut affected = (self.unreached_masters.iter()).filter_map(|(hostname, addresses)| {
            let address = addresses.iter().find(|it| quorum.is_up_at(it))?;
            Some((hostname, address))
        });
        if let Some((hostname, address)) = affected.next() {
            let count = 1 + affected.count();
            let agents = counted(count, "agent reaches", "agents reach");
            let message = format!("{agents} only some masters; {hostname} cannot reach {address}");
            check.report(Problem::new("agents_partly_connected", Ok, message).times(count));
        }
    }

    fn check_volumes(&self, check: &mut Check) {
        if let count @ 1.. = self.unclaimed_volumes {
            let message = format!("{count} unclaimed volume(s): see `caprock volume list`");
            check.report(Problem::new("volumes_unclaimed", Ok, message).times(count));
        }
        if let Some((hostname, id)) = self.unusable_volumes.first() {
            let message =
                format!("volume '{id}' on {hostname} is unusable: see `caprock volume list`");
            let problem = Problem::new("volumes_unusable", Warning, message);
            check.report(problem.times(self.unusable_volumes.len()));
        }
    }

    pub(crate) fn check_of_hidden_volumes(&self) -> Option<Check> {
        let detail = "the check of the agents covers only the volumes of your roles";
        self.hides_volumes.then(|| Check {
            is_partial: true,
            ..Check::new("volumes", Unknown, detail)
        })
    }
}

/// The amounts of one resource on all reachable agents.
#[derive(Clone, Copy, Debug, Default)]
pub struct Amount {
    pub total: f64,
    pub allocated: f64,
    /// What tasks use in addition, as revocable resources.
    pub borrowed: f64,
}

/// The amounts of CPUs, memory, disk space and GPUs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Capacity(pub [Amount; 4]);

impl Capacity {
    /// The names of the resources.
    pub const NAMES: [&'static str; 4] = ["cpus", "mem", "disk", "gpus"];

    /// Adds the resources of an agent.
    pub fn add(&mut self, total: &Resources, used: &Resources) {
        let amounts = |of: &Resources| Self::NAMES.map(|name| of.scalar(name).to_f64());
        let (total, all) = (amounts(total), amounts(used));
        let allocated = amounts(&used.non_revocable());
        for (at, sum) in self.0.iter_mut().enumerate() {
            sum.total += total[at];
            sum.allocated += allocated[at];
            sum.borrowed += all[at] - allocated[at];
        }
    }

    pub(crate) fn check(&self) -> Check {
        let round = |value: f64| (value * 1000.0).round() / 1000.0;
        let all = Self::NAMES.into_iter().zip(self.0);
        let shown = all.filter(|(name, it)| *name != "gpus" || it.total > 0.0);
        let parts = shown.map(|(name, it)| {
            let text = format!("{name} {} of {}", round(it.allocated), round(it.total));
            match round(it.borrowed) {
                borrowed if borrowed > 0.0 => format!("{text} (and {borrowed} revocable)"),
                _ => text,
            }
        });
        let detail = format!("allocated: {}", Vec::from_iter(parts).join(", "));
        Check::new("capacity", Ok, detail)
    }
}
