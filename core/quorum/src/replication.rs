//! The states of the replication to a member. The admin API carries their names.

/// How the log reaches a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplicationState {
    /// The member has all but the newest entries.
    #[default]
    Current,
    /// The member is behind, and is receiving entries.
    CatchingUp,
    /// The member is receiving or installing a snapshot.
    Snapshot,
    /// The member responds to heartbeats, but is behind and receives nothing.
    Stalled,
    /// The member does not respond.
    Unreachable,
}

impl ReplicationState {
    /// Returns the state with this name, or `None` for one that a later release has added.
    pub fn named(name: &str) -> Option<Self> {
        use ReplicationState::{CatchingUp, Current, Snapshot, Stalled, Unreachable};
        let all = [Current, CatchingUp, Snapshot, Stalled, Unreachable];
        all.into_iter().find(|state| state.name() == name)
    }

    /// Returns the name for metrics and JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Current => "current",
            Self::CatchingUp => "catching_up",
            Self::Snapshot => "snapshot",
            Self::Stalled => "stalled",
            Self::Unreachable => "unreachable",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_names_are_understood() {
        for name in [
            "current",
            "catching_up",
            "snapshot",
            "stalled",
            "unreachable",
        ] {
            let state = ReplicationState::named(name);
            assert_eq!(state.map(ReplicationState::name), Some(name));
        }
        assert_eq!(ReplicationState::named("resting"), None);
    }
}
