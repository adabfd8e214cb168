//! Which teams may use a stored image or layer without asking its registry.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The teams that have proved that they may read something.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Readers {
    /// It was pulled without a task's credentials, so any task could have pulled it.
    Everybody,
    /// It was pulled with the credentials of each of these teams. `None` is the default team.
    Teams(BTreeSet<Option<String>>),
}

impl Readers {
    pub fn team(team: Option<&str>) -> Self {
        Self::Teams(BTreeSet::from([team.map(str::to_owned)]))
    }

    /// Returns the readers of what an earlier version has stored. It may be private, so every team
    /// but the default one asks the registry once more.
    pub fn unrecorded() -> Self {
        Self::team(None)
    }

    pub fn includes(&self, others: &Self) -> bool {
        match (self, others) {
            (Self::Everybody, _) => true,
            (Self::Teams(_), Self::Everybody) => false,
            (Self::Teams(own), Self::Teams(others)) => own.is_superset(others),
        }
    }

    pub fn add(&mut self, others: &Self) {
        match (&mut *self, others) {
            (Self::Teams(own), Self::Teams(others)) => own.extend(others.iter().cloned()),
            _ => *self = Self::Everybody,
        }
    }
}
