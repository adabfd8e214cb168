//! The conflicts between settings, which neither a command nor the flags of a master may create.
//!
//! A conflict that is already stored, as after a restore without secrets, refuses nothing. It
//! would otherwise block every unrelated change, including the one that repairs it.

use std::fmt;

use super::{Flags, Settings};

/// The values that mean the same as none: a switch that is off, and a list without passwords.
const OFF: [&str; 2] = ["false", r#"{"credentials":[]}"#];

/// A setting that may be on only while at least one of some others is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Need {
    pub setting: &'static str,
    pub any_of: &'static [&'static str],
}

impl Need {
    fn is_unmet(self, is_on: impl Fn(&str) -> bool) -> bool {
        is_on(self.setting) && !self.any_of.iter().any(|name| is_on(name))
    }

    /// Returns whether the flags of one master have this conflict.
    pub fn is_unmet_by_flags(self, flags: &Flags) -> bool {
        self.is_unmet(|name| {
            flags
                .get(name)
                .is_some_and(|it| !OFF.contains(&it.as_str()))
        })
    }

    /// Returns whether the settings have this conflict.
    pub fn is_unmet_by(self, settings: &Settings) -> bool {
        self.is_unmet(|name| settings.is_on(name))
    }

    /// Returns the setting whose change since `before` has created this conflict.
    pub(super) fn cause(self, before: &Settings) -> &'static str {
        let removed = self.any_of.iter().find(|name| before.is_on(name));
        match removed {
            Some(name) if before.is_on(self.setting) => name,
            _ => self.setting,
        }
    }
}

impl fmt::Display for Need {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "--{} needs --{}",
            self.setting,
            self.any_of.join(" or --")
        )
    }
}

impl Settings {
    /// Returns a conflict that these settings have, but `before` does not.
    pub fn new_conflict(&self, before: &Self, needs: &[Need]) -> Option<Need> {
        let is_new = |need: &Need| need.is_unmet_by(self) && !need.is_unmet_by(before);
        needs.iter().copied().find(is_new)
    }

    fn is_on(&self, name: &str) -> bool {
        self.locked.contains(name) || self.value(name).is_some_and(|it| !OFF.contains(&it))
    }
}
