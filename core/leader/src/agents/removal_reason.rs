//! The reasons for removing an agent. They appear as text in the log and in the statuses of lost
//! tasks.

use std::fmt::{self, Display, Formatter};

use caprock_model::{AgentId, DurationMs};
use caprock_proto::caprock::registry::{
    MarkAgentUnreachable, RemoveAgent, entry::Command, remove_agent::Removal,
};

/// The reason for removing an agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RemovalReason {
    /// The agent does not answer pings.
    Unhealthy,
    /// The agent did not attach to this leader within this time.
    MissingSinceElection(DurationMs),
    /// The agent's stream broke, and it did not reattach within this time.
    MissingSinceDisconnection(DurationMs),
    /// The agent unregistered.
    Unregistered,
    /// Another agent registered at its address.
    Replaced,
    /// The agent's machine is down for maintenance.
    MachineDown,
    /// An operator marked the agent gone.
    MarkedGone,
}

impl RemovalReason {
    /// Returns how the removal is recorded, or `None` if the agent is only marked unreachable and
    /// may return.
    pub fn removal(self) -> Option<Removal> {
        match self {
            Self::Unhealthy
            | Self::MissingSinceElection(_)
            | Self::MissingSinceDisconnection(_) => None,
            Self::Unregistered | Self::MachineDown => Some(Removal::Unregistered),
            Self::Replaced => Some(Removal::Replaced),
            Self::MarkedGone => Some(Removal::Gone),
        }
    }

    /// Returns whether the agent must be told to kill its tasks and exit.
    pub fn shuts_agent_down(self) -> bool {
        matches!(self, Self::MachineDown | Self::MarkedGone)
    }

    /// Returns the command that removes the agent.
    pub fn command(self, agent: &AgentId) -> Command {
        let (agent_id, cause) = (agent.to_string(), self.to_string());
        match self.removal() {
            None => Command::MarkAgentUnreachable(MarkAgentUnreachable { agent_id, cause }),
            Some(removal) => Command::RemoveAgent(RemoveAgent {
                agent_id,
                removal: removal as i32,
                cause,
            }),
        }
    }
}

impl From<Removal> for RemovalReason {
    fn from(removal: Removal) -> Self {
        match removal {
            Removal::Unregistered => Self::Unregistered,
            Removal::Replaced => Self::Replaced,
            Removal::Gone => Self::MarkedGone,
        }
    }
}

impl Display for RemovalReason {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let missing = |f: &mut Formatter<'_>, timeout: DurationMs, since: &str| {
            write!(f, "agent did not reregister within {timeout} after {since}")
        };
        match self {
            Self::Unhealthy => f.write_str("health check timed out"),
            Self::MissingSinceElection(timeout) => missing(f, *timeout, "master failover"),
            Self::MissingSinceDisconnection(timeout) => missing(f, *timeout, "disconnecting"),
            Self::Unregistered => f.write_str("the agent unregistered"),
            Self::Replaced => f.write_str("a new agent registered at the same address"),
            Self::MachineDown => f.write_str("Operator initiated 'Machine DOWN'"),
            Self::MarkedGone => f.write_str("Agent has been marked gone"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_is_recorded_as_text() {
        let agent = AgentId::from("a");
        let timeout = DurationMs(600_000);
        let missing = RemovalReason::MissingSinceElection(timeout);
        let Command::MarkAgentUnreachable(entry) = missing.command(&agent) else {
            panic!("a missing agent may come back");
        };
        let text = "agent did not reregister within 10m after master failover";
        assert_eq!((&*entry.agent_id, &*entry.cause), ("a", text));
        let Command::RemoveAgent(entry) = RemovalReason::MarkedGone.command(&agent) else {
            panic!("a gone agent does not come back");
        };
        assert_eq!(entry.removal(), Removal::Gone);
        assert_eq!(entry.cause, "Agent has been marked gone");
    }
}
