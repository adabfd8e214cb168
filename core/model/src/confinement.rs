//! What separates a task from those of other teams on its agent.
//!
//! The leader takes the value from the team's record, and sends it beside the task in the order to
//! launch. Frameworks and jobs cannot set it, because it is no part of anything that they send. An
//! executor keeps the value with which it has started.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::Invalid;

/// One part of the confinement, which an administrator can relax for a team.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protection {
    /// No program gives the task privileges that its user lacks.
    Privileges = 0,
    /// The task sees and signals only its own processes.
    Processes = 1,
    /// The task has its own temporary directories and shared memory.
    Tmp = 2,
    /// Sandboxes and volumes are private.
    Files = 3,
    /// What the task can exhaust is limited.
    Limits = 4,
    /// Other teams reach only the ports that the task publishes on a bridge.
    Network = 5,
}

impl Protection {
    pub const ALL: [Self; 6] = [
        Self::Privileges,
        Self::Processes,
        Self::Tmp,
        Self::Files,
        Self::Limits,
        Self::Network,
    ];

    /// Returns the name that team records store and that operators use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Privileges => "privileges",
            Self::Processes => "processes",
            Self::Tmp => "tmp",
            Self::Files => "files",
            Self::Limits => "limits",
            Self::Network => "network",
        }
    }

    const fn bit(self) -> u32 {
        1 << self as u32
    }
}

impl FromStr for Protection {
    type Err = Invalid;

    fn from_str(name: &str) -> Result<Self, Invalid> {
        let found = Self::ALL.into_iter().find(|it| it.name() == name);
        found.ok_or_else(|| {
            let shown: String = name.chars().take(64).collect();
            Invalid(format!(
                "'{}' is no part of the confinement: use one of {}",
                shown.escape_debug(),
                Confinement::FULL
            ))
        })
    }
}

/// The protections that apply to a task. Orders and checkpoints store it as a bit set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Confinement(u32);

impl Confinement {
    pub const NONE: Self = Self(0);
    pub const FULL: Self = Self((1 << Protection::ALL.len()) - 1);

    /// Decides the confinement of a team's tasks. `None` is the default team. `relaxed` has the
    /// names that an administrator has set for the team, which may be none. Without that setting,
    /// only the default team is unconfined.
    pub fn of_team(team: Option<&str>, relaxed: Option<&[String]>) -> Self {
        let Some(relaxed) = relaxed else {
            return team.map_or(Self::NONE, |_| Self::FULL);
        };
        let is_kept = |it: &Protection| relaxed.iter().all(|name| name != it.name());
        Protection::ALL.into_iter().filter(is_kept).collect()
    }

    /// Reads a bit set, and ignores the protections of later releases.
    pub fn from_bits(bits: u32) -> Self {
        Self(bits & Self::FULL.0)
    }

    pub fn bits(self) -> u32 {
        self.0
    }

    pub fn has(self, protection: Protection) -> bool {
        self.0 & protection.bit() != 0
    }

    pub fn is_none(self) -> bool {
        self == Self::NONE
    }

    #[must_use]
    pub fn without(self, others: impl IntoIterator<Item = Protection>) -> Self {
        Self(self.0 & !Self::from_iter(others).0)
    }

    pub fn protections(self) -> impl Iterator<Item = Protection> {
        Protection::ALL.into_iter().filter(move |it| self.has(*it))
    }
}

impl FromIterator<Protection> for Confinement {
    fn from_iter<I: IntoIterator<Item = Protection>>(protections: I) -> Self {
        Self(protections.into_iter().fold(0, |all, it| all | it.bit()))
    }
}

impl fmt::Display for Confinement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.protections().map(Protection::name).collect();
        match names.as_slice() {
            [] => f.write_str("none"),
            names => f.write_str(&names.join(", ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn teams_are_confined_and_the_default_team_only_on_request() {
        let of = |team, relaxed: Option<&[&str]>| {
            let names = |all: &[&str]| all.iter().map(|it| (*it).to_owned()).collect::<Vec<_>>();
            Confinement::of_team(team, relaxed.map(names).as_deref())
        };
        assert_eq!(of(Some("shop"), None), Confinement::FULL);
        assert_eq!(of(None, None), Confinement::NONE);
        assert_eq!(of(None, Some(&[])), Confinement::FULL);
        let relaxed = of(Some("shop"), Some(&["tmp", "limits", "of-a-later-release"]));
        assert_eq!(relaxed.to_string(), "privileges, processes, files, network");
    }

    #[test]
    fn stored_bits_and_names_keep_their_meaning() {
        let names = [0, 1, 2, 3, 4, 5, 6].map(|bit| Confinement::from_bits(1 << bit).to_string());
        let expected = "privileges processes tmp files limits network none";
        assert_eq!(names.join(" "), expected);
        for protection in Protection::ALL {
            assert_eq!(protection.name().parse().ok(), Some(protection));
        }
        assert!("Tmp".parse::<Protection>().is_err());
    }
}
